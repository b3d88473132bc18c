//! The limit on the arenas of glibc's allocator, each of which caches freed memory.

use super::*;

#[test]
fn arenas_do_not_grow_with_the_number_of_cores() {
    assert_arenas(&[], 4);
}

#[test]
fn arena_limit_of_the_environment_takes_precedence() {
    assert_arenas(&[("MALLOC_ARENA_MAX", "12")], 12);
    assert_arenas(&[("MALLOC_ARENA_MAX", "2")], 2);
    let tunables = "glibc.malloc.perturb=0:glibc.malloc.arena_max=0xa:glibc.malloc.check=0";
    assert_arenas(&[("GLIBC_TUNABLES", tunables)], 10);
}

#[test]
fn arena_limit_stays_if_the_environment_has_no_valid_one() {
    assert_arenas(&[("MALLOC_ARENA_MAX", "")], 4);
    assert_arenas(&[("MALLOC_ARENA_MAX", "0")], 4);
    assert_arenas(&[("GLIBC_TUNABLES", "glibc.malloc.perturb=0")], 4);
}

/// Starts a server with the worker threads of a host with 32 cores, and checks its arenas.
#[track_caller]
fn assert_arenas(environment: &[(&str, &str)], expected: usize) {
    let site = Site::new();
    let mut command = site.command("start ./zoo.cfg");
    command
        .env("TOKIO_WORKER_THREADS", "32")
        .envs(environment.iter().copied());
    CommandOutput::by(&mut command).ends_with(0);
    let pid = site.pid();
    wait_until("the threads have their arenas", || arenas(pid) >= expected);
    assert_eq!(arenas(pid), expected, "with {environment:?}");
}

/// Counts the arenas of an idle process. Each but the main arena reserves 64 MiB of address space,
/// most of which is still inaccessible.
fn arenas(pid: u32) -> usize {
    let maps = fs::read_to_string(format!("/proc/{pid}/maps")).unwrap();
    let address = |text| u64::from_str_radix(text, 16).unwrap();
    let reservations = maps
        .lines()
        .filter_map(|line| line.split_once(" ---p ")?.0.split_once('-'))
        .filter(|(start, end)| address(end) - address(start) > 32 << 20);
    1 + reservations.count()
}
