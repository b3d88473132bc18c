//! The service of the example `embedded`, as a program that the tests of this package can start.

#[path = "../../../../examples/embedded/service/mod.rs"]
mod service;

fn main() -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    service::run()
}
