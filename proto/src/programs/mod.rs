//! The formats that the server's commands and the shell share. Not a stable API.

pub mod export;
pub mod table;
pub mod text;
