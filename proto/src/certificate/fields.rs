//! The fields of a certificate that `webpki` does not expose.

use std::collections::BTreeMap;

use crate::der::{
    self, BIT_STRING, BOOLEAN, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, SET, content_of,
    contents_of,
};

/// The tag of the first field of a v3 certificate.
pub(super) const VERSION: u8 = 0xa0;
/// The tag of the last field of a v3 certificate.
pub(super) const EXTENSIONS: u8 = 0xa3;

pub(super) const KEY_USAGE: &[u8] = &[0x55, 29, 15];
pub(super) const ALTERNATIVE_NAMES: &[u8] = &[0x55, 29, 17];
pub(super) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

// The tags of general names.
pub(super) const EMAIL: u8 = 0x81;
pub(super) const DNS: u8 = 0x82;
pub(super) const IP: u8 = 0x87;

/// The names and extensions of a certificate.
pub(super) struct Fields<'a> {
    issuer: &'a [u8],
    pub(super) subject: &'a [u8],
    extensions: BTreeMap<&'a [u8], Extension<'a>>,
}

impl<'a> Fields<'a> {
    /// Parses a certificate.
    pub(super) fn of(mut certificate: &'a [u8]) -> Option<Self> {
        Fields::of_signed(content_of(SEQUENCE, &mut certificate)?)
    }

    /// Parses a `TBSCertificate`. Returns `None` if it is malformed or repeats an extension.
    pub(super) fn of_signed(mut signed: &'a [u8]) -> Option<Self> {
        let mut rest = content_of(SEQUENCE, &mut signed)?;
        let _version = content_of(VERSION, &mut rest);
        let _serial = content_of(INTEGER, &mut rest)?;
        let [_algorithm, issuer, _validity, subject, _key] =
            std::array::from_fn(|_| content_of(SEQUENCE, &mut rest));
        let mut extensions = BTreeMap::new();
        // Unique identifiers may precede the extensions.
        let mut optional = std::iter::from_fn(|| der::next(&mut rest));
        if let Some((_, mut tagged)) = optional.find(|(tag, _)| *tag == EXTENSIONS) {
            let mut unread = content_of(SEQUENCE, &mut tagged)?;
            while !unread.is_empty() {
                let extension = Extension::next(&mut unread)?;
                if extensions.insert(extension.id, extension).is_some() {
                    return None;
                }
            }
        }
        Some(Fields {
            issuer: issuer?,
            subject: subject?,
            extensions,
        })
    }

    /// Returns the content of an extension whose value has this tag.
    pub(super) fn extension(&self, id: &[u8], tag: u8) -> Option<&'a [u8]> {
        let mut value = self.extensions.get(id)?.value;
        content_of(tag, &mut value)
    }

    pub(super) fn is_critical(&self, id: &[u8]) -> bool {
        self.extensions
            .get(id)
            .is_some_and(|found| found.is_critical)
    }

    /// Returns whether an extension is absent, or is a bit string with `flag` in its first byte.
    pub(super) fn is_allowed(&self, id: &[u8], flag: u8) -> bool {
        !self.extensions.contains_key(id)
            || matches!(self.extension(id, BIT_STRING), Some([_, flags, ..]) if flags & flag != 0)
    }

    /// Returns whether the certificate has `CA:TRUE`, and no key usage that lacks `keyCertSign`.
    pub(super) fn is_issuer(&self) -> bool {
        const KEY_CERT_SIGN: u8 = 0x04;
        let constraints = self.extension(BASIC_CONSTRAINTS, SEQUENCE);
        constraints.is_some_and(|mut constraints| is_true(&mut constraints))
            && self.is_allowed(KEY_USAGE, KEY_CERT_SIGN)
    }

    pub(super) fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    /// Returns the subject alternative names, each with its tag.
    pub(super) fn alternative_names(&self) -> impl Iterator<Item = (u8, &'a [u8])> {
        let mut names = self
            .extension(ALTERNATIVE_NAMES, SEQUENCE)
            .unwrap_or_default();
        std::iter::from_fn(move || der::next(&mut names))
    }

    pub(super) fn has_alternative(&self, kind: u8) -> bool {
        self.alternative_names().any(|(found, _)| found == kind)
    }

    /// Returns the most specific common name.
    pub(super) fn common_name(&self) -> Option<String> {
        self.attributes(COMMON_NAME).last()
    }

    /// Returns the value of an attribute in each component of the subject that has it.
    pub(super) fn attributes(&self, id: &[u8]) -> impl Iterator<Item = String> {
        contents_of(SET, self.subject).filter_map(move |component| {
            contents_of(SEQUENCE, component).find_map(|mut attribute| {
                content_of(OBJECT_IDENTIFIER, &mut attribute).filter(|found| *found == id)?;
                der::next(&mut attribute).map(|(tag, value)| text(tag, value))
            })
        })
    }
}

/// An extension of a certificate.
pub(super) struct Extension<'a> {
    pub(super) id: &'a [u8],
    pub(super) is_critical: bool,
    pub(super) value: &'a [u8],
}

impl<'a> Extension<'a> {
    /// Consumes the next extension.
    pub(super) fn next(input: &mut &'a [u8]) -> Option<Self> {
        let mut parts = content_of(SEQUENCE, input)?;
        Some(Extension {
            id: content_of(OBJECT_IDENTIFIER, &mut parts)?,
            is_critical: is_true(&mut parts),
            value: content_of(OCTET_STRING, &mut parts)?,
        })
    }
}

/// Consumes an optional boolean.
pub(super) fn is_true(input: &mut &[u8]) -> bool {
    matches!(content_of(BOOLEAN, input), Some([1..=0xff]))
}

/// Decodes a string of any type.
fn text(tag: u8, value: &[u8]) -> String {
    const UNIVERSAL_STRING: u8 = 0x1c;
    const BMP_STRING: u8 = 0x1e;
    let width = match tag {
        UNIVERSAL_STRING => 4,
        BMP_STRING => 2,
        _ => return String::from_utf8_lossy(value).into_owned(),
    };
    let decode = |unit| char::from_u32(der::number(unit)).unwrap_or(char::REPLACEMENT_CHARACTER);
    value.chunks(width).map(decode).collect()
}
