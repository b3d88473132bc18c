//! Known, justified differences between the servers.
//!
//! The table is deliberately short. Any difference that is neither listed here nor masked in
//! [`observe`](super::observe) fails the test.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use quorate_proto::{ErrorCode, OpCode};

use super::observe::{Seen, What};

/// The version that a server reports in `srvr`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Version(pub u32, pub u32, pub u32);

impl FromStr for Version {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        let mut numbers = text.split('.').map(str::parse);
        let mut next = || numbers.next().unwrap_or(Ok(0));
        Ok(Version(next()?, next()?, next()?))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.0, self.1, self.2)
    }
}

/// The versions of the reference and of the server under test.
pub type Versions = [Version; 2];

/// A permitted difference.
pub struct Rule {
    /// The difference and its justification.
    pub why: &'static str,
    accepts: fn(&Versions, &What, &What) -> bool,
}

/// Every rule.
static RULES: &[Rule] = &[BEHIND_AN_ERROR, OLD_EVENTS];

/// The body of a failed multiRead reveals how much was processed before the failure
/// (spec: client protocol, section 3).
const BEHIND_AN_ERROR: Rule = Rule {
    why: "bytes behind the header of a failed multiRead, which clients ignore",
    accepts: |_, left, right| match (left, right) {
        (What::Reply(op, header, _), What::Reply(right_op, right_header, _)) => {
            let has_failed = *op == OpCode::MultiRead.number() && header.err != ErrorCode::OK;
            has_failed && (op, header) == (right_op, right_header)
        }
        _ => false,
    },
};

/// Events have had a zxid since 3.9 (spec: client protocol, section 10.2).
const OLD_EVENTS: Rule = Rule {
    why: "servers before 3.9 send events with zxid -1",
    accepts: |versions, left, right| match (left, right) {
        (What::Event(zxid, kind, path), What::Event(right_zxid, right_kind, right_path)) => {
            let old = |version: Version, zxid: i64| version < Version(3, 9, 0) && zxid == -1;
            (kind, path) == (right_kind, right_path)
                && (old(versions[0], *zxid) || old(versions[1], *right_zxid))
        }
        _ => false,
    },
};

/// Returns the rule that permits two responses to differ, if there is one.
pub fn reason(versions: &Versions, left: &Seen, right: &Seen) -> Option<&'static Rule> {
    let accepts = |rule: &&Rule| (rule.accepts)(versions, &left.what, &right.what);
    let rule = RULES.iter().find(accepts);
    rule.filter(|_| left.slot == right.slot)
}
