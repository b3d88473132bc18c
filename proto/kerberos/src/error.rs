//! Failures, classified by their remedy.

use std::fmt;

/// Why an operation failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// This operating system or build is not supported.
    Unsupported,
    /// The GSSAPI library cannot be loaded.
    Library,
    /// `krb5.conf` is unreadable or incomplete.
    Configuration,
    /// The keytab cannot be read.
    Keytab,
    /// The keytab has no key for the principal.
    NoKey,
    /// The keytab lacks the key version that the KDC uses.
    KeyVersion,
    /// The ticket cache has no valid ticket.
    NoTicket,
    /// The KDC does not respond.
    KdcUnreachable,
    /// The KDC does not know the initiator's principal.
    UnknownClient,
    /// The KDC does not know the service principal.
    UnknownService,
    /// The ticket is for another service principal than the acceptor's.
    WrongService,
    /// Two clocks differ by more than the allowed skew.
    ClockSkew,
    /// The ticket has expired.
    Expired,
    /// The token has been used before.
    Replay,
    /// The token is malformed or too large.
    BadToken,
    /// The acceptor rejected the login without a reason.
    Rejected,
    /// The login did not finish in time, or could not be started for lack of resources.
    Timeout,
    /// Any other failure.
    Other,
}

/// The library's status for error 0 of RFC 4120, section 7.5.9. Its own errors follow those.
const STATUS_BASE: i32 = -1_765_328_384;

/// The cause of each error number. An acceptor reports the first number of a cause.
const NUMBERS: &[(i32, Cause)] = &[
    (6, Cause::UnknownClient),    // KDC_ERR_C_PRINCIPAL_UNKNOWN
    (7, Cause::UnknownService),   // KDC_ERR_S_PRINCIPAL_UNKNOWN
    (32, Cause::Expired),         // KRB_AP_ERR_TKT_EXPIRED
    (34, Cause::Replay),          // KRB_AP_ERR_REPEAT
    (35, Cause::WrongService),    // KRB_AP_ERR_NOT_US
    (37, Cause::ClockSkew),       // KRB_AP_ERR_SKEW
    (44, Cause::KeyVersion),      // KRB_AP_ERR_BADKEYVER
    (45, Cause::NoKey),           // KRB_AP_ERR_NOKEY
    (24, Cause::KeyVersion),      // KDC_ERR_PREAUTH_FAILED
    (29, Cause::KdcUnreachable),  // KDC_ERR_SVC_UNAVAILABLE
    (31, Cause::KeyVersion),      // KRB_AP_ERR_BAD_INTEGRITY
    (33, Cause::ClockSkew),       // KRB_AP_ERR_TKT_NYV
    (141, Cause::NoTicket),       // KRB5_CC_NOTFOUND
    (148, Cause::ClockSkew),      // KRB5_KDCREP_SKEW
    (154, Cause::Configuration),  // KRB5_REALM_UNKNOWN
    (156, Cause::KdcUnreachable), // KRB5_KDC_UNREACH
    (181, Cause::NoKey),          // KRB5_KT_NOTFOUND
    (195, Cause::NoTicket),       // KRB5_FCC_NOFILE
    (220, Cause::KdcUnreachable), // KRB5_REALM_CANT_RESOLVE
    (224, Cause::Configuration),  // KRB5_CONFIG_NODEFREALM
    (230, Cause::KeyVersion),     // KRB5_KT_KVNONOTFOUND
];

impl Cause {
    /// Classifies a minor status of the library.
    pub(crate) fn of_status(status: u32) -> Option<Cause> {
        match status {
            // An `errno`, such as that of a full disk under the replay cache.
            1..=200 => Some(Cause::Other),
            _ => Cause::of_number(status.cast_signed().wrapping_sub(STATUS_BASE)),
        }
    }

    fn of_number(number: i32) -> Option<Cause> {
        let row = NUMBERS.iter().find(|(known, _)| *known == number);
        row.map(|(_, cause)| *cause)
    }

    /// Returns the error number that an acceptor reports to the initiator.
    pub fn report(self) -> [u8; 4] {
        const KRB_ERR_GENERIC: i32 = 60;
        let row = NUMBERS.iter().find(|(_, cause)| *cause == self);
        let number = row.map_or(KRB_ERR_GENERIC, |(number, _)| *number);
        number.to_be_bytes()
    }

    /// Returns true if a retry can succeed without an operator.
    pub fn is_transient(self) -> bool {
        matches!(
            self,
            Cause::KdcUnreachable | Cause::Timeout | Cause::Expired
        )
    }

    /// Returns the name of the problem, if the library's message may not state it.
    fn name(self) -> Option<&'static str> {
        Some(match self {
            Cause::Keytab => "unreadable keytab",
            Cause::NoKey => "missing key",
            Cause::KeyVersion => "missing key version",
            Cause::NoTicket => "no valid ticket",
            Cause::KdcUnreachable => "KDC unreachable",
            Cause::UnknownClient => "unknown client principal",
            Cause::UnknownService => "unknown service principal",
            Cause::WrongService => "wrong service principal",
            Cause::ClockSkew => "clock skew",
            Cause::Expired => "expired ticket",
            Cause::Replay => "replayed token",
            Cause::BadToken => "invalid token",
            _ => return None,
        })
    }

    /// Returns what an operator should do.
    pub fn remedy(self) -> &'static str {
        match self {
            Cause::Unsupported => "authenticate with a certificate or a password instead",
            Cause::Library => {
                "install MIT Kerberos 1.18 or later (libgssapi-krb5-2 or krb5-libs), or set \
                 QUORATE_GSSAPI_LIBRARY to the path of libgssapi_krb5.so.2"
            }
            Cause::Configuration => {
                "set KRB5_CONFIG to a readable krb5.conf that defines default_realm and its KDC"
            }
            Cause::Keytab => "correct the path of the keytab, and make it readable by this user",
            Cause::NoKey => {
                "compare the principal with the output of `klist -k KEYTAB`, or add its key with \
                 kadmin's ktadd"
            }
            Cause::KeyVersion => {
                "compare `kvno PRINCIPAL` with `klist -k KEYTAB`; the keytab needs the current \
                 key, and older ones until their tickets have expired. After a repair, run kinit \
                 again"
            }
            Cause::NoTicket => "run kinit, or use a keytab",
            Cause::KdcUnreachable => {
                "check that the KDC in krb5.conf is running and reachable from this host"
            }
            Cause::UnknownClient => "correct the principal, or create it with kadmin's addprinc",
            Cause::UnknownService => {
                "use the service and host name of the server's principal, or create the principal \
                 with kadmin's addprinc"
            }
            Cause::WrongService => {
                "configure the connecting side with the principal in the server's JAAS file"
            }
            Cause::ClockSkew => "synchronize the clocks of both hosts and the KDC with NTP",
            Cause::Expired => "obtain a new ticket; if it is new, synchronize the clocks with NTP",
            Cause::Replay => "if this recurs, look for a host that captures and resends traffic",
            Cause::BadToken => "check that both sides are configured for Kerberos",
            Cause::Rejected => {
                "see the server's log; the usual causes are clock skew, a keytab that is unreadable \
                 or lacks the key version, and a server that is not configured for Kerberos"
            }
            Cause::Timeout => "check the load of both hosts, and the network between them",
            Cause::Other => "set KRB5_TRACE=/dev/stderr to trace the Kerberos library",
        }
    }
}

/// A failure. It displays with its remedy, and never contains a key or a token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    /// The class of the failure.
    pub cause: Cause,
    /// What failed, without the remedy.
    pub what: String,
}

impl Error {
    /// Creates an error. Control characters are replaced, because `detail` may quote a peer.
    pub fn new(cause: Cause, detail: impl fmt::Display) -> Self {
        const MAX_CHARS: usize = 1000;
        let text = match cause.name() {
            Some(name) => format!("{name}: {detail}"),
            None => detail.to_string(),
        };
        let printable = |char: char| if char.is_control() { '?' } else { char };
        let what = text.chars().take(MAX_CHARS).map(printable).collect();
        Error { cause, what }
    }

    /// Returns the error for a rejected login, from the acceptor's [report](Cause::report), which
    /// only Quorate sends.
    pub fn rejected(report: &[u8]) -> Self {
        let number = report.try_into().ok().map(i32::from_be_bytes);
        let cause = number.and_then(Cause::of_number);
        let cause = cause.unwrap_or(Cause::Rejected);
        Error::new(cause, "the server rejected the Kerberos login")
    }

    /// Prefixes the operation that failed.
    pub(crate) fn during(mut self, operation: impl fmt::Display) -> Self {
        self.what = format!("{operation}: {}", self.what);
        self
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.what, self.cause.remedy())
    }
}

impl std::error::Error for Error {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_use_the_numbers_of_rfc_4120() {
        for (cause, number) in [(Cause::ClockSkew, 37), (Cause::KeyVersion, 44)] {
            assert_eq!(cause.report(), [0, 0, 0, number]);
            assert_eq!(Error::rejected(&cause.report()).cause, cause);
        }
        for report in [&Cause::Keytab.report()[..], &[], &[0, 0, 0, 37, 0]] {
            assert_eq!(Error::rejected(report).cause, Cause::Rejected);
        }
    }

    #[test]
    fn text_from_a_peer_cannot_forge_or_flood_log_lines() {
        let error = Error::new(Cause::Other, format!("a\nb{}", "c".repeat(60_000)));
        assert!(error.what.starts_with("a?bc") && error.what.len() == 1000);
    }
}
