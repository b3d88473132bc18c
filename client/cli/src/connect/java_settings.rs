//! Reads the settings that `zkCli.sh` would use: JVM options, and the file of
//! `-client-configuration`.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::{env, io};

use quorate_client::TlsOptions;
use quorate_proto::frame::DEFAULT_MAX_FRAME;
use quorate_proto::java::numbers;
use quorate_proto::java::options::{self, AFTER_COMMAND_LINE, BEFORE_COMMAND_LINE};
use quorate_proto::java::properties::{self, Property};
use quorate_proto::java::text::read_text;
use quorate_proto::java::tls::{self, SECURITY_FILE};

use crate::connect::java_stores::{JavaStores, Password};

/// Java properties, each with its value and the variable or file that sets it.
#[derive(Default)]
pub(super) struct JavaSettings(BTreeMap<String, (String, String)>);

impl JavaSettings {
    /// Reads the JVM options in the environment.
    pub(super) fn from_environment() -> Result<Self, String> {
        let mut settings = JavaSettings::default();
        let later = ["CLIENT_JVMFLAGS", "JVMFLAGS", AFTER_COMMAND_LINE];
        for variable in BEFORE_COMMAND_LINE.into_iter().chain(later) {
            let content = env::var_os(variable).unwrap_or_default();
            for word in options::split(variable, &content.to_string_lossy()) {
                let found = options::expand(word, |path| {
                    read_text(Path::new(path)).map_err(io::Error::other)
                });
                let found = found.map_err(|error| format!("{variable}: {error}"))?;
                for (name, value) in found.iter().filter_map(|option| options::property(option)) {
                    settings
                        .0
                        .insert(name.to_owned(), (value.to_owned(), variable.to_owned()));
                }
            }
        }
        Ok(settings)
    }

    /// Adds a properties file, which takes precedence.
    pub(super) fn add_file(&mut self, file: &Path) -> Result<(), String> {
        for entry in read_properties(file)? {
            self.0
                .insert(entry.key, (entry.value, file.display().to_string()));
        }
        Ok(())
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(|(value, _)| value.as_str())
    }

    /// Returns a boolean, for which Java reads every other word than `true` as false.
    pub(super) fn switch(&self, name: &str) -> Option<bool> {
        Some(self.get(name)?.trim().eq_ignore_ascii_case("true"))
    }

    /// Returns the path in a `java.security` property, which may be a URL and start with `=`.
    pub(super) fn path(&self, name: &str) -> Option<&Path> {
        let value = self.get(name)?.trim_start_matches('=');
        (!value.is_empty()).then(|| Path::new(value.trim_prefix("file:")))
    }

    /// Returns the variable or file that sets a property.
    pub(super) fn origin(&self, name: &str) -> &str {
        self.0.get(name).map_or("", |(_, origin)| origin)
    }

    /// Returns `jute.maxbuffer` if it raises the limit of a request. Other values are ignored,
    /// because the same options may be meant for a server, or for another program.
    pub(super) fn raised_max_frame(&self) -> Option<usize> {
        let text = self.get("jute.maxbuffer")?.trim();
        let decimal = numbers::to_decimal(text);
        let bytes: i32 = numbers::integer(decimal.as_deref().unwrap_or(text)).ok()?;
        let bytes = usize::try_from(bytes).ok()?;
        (bytes > DEFAULT_MAX_FRAME).then_some(bytes)
    }

    /// Returns the TLS settings, or `None` if TLS is not enabled.
    pub(super) fn tls(&self) -> Result<Option<TlsOptions>, String> {
        const SECURE: &str = "zookeeper.client.secure";
        const TRUST_STORE: &str = "zookeeper.ssl.trustStore.location";
        if self.switch(SECURE) != Some(true) {
            return Ok(None);
        }
        let failed = |error: String| format!("{} enables TLS, but {error}", self.origin(SECURE));
        if let Some(name) = self.restriction().map_err(failed)? {
            return Err(failed(format!(
                "the shell cannot enforce {name}; remove it, or use --tls-ca"
            )));
        }
        let trusted = self.file(TRUST_STORE);
        let trusted = trusted.ok_or_else(|| failed(format!("{TRUST_STORE} is not set")))?;
        let location = |store| self.file(&format!("zookeeper.ssl.{store}.location"));
        let key_store = location("client.keyStore").map_or("keyStore", |_| "client.keyStore");
        let options = TlsOptions::ca_file(trusted)
            .verify_host_name(self.get("zookeeper.ssl.hostnameVerification") != Some("false"))
            .read_with(Arc::new(JavaStores {
                trust_store: self.password("trustStore"),
                key_store: self.password(key_store),
            }));
        Ok(Some(match location(key_store) {
            Some(own) => options.client_certificate(own, own),
            None => options,
        }))
    }

    /// Returns the file in a ZooKeeper property, for which an empty value counts as unset.
    fn file(&self, name: &str) -> Option<&str> {
        self.get(name).filter(|file| !file.is_empty())
    }

    fn password(&self, store: &str) -> Password {
        let name = format!("zookeeper.ssl.{store}.password");
        match self.file(&format!("{name}Path")) {
            Some(file) => Password::File(file.into()),
            None => Password::Text(self.get(&name).unwrap_or_default().to_owned()),
        }
    }

    /// Returns the name of a property with which Java would be stricter about TLS.
    fn restriction(&self) -> Result<Option<String>, String> {
        for (name, (value, _)) in &self.0 {
            if !name.contains(".server.") && tls::in_system_property(name, value).is_some() {
                return Ok(Some(name.clone()));
            }
        }
        let entries = self.path(SECURITY_FILE).map(read_properties).transpose()?;
        let restricts = |it: &Property| !tls::in_security_property(&it.key, &it.value).is_empty();
        let found = entries.into_iter().flatten().find(restricts);
        Ok(found.map(|entry| entry.key))
    }
}

fn read_properties(file: &Path) -> Result<Vec<Property>, String> {
    let text = read_text(file).map_err(|error| format!("{}: {error}", file.display()))?;
    properties::parse(&text).map_err(|error| format!("{}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_configuration_may_mix_latin1_and_utf8() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, b"! caf\xe9\r\na=z\xc3\xbc\r\nb=z\xfc\r\n").unwrap();
        let mut settings = JavaSettings::default();
        settings.add_file(file.path()).unwrap();
        assert_eq!(["a", "b"].map(|name| settings.get(name)), [Some("zü"); 2]);
    }
}
