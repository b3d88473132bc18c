//! Detects settings that Apache ZooKeeper interprets differently, and reports them as warnings or
//! errors.

use std::path::Path;

use quorate_proto::java::properties::{self, Property};

use super::{JAAS_KEY, Reader, jvm_options::is_jvm_key};
use crate::config::{Config, Problem, ProblemKind, Scope, Setting, SettingOrigin, unsupported};

impl Reader {
    /// Returns true if a JVM option sets this key. Apache ZooKeeper then ignores the file's value.
    pub(super) fn is_overridden(&mut self, key: &str, origin: &SettingOrigin) -> bool {
        let Some(option) = self.jvm_options.get(key) else {
            if let Some((_, option)) = self.properties.get(key).filter(|_| is_jvm_key(key)) {
                let text =
                    format!("overrides the JVM option that Apache ZooKeeper uses ({option})");
                self.notice(origin, key, text);
            }
            return false;
        };
        let text = format!("has no effect: overridden by a JVM option ({option})");
        self.notice(origin, key, text);
        true
    }

    /// Warns about a prefixed key that Apache ZooKeeper ignores, because it takes effect after a
    /// migration.
    pub(super) fn warn_about_prefix(&mut self, key: &str, origin: &SettingOrigin) {
        let Some(bare) = key.strip_prefix("zookeeper.") else {
            return;
        };
        let counts = |setting: &Setting| setting.scope != Scope::File && setting.key == bare;
        if Setting::all().iter().any(counts) {
            let text = format!(
                "takes effect here, but Apache ZooKeeper ignores it under this name; remove it, \
                 or write {bare}"
            );
            self.notice(origin, key, text);
        }
    }

    /// Compares the entries with how Java decodes the same bytes, which is never as UTF-8. A path
    /// that exists only in Java's decoding would start a new, empty database.
    pub(super) fn compare_with_java(&mut self, path: &Path, bytes: &[u8], entries: &[Property]) {
        let Ok(of_java) = properties::parse(&properties::decode_as_java(bytes)) else {
            return;
        };
        for (entry, java) in entries.iter().zip(of_java) {
            let known = Setting::all().iter().find(|known| known.key == entry.key);
            let Some(setting) = known.filter(|_| entry.value != java.value) else {
                continue;
            };
            let key = setting.key;
            let origin = SettingOrigin::line(path, entry.line);
            let here = Path::new(&entry.value);
            let there = Path::new(&java.value);
            if setting.unit == "path" && there.exists() && !here.exists() {
                let what = format!(
                    "Apache ZooKeeper reads this as {}, which exists, but {} does not exist",
                    there.display(),
                    here.display()
                );
                let advice = format!(
                    "write {key}={}, which both servers read identically",
                    properties::escape(&java.value)
                );
                self.problem(&origin, key, ProblemKind::Conflict, what, &advice);
            } else if matches!(setting.unit, "path" | "") {
                let text = "Apache ZooKeeper decodes non-ASCII characters differently; use \\uXXXX \
                     escapes, which both servers read identically";
                self.notice(&origin, key, text);
            }
        }
    }

    /// Returns true if the key selects a built-in authentication provider, and records those that
    /// have an effect.
    pub(super) fn takes_provider(
        &mut self,
        key: &str,
        class: &str,
        origin: &SettingOrigin,
    ) -> bool {
        let scheme =
            unsupported::built_in_scheme(class).filter(|_| key.starts_with("authProvider."));
        match scheme {
            Some("sasl") => self.sasl_provider = Some((key.to_owned(), origin.clone())),
            Some("ensemble") => self.config.ensemble_provider = true,
            _ => {}
        }
        scheme.is_some()
    }

    /// Returns true if the configuration enables SASL, here or in Apache ZooKeeper.
    pub(super) fn enables_sasl(&self) -> bool {
        let config = &self.config;
        self.sasl_provider.is_some()
            || config.require_sasl
            || config.quorum_sasl
            || config
                .enforce_auth_schemes
                .iter()
                .any(|scheme| scheme == "sasl")
            || self.origins.contains_key("sasl.serverconfig")
            || self.jvm_options.contains_key(JAAS_KEY)
    }

    pub(super) fn warn_about_sasl(&mut self) {
        let users = &self.config.sasl_users;
        let file = &self.config.jaas_file;
        if let Some((key, origin)) = self.sasl_provider.clone()
            && users.is_empty()
            && file.is_none()
        {
            let text = "no client can authenticate by SASL yet: define users in sasl.users.path or \
                 java.security.auth.login.config";
            self.notice(&origin, &key, text);
        }
    }

    /// Disables port unification that has no key store, because no client or peer can have used TLS
    /// on that port. An AdminServer that is configured for HTTPS without one is disabled.
    pub(super) fn turn_off_without_certificate(&mut self) {
        let config = &mut self.config;
        let lacks_client_store = config.client_tls.key_store.is_none();
        let lacks_quorum_store = config.quorum_tls.key_store.is_none();
        let quorum_store = "ssl.quorum.keyStore.location";
        let mut off = Vec::new();
        if config.client_port_unification
            && lacks_client_store
            && config.secure_client_port.is_none()
        {
            config.client_port_unification = false;
            let store = "ssl.keyStore.location";
            off.push(("client.portUnification", store, "no client can use TLS"));
        }
        if config.port_unification && lacks_quorum_store && !config.ssl_quorum {
            config.port_unification = false;
            off.push(("portUnification", quorum_store, "no server can use TLS"));
        }
        if config.offers_https() && lacks_quorum_store {
            config.admin_enabled = false;
            let key = if config.admin_force_https {
                "admin.forceHttps"
            } else {
                "admin.portUnification"
            };
            off.push((key, quorum_store, "the AdminServer is disabled"));
        }
        for (key, store, effect) in off {
            let text = format!("{effect}: {store} is not set");
            self.notice_on(key, text);
        }
    }

    /// Downgrades errors about unsupported TLS settings to warnings if no port uses that TLS.
    pub(super) fn downgrade_unused_tls_errors(&mut self) {
        let config = &self.config;
        let is_idle = |problem: &mut Problem| {
            problem.kind == ProblemKind::Unsupported && !is_in_use(config, &problem.key)
        };
        let idle: Vec<Problem> = self.problems.extract_if(.., is_idle).collect();
        for problem in idle {
            let text = format!(
                "{}; ignored, because no affected port uses TLS",
                problem.what
            );
            self.notice(&problem.origin, &problem.key, text);
        }
    }
}

/// Returns false for a TLS setting whose ports do not use TLS.
pub(super) fn is_in_use(config: &Config, key: &str) -> bool {
    let key = key.trim_prefix("zookeeper.");
    if key.starts_with("ssl.quorum.") {
        config.ssl_quorum || config.port_unification || config.offers_https()
    } else {
        !(key.starts_with("ssl.") || key == "authProvider.x509") || config.offers_tls()
    }
}
