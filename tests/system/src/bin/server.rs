//! `quorate-server` for the tests of this package: Cargo builds only a package's own binaries for its
//! tests.

fn main() -> std::process::ExitCode {
    quorate_server::cli::main()
}
