//! The limit of open files, which all tests of a process share.

use std::sync::Once;

use rustix::process::{Resource, getrlimit, setrlimit};

/// Raises the soft limit of this process and its future children to the hard limit.
///
/// Parallel tests exceed the usual 1,024: ports stay reserved until the process exits, and some tests
/// open hundreds of connections. Reserving a port or opening a raw client therefore calls this.
pub fn raise() {
    static RAISED: Once = Once::new();
    RAISED.call_once(|| {
        let mut limit = getrlimit(Resource::Nofile);
        limit.current = limit.maximum;
        setrlimit(Resource::Nofile, limit).unwrap();
    });
}
