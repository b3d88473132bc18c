//! The numbers in the values of `zoo.cfg`.

use std::str::FromStr;

use crate::Zxid;

/// Parses a decimal number as Java does: an optional sign, then digits.
pub fn integer<T: FromStr>(text: &str) -> Result<T, String> {
    let digits = text.trim_prefix(['-', '+']);
    if digits.is_empty() || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err(format!("{text:?} is not a whole number"));
    }
    text.parse().map_err(|_| {
        if text.starts_with('-') {
            format!("{text} must not be negative")
        } else {
            format!("{text} is too large")
        }
    })
}

/// Converts a number to decimal if it has a prefix of Java's `Integer.decode`: `0x` or `#` means
/// hexadecimal, and `0` means octal.
pub fn to_decimal(text: &str) -> Option<String> {
    let unsigned = text.trim_prefix(['-', '+']);
    let hexadecimal = ["0x", "0X", "#"]
        .iter()
        .find_map(|prefix| unsigned.strip_prefix(prefix));
    let (digits, radix) = match hexadecimal {
        Some(digits) => (digits, 16),
        None => (unsigned.strip_prefix('0')?, 8),
    };
    // `from_str_radix` would accept a second sign.
    let is_number = digits.chars().all(|digit| digit.is_digit(radix));
    let number = i64::from_str_radix(digits, radix)
        .ok()
        .filter(|_| is_number)?;
    let sign = if text.starts_with('-') { "-" } else { "" };
    Some(format!("{sign}{number}"))
}

/// Parses the version of a configuration, which is a zxid in hex.
pub fn hexadecimal(text: &str) -> Result<Zxid, String> {
    let number = u64::from_str_radix(text, 16).ok();
    number
        .and_then(|number| i64::try_from(number).ok())
        .map(Zxid)
        .ok_or_else(|| format!("{text:?} is not a hexadecimal number"))
}

/// Parses a port number.
pub fn port(text: &str) -> Result<u16, String> {
    let number: i64 = integer(text)?;
    u16::try_from(number).map_err(|_| format!("port out of range: {number} (0 to 65535)"))
}
