//! Session ids.

use std::fmt;

use crate::jute::{Decode, DecodeError, Encode, Reader};

/// The id of a session, displayed in hexadecimal as in server logs.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct SessionId(pub i64);

impl SessionId {
    /// Parses an id as servers print it: in hexadecimal with `0x`, or in decimal.
    ///
    /// ```
    /// use quorate_proto::SessionId;
    ///
    /// assert_eq!(SessionId::parse("0xffffffffffffffff"), Some(SessionId(-1)));
    /// assert_eq!(SessionId::parse("26"), Some(SessionId(0x1a)));
    /// assert_eq!(SessionId::parse("1a"), None);
    /// ```
    pub fn parse(text: &str) -> Option<Self> {
        let id = match text.strip_prefix("0x") {
            Some(digits) => u64::from_str_radix(digits, 16).map(u64::cast_signed),
            None => text.parse(),
        };
        id.ok().map(SessionId)
    }

    /// Returns the session's password: four words of `java.util.Random` seeded with the id, so
    /// every server computes the same value. It is a checksum, not a secret.
    pub fn password(self) -> [u8; 16] {
        const SALT: u64 = 0xb341_5c00;
        const MULTIPLIER: u64 = 0x5_deec_e66d;
        const MASK: u64 = (1 << 48) - 1;
        let mut state = ((self.0.cast_unsigned() ^ SALT) ^ MULTIPLIER) & MASK;
        let mut password = [0; 16];
        for word in password.as_chunks_mut().0 {
            state = state.wrapping_mul(MULTIPLIER).wrapping_add(0xb) & MASK;
            *word = ((state >> 16) as u32).to_le_bytes();
        }
        password
    }
}

impl From<i64> for SessionId {
    fn from(id: i64) -> Self {
        SessionId(id)
    }
}

impl fmt::Display for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#x}", self.0)
    }
}

impl fmt::Debug for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::LowerHex for SessionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::LowerHex::fmt(&self.0, f)
    }
}

impl Encode for SessionId {
    fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }
}

impl Decode<'_> for SessionId {
    const MIN_SIZE: usize = <i64 as Decode<'_>>::MIN_SIZE;
    fn decode(reader: &mut Reader<'_>) -> Result<Self, DecodeError> {
        reader.read().map(SessionId)
    }
}
