//! The hosts that a certificate is valid for (spec: operations, section 1.3).

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::{CertificateDer, ServerName};

use super::fields::{DNS, Fields, IP};
use crate::host_name;

/// Returns the host names and addresses of a certificate, for [`host_name::matches`].
pub fn hosts(certificate: &CertificateDer<'_>) -> Vec<String> {
    names(certificate)
        .into_iter()
        .map(|(_, name)| name)
        .collect()
}

/// Checks that a certificate is valid for a server.
///
/// # Errors
///
/// Returns the names that it is valid for instead.
pub fn verify_host(
    certificate: &CertificateDer<'_>,
    server: &ServerName<'_>,
) -> Result<(), CertificateError> {
    let wanted = match server {
        ServerName::IpAddress(_) => IP,
        _ => DNS,
    };
    let names = names(certificate);
    let host = server.to_str();
    if names
        .iter()
        .any(|(kind, name)| *kind == wanted && host_name::matches(name, &host))
    {
        return Ok(());
    }
    let presented = names.iter().map(|(kind, name)| match *kind {
        IP => format!("IP:{name}"),
        _ => format!("DNS:{}", name.escape_debug()),
    });
    Err(CertificateError::NotValidForNameContext {
        expected: server.to_owned(),
        presented: presented.collect(),
    })
}

/// Returns each name with its kind, [`DNS`] or [`IP`]. The common name counts only where name
/// constraints apply to it.
fn names(certificate: &CertificateDer<'_>) -> Vec<(u8, String)> {
    let Some(fields) = Fields::of(certificate) else {
        return Vec::new();
    };
    let alternatives = fields
        .alternative_names()
        .filter_map(|(kind, name)| match kind {
            DNS => Some((DNS, String::from_utf8_lossy(name).into_owned())),
            IP => Some((IP, address(name)?.to_string())),
            _ => None,
        });
    let common = fields
        .common_name()
        .map(|name| match name.parse::<IpAddr>() {
            Ok(_) => (IP, name),
            Err(_) => (DNS, name),
        });
    let common =
        common.filter(|(kind, _)| !fields.has_alternative(DNS) && !fields.has_alternative(*kind));
    alternatives.chain(common).collect()
}

fn address(bytes: &[u8]) -> Option<IpAddr> {
    match bytes.len() {
        4 => <[u8; 4]>::try_from(bytes).ok().map(IpAddr::from),
        _ => <[u8; 16]>::try_from(bytes).ok().map(IpAddr::from),
    }
}
