//! Windows. Quoted titles refer to Microsoft's Win32 documentation.

#![allow(unsafe_code, reason = "there is no safe interface to these functions")]

mod files;
mod net;
mod process_control;
pub(crate) mod processes;
mod results;

use std::{env, io};

use tokio::signal::windows::{self, CtrlBreak, CtrlC, CtrlClose, CtrlShutdown};
use windows_sys::Win32::Foundation::FILETIME;
use windows_sys::Win32::System::ProcessStatus::{K32GetProcessMemoryInfo, PROCESS_MEMORY_COUNTERS};
use windows_sys::Win32::System::SystemInformation::{GlobalMemoryStatusEx, MEMORYSTATUSEX};
use windows_sys::Win32::System::Threading::{
    GetCurrentProcess, GetCurrentThread, GetProcessHandleCount, GetProcessTimes, SetThreadPriority,
    THREAD_PRIORITY_BELOW_NORMAL,
};

pub(crate) use files::*;
pub(crate) use net::*;
pub(crate) use process_control::*;

use self::results::{check, join};
use super::{Host, Memory};

/// There is no configurable limit of handles.
pub(crate) fn file_limit() -> Option<u64> {
    None
}

pub(crate) fn raise_file_limit() -> Option<u64> {
    None
}

/// Counts handles of all kinds.
pub(crate) fn open_files() -> Option<usize> {
    let mut count = 0;
    // SAFETY: The handle of the current process is always valid, and `count` outlives the call.
    check(unsafe { GetProcessHandleCount(GetCurrentProcess(), &mut count) }).ok()?;
    count.try_into().ok()
}

pub(crate) fn cpu_seconds() -> f64 {
    const TICKS_PER_SECOND: f64 = 1e7;
    let mut times = [FILETIME::default(); 4];
    let [created, exited, kernel, user] = &mut times;
    // SAFETY: The handle of the current process is always valid, and `times` outlives the call.
    unsafe { GetProcessTimes(GetCurrentProcess(), created, exited, kernel, user) };
    let ticks = |time: &FILETIME| join(time.dwHighDateTime, time.dwLowDateTime);
    (ticks(kernel) + ticks(user)) as f64 / TICKS_PER_SECOND
}

pub(crate) fn lower_thread_priority() -> io::Result<()> {
    // SAFETY: The handle of the current thread is always valid.
    check(unsafe { SetThreadPriority(GetCurrentThread(), THREAD_PRIORITY_BELOW_NORMAL) })
}

/// The allocator needs no tuning.
pub(crate) fn return_large_buffers() {}

/// Only glibc has this limit.
pub(crate) fn limit_arenas() {}

/// The allocator returns free pages by itself.
pub(crate) fn trim_heap() {}

impl Memory {
    pub(crate) fn now() -> Self {
        let mut own = PROCESS_MEMORY_COUNTERS::default();
        let size = size_of_val(&own) as u32;
        let mut host = MEMORYSTATUSEX {
            dwLength: size_of::<MEMORYSTATUSEX>() as u32,
            ..MEMORYSTATUSEX::default()
        };
        // SAFETY: Each function writes to one structure, whose size it is told.
        unsafe {
            K32GetProcessMemoryInfo(GetCurrentProcess(), &mut own, size);
            GlobalMemoryStatusEx(&mut host);
        }
        Memory {
            reserved: host.ullTotalVirtual.saturating_sub(host.ullAvailVirtual),
            resident: own.WorkingSetSize as u64,
            allocated: own.PagefileUsage as u64,
            free: host.ullAvailPhys,
            total: host.ullTotalPhys,
            limit: host.ullTotalPhys,
        }
    }
}

pub(crate) fn available_memory() -> Option<u64> {
    Some(Memory::now().free).filter(|free| *free > 0)
}

/// A process may have 2^24 handles ("Kernel Objects"), so memory runs out first.
pub(crate) fn is_out_of_descriptors(_: &std::io::Error) -> bool {
    false
}

pub(crate) fn host() -> Host {
    Host {
        name: env::var("COMPUTERNAME").ok(),
        system: "Windows".to_owned(),
        release: None,
        architecture: env::consts::ARCH.to_owned(),
    }
}

pub(crate) fn account() -> Option<[String; 2]> {
    Some([env::var("USERNAME").ok()?, env::var("USERPROFILE").ok()?])
}

/// Handles the console events that stop a server. After the last two, the system ends the process
/// within a few seconds ("HandlerRoutine callback function").
pub(crate) struct Signals(CtrlC, CtrlBreak, CtrlClose, CtrlShutdown);

impl Signals {
    pub(crate) fn listen() -> io::Result<Signals> {
        let c = windows::ctrl_c()?;
        let brk = windows::ctrl_break()?;
        Ok(Signals(
            c,
            brk,
            windows::ctrl_close()?,
            windows::ctrl_shutdown()?,
        ))
    }

    pub(crate) async fn stop(&mut self) -> &'static str {
        tokio::select! {
            _ = self.0.recv() => "CTRL_C",
            _ = self.1.recv() => "CTRL_BREAK",
            _ = self.2.recv() => "CTRL_CLOSE",
            _ = self.3.recv() => "CTRL_SHUTDOWN",
        }
    }
}
