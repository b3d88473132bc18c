//! Windows, where [`require_support`] ends the demo before it uses the other items.

use std::io::{self, ErrorKind};

use quorate_examples::Failure;
use tokio::process::Command;

pub(crate) fn require_support() -> Result<(), Failure> {
    Err("this demo pauses processes with signals, which Windows lacks; run it in WSL".into())
}

pub(crate) fn monotonic_nanos() -> i64 {
    0
}

pub(crate) fn use_own_process_group(_command: &mut Command) {}

pub(crate) fn pause(_pid: u32) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

pub(crate) fn resume(_pid: u32) -> io::Result<()> {
    Err(ErrorKind::Unsupported.into())
}

#[cfg(feature = "tui")]
pub(crate) fn interrupt_self() {}

pub(crate) fn exit_with_parent(_parent: i32) -> Result<(), Failure> {
    require_support()
}

pub(crate) fn restore_terminal() {}

pub(crate) struct Interruptions(!);

impl Interruptions {
    pub(crate) fn listen() -> io::Result<Self> {
        Err(ErrorKind::Unsupported.into())
    }

    pub(crate) async fn next(&mut self) {
        match self.0 {}
    }
}
