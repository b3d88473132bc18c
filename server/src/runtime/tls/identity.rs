//! What a certificate proves, and what a port requires of it. Needs no TLS library.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use jiff::Timestamp;
use parking_lot::Mutex;
use quorate_proto::host_name;
use thiserror::Error;

/// The expiry times of the certificates in use, by settings prefix.
pub(crate) type CertificateEnds = Mutex<BTreeMap<&'static str, SystemTime>>;

/// The kind of certificate required on incoming connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientCertPolicy {
    /// Any client certificate.
    Clients,
    /// Only a certificate that is also valid for servers, so that a client of the same CA cannot
    /// impersonate a member. Separate stores for the two directions lift that rule.
    Servers,
}

/// A current or upcoming problem with a certificate's validity period.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum ValidityProblem {
    /// The certificate has expired.
    #[error("it has expired on {0}")]
    Expired(Timestamp),
    /// The certificate is not valid yet.
    #[error("it is not valid before {0}; check the system clock")]
    TooEarly(Timestamp),
    /// The certificate expires soon.
    #[error("it expires on {0}")]
    EndsSoon(Timestamp),
}

/// The identity, validity period and key usages of a certificate.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The subject, which is the ID in the `x509` ACL scheme. It is in RFC 2253 format, as in Java,
    /// with the last component first: `CN=alice,OU=Dev,O=Example`.
    pub subject: String,
    /// The hosts and addresses that it is valid for.
    pub hosts: Vec<String>,
    /// The start of the validity period.
    pub valid_from: SystemTime,
    /// The end of the validity period.
    pub valid_until: SystemTime,
    /// Whether its extended key usage allows server authentication.
    pub for_servers: bool,
    /// Whether its extended key usage allows client authentication.
    pub for_clients: bool,
    /// Whether its issuer is in the matching trust store; true if that was not checked.
    pub is_trusted_here: bool,
    /// Whether that trust store contains a CA, and not only end-entity certificates.
    pub is_beside_authority: bool,
    /// Why a peer with the same trust store rejects it, unless the other fields explain that.
    pub rejection: Option<String>,
}

/// A certificate of this server.
#[derive(Debug, Clone)]
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "only TLS uses it"))]
pub(crate) struct OwnCertificate {
    pub(crate) certificate: Certificate,
    pub(crate) usage: Usage,
    /// Its key store.
    pub(crate) file: PathBuf,
}

/// The connections on which this server presents a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "only TLS uses it"))]
pub(crate) enum Usage {
    Incoming,
    Outgoing,
    Both,
}

#[cfg_attr(not(feature = "tls"), allow(dead_code, reason = "only TLS uses it"))]
impl Usage {
    /// Returns whether the extended key usages of a certificate allow these connections.
    pub(crate) fn is_allowed_by(self, certificate: &Certificate) -> bool {
        (certificate.for_servers || self == Usage::Outgoing)
            && (certificate.for_clients || self == Usage::Incoming)
    }

    /// Names the extended key usages that these connections need.
    pub(crate) fn names(self) -> &'static str {
        match self {
            Usage::Incoming => "usage serverAuth",
            Usage::Outgoing => "usage clientAuth",
            Usage::Both => "usages serverAuth and clientAuth",
        }
    }
}

/// A certificate that expires within this time should be renewed.
const RENEWAL_TIME: Duration = Duration::from_secs(30 * 24 * 60 * 60);

impl Certificate {
    /// Returns the problem if, at this time, the certificate is invalid or due for renewal.
    pub fn untimely(&self, now: SystemTime) -> Option<ValidityProblem> {
        let date = |time| Timestamp::try_from(time).unwrap_or(Timestamp::MAX);
        let from = self.valid_from;
        let until = self.valid_until;
        if until <= now {
            Some(ValidityProblem::Expired(date(until)))
        } else if now < from {
            Some(ValidityProblem::TooEarly(date(from)))
        } else {
            (until < now + RENEWAL_TIME).then(|| ValidityProblem::EndsSoon(date(until)))
        }
    }

    /// Returns true if the certificate is valid for the host.
    pub fn covers(&self, host: &str) -> bool {
        self.hosts.iter().any(|name| host_name::matches(name, host))
    }
}
