//! Panics of the application's work, which a recipe treats as its failure.

use std::any::Any;

/// Describes a caught panic of `actor`, such as "the handler".
pub(crate) fn describe(actor: &str, panic: &(dyn Any + Send)) -> String {
    let formatted = panic.downcast_ref::<String>().map(String::as_str);
    let message = formatted.or_else(|| panic.downcast_ref::<&str>().copied());
    format!("{actor} panicked: {}", message.unwrap_or("no message"))
}
