//! Java's configuration formats, which the server and the shell both read. Not a stable API.

pub mod jaas;
pub mod numbers;
pub mod options;
pub mod properties;
pub mod text;
pub mod tls;
