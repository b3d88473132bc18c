//! Encodes and signs certificates and CRLs, including those that a CA would refuse to issue.

use quorate_proto::der::{
    BIT_STRING, BOOLEAN, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, SET, element,
};
use rcgen::{KeyPair, PublicKeyData, SigningKey};

pub(super) const UTF8: u8 = 0x0c;
pub(super) const COMMON_NAME: &[u8] = &[0x55, 4, 3];
pub(super) const KEY_USAGE: &[u8] = &[0x55, 29, 15];
pub(super) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 29, 19];
pub(super) const DISTRIBUTION_POINTS: &[u8] = &[0x55, 29, 31];
const ORGANIZATION: &[u8] = &[0x55, 4, 10];
const CRL_NUMBER: &[u8] = &[0x55, 29, 20];
const ISSUING_DISTRIBUTION_POINT: &[u8] = &[0x55, 29, 28];
const ECDSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 4, 3, 2];
pub(super) const TRUE: &[u8] = &[BOOLEAN, 1, 0xff];
/// Every certificate has this serial number, so a CRL that is applied to the wrong CA has an effect.
const SERIAL: &[u8] = &[INTEGER, 1, 7];

/// The description of a certificate.
pub(super) struct Template {
    pub(super) key: KeyPair,
    pub(super) subject: Vec<(&'static [u8], String)>,
    pub(super) is_version_1: bool,
    /// The ID, criticality and value of each extension.
    pub(super) extensions: Vec<(&'static [u8], bool, Vec<u8>)>,
    pub(super) issuance: Issuance,
    /// The issuer's CRL for this certificate.
    pub(super) crl: Crl,
    /// Another CRL in the same file.
    pub(super) second_crl: Option<Crl>,
}

/// What certificates and CRLs have in common.
pub(super) struct Issuance {
    pub(super) years: [u16; 2],
    /// The string type of the issuer's name.
    pub(super) tag: u8,
    pub(super) is_uppercase: bool,
    pub(super) is_forged: bool,
    /// The declared signature algorithm.
    pub(super) algorithm: &'static [u8],
}

/// The description of a CRL.
#[derive(Default)]
pub(super) struct Crl {
    pub(super) url: String,
    pub(super) issuance: Issuance,
    pub(super) revokes: bool,
    pub(super) is_missing: bool,
    /// The fields of the issuing distribution point.
    pub(super) scope: Option<Vec<u8>>,
}

impl Template {
    pub(super) fn end_entity(organization: String, url: String) -> Self {
        let points = sequence(&[&sequence(&[&point(&url)])]);
        Template {
            key: KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap(),
            subject: vec![(ORGANIZATION, organization)],
            is_version_1: false,
            extensions: vec![(DISTRIBUTION_POINTS, false, points)],
            issuance: Issuance::default(),
            second_crl: None,
            crl: Crl {
                url,
                ..Crl::default()
            },
        }
    }

    pub(super) fn authority(organization: String, url: String) -> Self {
        let mut template = Template::end_entity(organization, url);
        template.set(BASIC_CONSTRAINTS, &[TRUE]);
        template.set_bits(KEY_USAGE, 0x06);
        template
    }

    /// Sets an extension whose value is a sequence.
    pub(super) fn set(&mut self, id: &'static [u8], parts: &[&[u8]]) {
        self.remove(id);
        self.extensions.push((id, false, sequence(parts)));
    }

    pub(super) fn set_bits(&mut self, id: &'static [u8], bits: u8) {
        self.remove(id);
        let unused = bits.trailing_zeros() as u8;
        self.extensions
            .push((id, false, vec![BIT_STRING, 2, unused, bits]));
    }

    pub(super) fn remove(&mut self, id: &[u8]) {
        self.extensions.retain(|extension| extension.0 != id);
    }

    pub(super) fn add_name(&mut self, common_name: &str) {
        self.subject.push((COMMON_NAME, common_name.to_owned()));
    }

    pub(super) fn signed_by(&self, issuer: &Template) -> Vec<u8> {
        let fields = [
            SERIAL.to_vec(),
            self.issuance.algorithm(),
            self.issuance.name(issuer),
            sequence(&[&self.issuance.period()]),
            Issuance::default().name(self),
            self.key.subject_public_key_info(),
        ]
        .concat();
        if self.is_version_1 {
            return self.issuance.sign(&[&fields], issuer);
        }
        let extensions = extensions(0xa3, &self.extensions);
        self.issuance
            .sign(&[&[0xa0, 3, INTEGER, 1, 2], &fields, &extensions], issuer)
    }
}

impl Crl {
    pub(super) fn signed_by(&self, issuer: &Template) -> Vec<u8> {
        let serial = if self.revokes {
            SERIAL
        } else {
            &[INTEGER, 1, 8]
        };
        let mut all = vec![(CRL_NUMBER, false, vec![INTEGER, 1, 1])];
        if let Some(scope) = &self.scope {
            all.push((ISSUING_DISTRIBUTION_POINT, true, sequence(&[scope])));
        }
        let fields = [
            vec![INTEGER, 1, 1],
            self.issuance.algorithm(),
            self.issuance.name(issuer),
            self.issuance.period(),
            sequence(&[&sequence(&[serial, &time(2020)])]),
            extensions(0xa0, &all),
        ];
        self.issuance.sign(&[&fields.concat()], issuer)
    }
}

impl Default for Issuance {
    fn default() -> Self {
        Issuance {
            years: [2020, 2120],
            tag: UTF8,
            is_uppercase: false,
            is_forged: false,
            algorithm: ECDSA_WITH_SHA256,
        }
    }
}

impl Issuance {
    fn algorithm(&self) -> Vec<u8> {
        sequence(&[&oid(self.algorithm)])
    }

    fn period(&self) -> Vec<u8> {
        self.years.map(time).concat()
    }

    fn name(&self, owner: &Template) -> Vec<u8> {
        let components = owner.subject.iter().flat_map(|(id, value)| {
            let value = if self.is_uppercase {
                &value.to_uppercase()
            } else {
                value
            };
            let value = element(self.tag, &[value.as_bytes()]);
            element(SET, &[&sequence(&[&oid(id), &value])])
        });
        sequence(&[&Vec::from_iter(components)])
    }

    fn sign(&self, fields: &[&[u8]], issuer: &Template) -> Vec<u8> {
        let content = sequence(fields);
        let key = if self.is_forged {
            &KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()
        } else {
            &issuer.key
        };
        let signature = element(BIT_STRING, &[&[0], &key.sign(&content).unwrap()]);
        sequence(&[&content, &self.algorithm(), &signature])
    }
}

pub(super) fn sequence(parts: &[&[u8]]) -> Vec<u8> {
    element(SEQUENCE, parts)
}

pub(super) fn oid(id: &[u8]) -> Vec<u8> {
    element(OBJECT_IDENTIFIER, &[id])
}

/// Encodes the name of a distribution point.
pub(super) fn point(url: &str) -> Vec<u8> {
    element(
        0xa0,
        &[&element(0xa0, &[&element(0x86, &[url.as_bytes()])])],
    )
}

fn time(year: u16) -> Vec<u8> {
    element(0x18, &[format!("{year}0101000000Z").as_bytes()])
}

fn extensions(tag: u8, all: &[(&[u8], bool, Vec<u8>)]) -> Vec<u8> {
    let encoded = all.iter().flat_map(|(id, is_critical, value)| {
        let flag = if *is_critical { TRUE } else { &[] };
        sequence(&[&oid(id), flag, &element(OCTET_STRING, &[value])])
    });
    element(tag, &[&sequence(&[&Vec::from_iter(encoded)])])
}
