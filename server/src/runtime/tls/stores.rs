//! Reads the key stores and trust stores that the settings name.

use std::path::{Path, PathBuf};

use quorate_proto::java::text::read_bounded;
use quorate_proto::key_store::{self, Store, pem};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

use super::TlsError;
use crate::config::{Secret, TlsSettings};

/// A store's file and password.
#[derive(Debug)]
pub(super) struct StoreFile<'a> {
    /// The prefix of its settings, such as `ssl.keyStore`.
    keys: String,
    pub(super) path: &'a Path,
    /// The PEM file with the private key, if the store has only the certificates.
    key_file: Option<&'a Path>,
    password: Option<&'a Secret>,
    password_file: Option<&'a Path>,
}

/// The stores that the settings of one kind of port name.
#[derive(Debug)]
pub(super) struct Stores<'a> {
    pub(super) key: Option<StoreFile<'a>>,
    /// Replaces `key` on outgoing connections.
    pub(super) outgoing_key: Option<StoreFile<'a>>,
    pub(super) trust: Option<StoreFile<'a>>,
    /// Replaces `trust` on incoming connections.
    pub(super) incoming_trust: Option<StoreFile<'a>>,
}

impl<'a> Stores<'a> {
    pub(super) fn of(settings: &'a TlsSettings, prefix: &str) -> Self {
        type File = Option<PathBuf>;
        let store =
            |name, path: &'a File, key: &'a File, password: &'a Option<_>, file: &'a File| {
                Some(StoreFile {
                    keys: format!("{prefix}{name}"),
                    path: path.as_deref()?,
                    key_file: key.as_deref(),
                    password: password.as_ref(),
                    password_file: file.as_deref(),
                })
            };
        Stores {
            key: store(
                "keyStore",
                &settings.key_store,
                &settings.key_file,
                &settings.key_store_password,
                &settings.key_store_password_file,
            ),
            outgoing_key: store(
                "client.keyStore",
                &settings.client_key_store,
                &settings.client_key_file,
                &settings.client_key_store_password,
                &settings.client_key_store_password_file,
            ),
            trust: store(
                "trustStore",
                &settings.trust_store,
                &None,
                &settings.trust_store_password,
                &settings.trust_store_password_file,
            ),
            incoming_trust: store(
                "server.trustStore",
                &settings.server_trust_store,
                &None,
                &settings.server_trust_store_password,
                &settings.server_trust_store_password_file,
            ),
        }
    }

    /// Returns the stores, and the files with their keys and passwords.
    pub(super) fn files(&self) -> Vec<PathBuf> {
        let stores = [
            &self.key,
            &self.outgoing_key,
            &self.trust,
            &self.incoming_trust,
        ];
        let stores = stores.into_iter().flatten();
        let files = stores.flat_map(|it| [Some(it.path), it.key_file, it.password_file]);
        files.flatten().map(Path::to_owned).collect()
    }
}

impl StoreFile<'_> {
    /// Reads the first key and its certificates.
    pub(super) fn read_identity(
        &self,
    ) -> Result<(PrivateKeyDer<'static>, Vec<CertificateDer<'static>>), TlsError> {
        let Store {
            mut keys,
            certificates,
            ..
        } = self.read()?;
        if let Some(file) = self.key_file {
            return Ok((self.read_key(file)?, certificates));
        }
        if keys.len() > 1 {
            tracing::warn!(file = %self.path.display(), "key store has several keys; using the first");
        }
        if keys.is_empty() {
            return Err(self.unusable(format!(
                "the file has no private key; add it to this file, or name its file in {}.keyPath",
                self.keys
            )));
        }
        Ok(keys.swap_remove(0))
    }

    /// Reads the private key in a separate PEM file.
    fn read_key(&self, file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
        let at = format!("{}.keyPath={}", self.keys, file.display());
        let data = read_bounded(file).map_err(|error| TlsError::new(&at, error.to_string()))?;
        let store = pem::read(&data, &self.password()?);
        let store = store.map_err(|reason| TlsError::new(&at, reason))?;
        let key = store.keys.into_iter().next().map(|(key, _)| key);
        key.ok_or_else(|| TlsError::new(at, "the file has no private key"))
    }

    /// Reads the trusted certificates.
    pub(super) fn read_authorities(&self) -> Result<Vec<CertificateDer<'static>>, TlsError> {
        let certificates = self.read()?.into_authorities();
        if certificates.is_empty() {
            return Err(self.unusable("the file has no CA certificate"));
        }
        Ok(certificates)
    }

    fn read(&self) -> Result<Store, TlsError> {
        let data = read_bounded(self.path).map_err(|error| self.unusable(error.to_string()))?;
        let read = key_store::read(&data, &self.password()?);
        read.map_err(|reason| self.unusable(reason))
    }

    /// Returns an error that names the file and its setting.
    pub(super) fn unusable(&self, reason: impl Into<String>) -> TlsError {
        let at = format!("{}.location={}", self.keys, self.path.display());
        TlsError::new(at, reason)
    }

    fn password(&self) -> Result<String, TlsError> {
        let Some(file) = self.password_file else {
            return Ok(self.password.map_or("", Secret::expose).to_owned());
        };
        read_bounded(file)
            .map(key_store::password)
            .map_err(|error| {
                let at = format!("{}.passwordPath={}", self.keys, file.display());
                TlsError::new(at, error.to_string())
            })
    }
}
