//! Parses the subject, host names, validity and key usages of a certificate.

use std::fmt::Write as _;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use quorate_proto::certificate::hosts;
use rustls::pki_types::CertificateDer;
use x509_parser::asn1_rs::Tag;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::{DistributionPointName, GeneralName, ParsedExtension};
use x509_parser::parse_x509_certificate;
use x509_parser::time::ASN1Time;
use x509_parser::x509::{AttributeTypeAndValue, X509Name};

use super::Certificate;
use crate::config::file_url;

/// Parses a certificate; `None` if it is malformed.
pub(super) fn read(encoded: &CertificateDer<'_>) -> Option<Certificate> {
    let (_, certificate) = parse_x509_certificate(encoded).ok()?;
    let usages = certificate.extended_key_usage().ok().flatten();
    let usages = usages.map(|usages| usages.value);
    Some(Certificate {
        subject: distinguished_name(certificate.subject()),
        hosts: hosts(encoded),
        valid_from: time(certificate.validity().not_before),
        valid_until: time(certificate.validity().not_after),
        for_servers: usages.is_none_or(|usages| usages.any || usages.server_auth),
        for_clients: usages.is_none_or(|usages| usages.any || usages.client_auth),
        is_trusted_here: true,
        is_beside_authority: true,
        rejection: None,
    })
}

/// Returns true for a CA certificate. Old ones lack the CA flag, so a self-signed one counts too.
pub(super) fn is_authority(certificate: &CertificateDer<'_>) -> bool {
    parse_x509_certificate(certificate)
        .is_ok_and(|(_, found)| found.is_ca() || found.subject() == found.issuer())
}

/// Returns the CRL distribution points that are local files.
pub(super) fn crl_files(certificate: &CertificateDer<'_>) -> Vec<PathBuf> {
    let Ok((_, certificate)) = parse_x509_certificate(certificate) else {
        return Vec::new();
    };
    let urls = crl_urls(&certificate);
    urls.iter().filter_map(|url| file_url::path(url)).collect()
}

/// Returns the distribution points at which the issuer itself lists revocations for all reasons.
pub(super) fn crl_urls(certificate: &X509Certificate<'_>) -> Vec<String> {
    let names = crl_names(certificate).into_iter().flatten();
    let urls = names.filter_map(|name| match name {
        GeneralName::URI(url) => Some((*url).to_owned()),
        _ => None,
    });
    urls.collect()
}

/// Like [`crl_urls`], for names of all kinds. Returns `None` without any distribution point.
pub(super) fn crl_names<'a>(
    certificate: &'a X509Certificate<'a>,
) -> Option<Vec<&'a GeneralName<'a>>> {
    let mut extensions = certificate.extensions().iter();
    let points = extensions.find_map(|extension| match extension.parsed_extension() {
        ParsedExtension::CRLDistributionPoints(points) => Some(&points.points),
        _ => None,
    })?;
    let names = points
        .iter()
        .filter(|point| point.reasons.is_none() && point.crl_issuer.is_none())
        .flat_map(|point| full_names(point.distribution_point.as_ref()));
    Some(names.collect())
}

/// Returns the names of a distribution point.
pub(super) fn full_names<'a>(
    point: Option<&'a DistributionPointName<'a>>,
) -> &'a [GeneralName<'a>] {
    match point {
        Some(DistributionPointName::FullName(names)) => names,
        _ => &[],
    }
}

fn time(time: ASN1Time) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_secs(time.timestamp().max(0).cast_unsigned())
}

/// The attributes that have a keyword.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.25", "DC"),
    ("0.9.2342.19200300.100.1.1", "UID"),
];

fn distinguished_name(name: &X509Name<'_>) -> String {
    format_name(name, attribute)
}

/// Returns a form of the name for comparisons (RFC 5280, section 7.1). As in Java, it ignores case,
/// extra spaces, and the difference between `PrintableString` and `UTF8String`.
pub(super) fn canonical_name(name: &X509Name<'_>) -> String {
    format_name(name, |attribute| {
        let id = attribute.attr_type();
        match (attribute.attr_value().tag(), attribute.as_str()) {
            (Tag::PrintableString | Tag::Utf8String, Ok(value)) => {
                let words: Vec<&str> = value.split_whitespace().collect();
                format!("{id}={}", escaped(&words.join(" ").to_lowercase()))
            }
            _ => format!("{id}=#{}", encoded(attribute)),
        }
    })
}

fn format_name(name: &X509Name<'_>, attribute: fn(&AttributeTypeAndValue<'_>) -> String) -> String {
    let mut parts: Vec<String> = name
        .iter_rdn()
        .map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"))
        .collect();
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let id = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == id);
    match (keyword, text(attribute)) {
        (Some((_, keyword)), Some(value)) => format!("{keyword}={}", escaped(&value)),
        _ => format!("{id}=#{}", encoded(attribute)),
    }
}

/// Returns the value if it is a string. Old certificates use encodings other than UTF-8.
fn text(attribute: &AttributeTypeAndValue<'_>) -> Option<String> {
    let value = attribute.attr_value();
    match value.tag() {
        Tag::T61String => Some(value.data.iter().copied().map(char::from).collect()),
        Tag::BmpString => {
            let (units, _) = value.data.as_chunks();
            let units = units.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        _ => attribute.as_str().ok().map(str::to_owned),
    }
}

fn escaped(value: &str) -> String {
    let text = value.len() - value.trim_start_matches(' ').len()..value.trim_end_matches(' ').len();
    let mut escaped = String::with_capacity(value.len());
    for (at, char) in value.char_indices() {
        let special = matches!(char, ',' | '+' | '"' | '\\' | '<' | '>' | ';' | '=' | '#')
            || (char == ' ' && !text.contains(&at));
        if special {
            escaped.push('\\');
        }
        escaped.push(char);
    }
    escaped
}

/// Returns the value as hex-encoded DER.
fn encoded(attribute: &AttributeTypeAndValue<'_>) -> String {
    let value = attribute.attr_value();
    let length = value.data.len();
    let mut der = vec![value.tag().0 as u8];
    match u8::try_from(length) {
        Ok(length @ ..0x80) => der.push(length),
        Ok(length) => der.extend([0x81, length]),
        Err(_) => {
            der.push(0x82);
            der.extend_from_slice(&(length as u16).to_be_bytes());
        }
    }
    der.extend_from_slice(value.data);
    der.iter().fold(String::new(), |mut hex, byte| {
        let _ = write!(hex, "{byte:02x}");
        hex
    })
}

#[cfg(test)]
mod tests {
    use quorate_testkit::damage::damaged;
    use quorate_testkit::tls::Authority;
    use rustls::pki_types::pem::PemObject;

    use super::*;

    #[test]
    fn corrupt_certificates_never_panic() {
        let authority = Authority::new();
        let certificate = CertificateDer::from_pem_file(authority.issue("zk1").chain).unwrap();
        assert!(read(&certificate).unwrap().covers("zk1"));
        damaged(&[certificate.to_vec()], |_, bytes| {
            read(&bytes.into());
        });
    }

    #[test]
    fn distinguished_name_escapes_special_characters() {
        assert_eq!(
            escaped("#lead \"q\" <a>; b=c "),
            "\\#lead \\\"q\\\" \\<a\\>\\; b\\=c\\ "
        );
        assert_eq!(escaped("a#  b  "), "a\\#  b\\ \\ ");
        assert_eq!(escaped("Jörg"), "Jörg");
    }
}
