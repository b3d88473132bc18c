//! Two clocks whose difference is the time that [`Instant`](std::time::Instant) has missed while the
//! machine was suspended.

pub(crate) use system::{time_awake, time_since_boot};

/// `Instant` reads `CLOCK_MONOTONIC`. Only `CLOCK_BOOTTIME` includes suspensions
/// (`clock_gettime(2)`).
#[cfg(target_os = "linux")]
mod system {
    use std::time::Duration;

    use rustix::time::{ClockId, clock_gettime};

    pub(crate) fn time_awake() -> Duration {
        Duration::try_from(clock_gettime(ClockId::Monotonic)).unwrap_or_default()
    }

    pub(crate) fn time_since_boot() -> Duration {
        Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
    }
}

/// `Instant` reads `CLOCK_UPTIME_RAW`, which is `mach_absolute_time` and stops during sleep.
/// `CLOCK_MONOTONIC_RAW` is `mach_continuous_time`, which runs at the same rate and does not
/// (`gen/clock_gettime.c` in Apple's Libc).
#[cfg(target_vendor = "apple")]
mod system {
    use std::time::Duration;

    pub(crate) fn time_awake() -> Duration {
        read(libc::CLOCK_UPTIME_RAW)
    }

    pub(crate) fn time_since_boot() -> Duration {
        read(libc::CLOCK_MONOTONIC_RAW)
    }

    fn read(clock: libc::clockid_t) -> Duration {
        let mut time = libc::timespec {
            tv_sec: 0,
            tv_nsec: 0,
        };
        #[allow(unsafe_code, reason = "there is no safe interface to these clocks")]
        // SAFETY: The function writes only to `time`. It cannot fail for a valid clock.
        unsafe {
            libc::clock_gettime(clock, &mut time);
        }
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }
}

/// On Windows, `Instant` misses nothing: it reads `QueryPerformanceCounter`, which includes standby
/// and hibernation (Microsoft, "Acquiring high-resolution time stamps"). On other systems,
/// suspensions are not measured.
#[cfg(not(any(target_os = "linux", target_vendor = "apple")))]
mod system {
    use std::time::Duration;

    pub(crate) fn time_awake() -> Duration {
        Duration::ZERO
    }

    pub(crate) fn time_since_boot() -> Duration {
        Duration::ZERO
    }
}
