//! Rejects the properties with which Apache ZooKeeper would be stricter than this server.

use std::path::{Path, PathBuf};

use quorate_proto::java::properties;
use quorate_proto::java::tls::{self, Restriction, SECURITY_FILE};

use super::{Reader, apache::is_in_use};
use crate::config::shell::{self, UNKNOWN};
use crate::config::text::read_text;
use crate::config::{ClientAuth, Config, ProblemKind, SettingOrigin, TlsSettings, file_url};

impl Reader {
    pub(super) fn reject_unenforced_restrictions(&mut self) {
        let mut all: Vec<_> = self.properties.clone().into_iter().collect();
        all.sort_by(|one, other| one.0.cmp(&other.0));
        for (name, (value, origin)) in all {
            // A value that needs shell expansion may enable the restriction.
            let assumed = if value.contains(UNKNOWN) {
                "true"
            } else {
                &value
            };
            if let Some((what, advice)) = conflict(&self.config, &name, assumed) {
                self.problem(&origin, &name, ProblemKind::Unsupported, what, advice);
            } else if name == SECURITY_FILE && !value.is_empty() {
                let value = shell::elide(value.trim_prefix('='));
                let path = file_url::path(&value).unwrap_or_else(|| PathBuf::from(&value));
                self.read_security_file(&path, &origin);
            } else if !name.starts_with("zookeeper.") {
                self.require(tls::in_system_property(&name, assumed), &name, &origin);
            }
        }
    }

    fn read_security_file(&mut self, path: &Path, origin: &SettingOrigin) {
        let parse = |text: String| properties::parse(&text).map_err(|error| error.to_string());
        match read_text(path).and_then(parse) {
            Ok(entries) => {
                for entry in entries {
                    let origin = SettingOrigin::line(path, entry.line);
                    if let Some((what, advice)) = conflict(&self.config, &entry.key, &entry.value) {
                        self.problem(&origin, &entry.key, ProblemKind::Unsupported, what, advice);
                    }
                    let restrictions = tls::in_security_property(&entry.key, &entry.value);
                    self.require(restrictions, &entry.key, &origin);
                }
            }
            Err(_) if tls_in_use(&self.config).is_empty() => {}
            Err(error) => {
                let what = format!("cannot read {}: {error}", path.display());
                let advice = "it may restrict TLS, so correct or remove the option";
                self.problem(origin, SECURITY_FILE, ProblemKind::BadValue, what, advice);
            }
        }
    }

    /// Adds a problem unless the settings of every TLS port imply the restrictions.
    fn require(
        &mut self,
        restrictions: impl IntoIterator<Item = Restriction>,
        key: &str,
        origin: &SettingOrigin,
    ) {
        let ports = tls_in_use(&self.config);
        let missing = restrictions.into_iter().find_map(|restriction| {
            let mut ports = ports.iter();
            ports.find_map(|(prefix, settings)| remedy(restriction, prefix, settings))
        });
        if let Some(advice) = missing {
            let what = "restricts TLS in a JVM, but is not supported";
            self.problem(origin, key, ProblemKind::Unsupported, what, &advice);
        }
    }
}

/// Returns the problem with a property that does not concern TLS, and its remedy.
fn conflict(config: &Config, name: &str, value: &str) -> Option<(&'static str, &'static str)> {
    let has_passwords = !config.sasl_users.is_empty() || !config.server_logins.accepted.is_empty();
    let is_disabled = (has_passwords && value.contains("DIGEST-MD5"))
        || (config.kerberos.is_used() && value.contains("GSSAPI"));
    match name {
        "zookeeper.fips-mode" if has_passwords && value.eq_ignore_ascii_case("true") => Some((
            "forbids DIGEST-MD5, but SASL passwords are configured",
            "set it to false, or remove the passwords",
        )),
        "jdk.sasl.disabledMechanisms" if is_disabled => Some((
            "forbids a SASL mechanism that is configured",
            "remove either the mechanism from this list, or its passwords or keytabs",
        )),
        "java.security.manager" if !matches!(value, "allow" | "disallow") => Some((
            "a Java security policy cannot be enforced",
            "restrict the server with a firewall and file permissions, and remove the option",
        )),
        _ => None,
    }
}

/// Returns the TLS settings that a port uses, each with the prefix of its keys.
fn tls_in_use(config: &Config) -> Vec<(&'static str, &TlsSettings)> {
    let mut all = vec![
        ("ssl.", &config.client_tls),
        ("ssl.quorum.", &config.quorum_tls),
    ];
    all.retain(|(prefix, _)| is_in_use(config, prefix));
    if config.secure_prometheus_address().is_some() {
        all.push(("metricsProvider.ssl.", &config.metrics_tls));
    }
    all
}

/// Returns how to replace a restriction, or `None` if the settings already do.
fn remedy(restriction: Restriction, prefix: &str, settings: &TlsSettings) -> Option<String> {
    // A member also verifies the peers that it connects to.
    let verifies = settings.client_auth != ClientAuth::None || prefix == "ssl.quorum.";
    let (is_met, setting) = match restriction {
        Restriction::Protocols => {
            let versions = match &settings.enabled_protocols[..] {
                [] => settings.protocol.as_slice(),
                listed => listed,
            };
            (versions == ["TLSv1.3"], "enabledProtocols=TLSv1.3")
        }
        Restriction::CipherSuites => (!settings.cipher_suites.is_empty(), "ciphersuites"),
        Restriction::Revocation if !verifies => return None,
        Restriction::Revocation if prefix.starts_with("ssl.") => (settings.require_crl, "crl=true"),
        _ => return Some("remove it if the server may run without it".to_owned()),
    };
    (!is_met).then(|| format!("set {prefix}{setting}, or remove it"))
}
