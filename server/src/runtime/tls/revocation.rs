//! Certificate revocation lists (CRLs), read from files.

use std::cmp::Reverse;
use std::fs;
use std::path::{Path, PathBuf};

use rustls::CertificateError;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use webpki::{
    CertRevocationList, ExpirationPolicy, OwnedCertRevocationList, RevocationOptions,
    RevocationOptionsBuilder, UnknownStatusPolicy,
};
use x509_parser::parse_x509_crl;

use super::{TlsError, certificate, pem};
use crate::config::TlsSettings;

/// The lists that certificates are checked against.
#[derive(Debug)]
pub(super) struct RevocationLists {
    lists: Vec<CertRevocationList<'static>>,
    /// Whether every CA of a chain must have a list that has not expired.
    are_required: bool,
    /// The files of `lists` if they are distribution points; `None` if they are configured, or no
    /// list is required.
    distribution_points: Option<Vec<PathBuf>>,
}

/// Returns the files with the lists: `crl.location`, or else, with `crl=true`, the `file:`
/// distribution points in this server's own `chain`.
pub(super) fn files(settings: &TlsSettings, chain: &[CertificateDer<'_>]) -> Vec<PathBuf> {
    match &settings.crl_file {
        Some(file) => vec![file.clone()],
        None if settings.require_crl => chain.iter().flat_map(certificate::crl_files).collect(),
        None => Vec::new(),
    }
}

impl RevocationLists {
    /// Reads the lists in `files`, for the settings with this prefix.
    pub(super) fn load(
        settings: &TlsSettings,
        prefix: &str,
        files: &[PathBuf],
    ) -> Result<Self, TlsError> {
        if settings.require_crl && files.is_empty() {
            let reason = format!(
                "CRLs are not downloaded; save those of all CAs in a file, and set \
                 {prefix}crl.location"
            );
            return Err(TlsError::new(format!("{prefix}crl=true"), reason));
        }
        let mut lists = Vec::new();
        for file in files {
            let at = match settings.crl_file {
                Some(_) => format!("{prefix}crl.location={}", file.display()),
                None => format!("{prefix}crl=true: {}", file.display()),
            };
            lists.extend(read(file).map_err(|reason| TlsError::new(at, reason))?);
        }
        let is_distributed = settings.require_crl && settings.crl_file.is_none();
        Ok(RevocationLists {
            lists,
            are_required: settings.require_crl,
            distribution_points: is_distributed.then(|| files.to_vec()),
        })
    }

    /// Calls `verify` for the chain of `end_entity`, with the options that enforce the lists.
    pub(super) fn enforce(
        &self,
        end_entity: &CertificateDer<'_>,
        verify: impl Fn(Option<RevocationOptions<'_>>) -> Result<(), rustls::Error>,
    ) -> Result<(), rustls::Error> {
        let files = self.other_files(end_entity);
        let mut named = Vec::new();
        if !files.is_empty() {
            // Only a trusted CA may select a file to read.
            verify(None)?;
            let found = files.iter().find_map(|file| read(file).ok());
            named = found.ok_or(CertificateError::UnknownRevocationStatus)?;
        }
        let lists: Vec<&CertRevocationList<'_>> = named.iter().chain(&self.lists).collect();
        let (unknown, expired) = if self.are_required {
            (UnknownStatusPolicy::Deny, ExpirationPolicy::Enforce)
        } else {
            (UnknownStatusPolicy::Allow, ExpirationPolicy::Ignore)
        };
        let options = RevocationOptionsBuilder::new(&lists).ok();
        let options = options.map(|options| options.with_status_policy(unknown));
        verify(options.map(|options| options.with_expiration_policy(expired).build()))
    }

    /// Returns the `file:` distribution points of a certificate, if they apply and none is loaded.
    fn other_files(&self, end_entity: &CertificateDer<'_>) -> Vec<PathBuf> {
        let Some(loaded) = &self.distribution_points else {
            return Vec::new();
        };
        let mut files = certificate::crl_files(end_entity);
        if files.iter().any(|file| loaded.contains(file)) {
            files.clear();
        }
        files
    }
}

/// Reads one list in DER format, or several in PEM format.
fn read(file: &Path) -> Result<Vec<CertRevocationList<'static>>, String> {
    let data = fs::read(file).map_err(|error| error.to_string())?;
    let text = pem::normalize(&data);
    let lists = CertificateRevocationListDer::pem_slice_iter(text.as_bytes());
    let lists = lists.collect::<Result<Vec<_>, _>>();
    let mut lists = lists.map_err(|error| format!("the file is corrupt: {error}"))?;
    if lists.is_empty() {
        lists.push(data.into());
    }
    // Only the first list of a CA is consulted, so the newest must precede the others.
    lists.sort_by_cached_key(|list| {
        let (_, list) = parse_x509_crl(list).ok()?;
        let issued = list.last_update().timestamp();
        Some(Reverse((issued, list.crl_number().cloned())))
    });
    let parse = |list: &CertificateRevocationListDer<'_>| {
        let parsed = OwnedCertRevocationList::from_der(list).map_err(|error| {
            format!(
                "the file is not a complete version 2 CRL in PEM or DER format ({error}); `openssl \
                 ca -gencrl` writes version 2 if crlnumber is configured"
            )
        });
        parsed.map(CertRevocationList::from)
    };
    lists.iter().map(parse).collect()
}
