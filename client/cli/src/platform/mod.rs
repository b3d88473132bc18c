//! Everything that differs between Linux, macOS and Windows.
//!
//! `unix`, `terminal` and `supervision` are common to Linux and macOS, and get their facts about
//! processes from `linux` or `macos`. Windows has neither `lock`, `elect` nor `bench`.

#[cfg(any(target_os = "macos", all(test, unix)))]
mod lineage;
#[cfg_attr(windows, allow(dead_code, reason = "Windows runs no command"))]
mod types;

pub(crate) use self::types::{Outcome, ProcessUsage, SIGNALLED, SupervisorArgs};

cfg_select! {
    target_os = "linux" => {
        mod linux;
        use self::linux as system;
    }
    target_os = "macos" => {
        mod macos;
        use self::macos as system;
    }
    windows => {}
    _ => {
        compile_error!("quorate-cli supports Linux, macOS and Windows");
    }
}

cfg_select! {
    windows => {
        mod windows;
        pub(crate) use self::windows::{
            HOME, Keys, Signals, Supervised, check_available, clone_stdin, create_private,
            die_of_interrupt, enable_escape_sequences, has_unread_input, is_in_background, own_cpu,
            process_usage, read_password, supervise, terminated,
        };
    }
    _ => {
        mod supervision;
        mod terminal;
        mod unix;
        pub(crate) use self::{
            supervision::{Signals, Supervised, die_of_interrupt, supervise},
            system::process_usage,
            terminal::{Keys, enable_escape_sequences, is_in_background, read_password},
            unix::{
                HOME, check_available, clone_stdin, create_private, has_unread_input, own_cpu,
                terminated,
            },
        };
    }
}
