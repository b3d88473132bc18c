//! Options for TLS and SASL, and the other settings that come from those of `zkCli.sh`.

use std::env;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_client::{ClientBuilder, KerberosOptions, TlsOptions};
use quorate_proto::frame::DEFAULT_MAX_FRAME;

use crate::connect::jaas::JaasLogin;
use crate::connect::java_settings::JavaSettings;
use crate::connect::profile::Profile;
use crate::output::console::note;
use crate::platform;
use crate::syntax::text;

/// The environment variable with the password for `--sasl-user`. A flag would be visible to other
/// users in the process list.
const PASSWORD: &str = "QUORATE_SASL_PASSWORD";

const WHITESPACE_HINT: &str = "the password starts or ends with whitespace, which the server \
    removes from the passwords in sasl.users.path; remove it here too";

/// The options for secure connections.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct SecureArgs {
    /// Connects with TLS, trusting the CA certificates in this file
    #[arg(long, global = true, value_name = "PEM")]
    tls_ca: Vec<PathBuf>,
    /// Client certificate for servers that require one
    #[arg(long, global = true, value_name = "PEM", requires = "tls_ca")]
    tls_cert: Option<PathBuf>,
    /// Unencrypted private key of the client certificate [default: in the --tls-cert file]
    #[arg(long, global = true, value_name = "PEM", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Skips host name verification of server certificates
    #[arg(long, global = true, requires = "tls_ca")]
    tls_any_host: bool,
    /// Reads TLS settings from a zkCli.sh properties file. Alias: -client-configuration
    #[arg(long, global = true, value_name = "FILE", conflicts_with = "tls_ca")]
    client_configuration: Option<PathBuf>,
    /// Authenticates with SASL DIGEST-MD5. The password is read from $QUORATE_SASL_PASSWORD,
    /// --sasl-password-file or the terminal
    #[arg(long, value_name = "USER")]
    sasl_user: Option<String>,
    /// File whose first line is the password for --sasl-user
    #[arg(long, value_name = "FILE", requires = "sasl_user")]
    sasl_password_file: Option<PathBuf>,
    /// Authenticates with Kerberos, using the tickets from kinit
    #[arg(long, conflicts_with = "sasl_user")]
    kerberos: bool,
    /// Authenticates with Kerberos, using the key of --kerberos-principal in this keytab
    #[arg(
        long,
        value_name = "FILE",
        requires = "kerberos_principal",
        conflicts_with = "sasl_user"
    )]
    kerberos_keytab: Option<PathBuf>,
    /// Principal for --kerberos-keytab
    #[arg(long, value_name = "PRINCIPAL", requires = "kerberos_keytab")]
    kerberos_principal: Option<String>,
    /// Service name of the servers, or their principal as in zk/_HOST@REALM [default: zookeeper]
    #[arg(long, value_name = "SERVICE")]
    kerberos_service: Option<String>,
    #[arg(skip)]
    jaas: Option<JaasLogin>,
    #[arg(skip)]
    java_tls: Option<TlsOptions>,
    #[arg(skip)]
    raised_max_frame: Option<usize>,
}

impl SecureArgs {
    /// Fills in missing options from the profile, and then from the settings of `zkCli.sh`.
    pub(crate) fn complete(&mut self, profile: Profile) -> Result<(), String> {
        if self.tls_ca.is_empty() && self.client_configuration.is_none() {
            self.tls_ca.extend(profile.tls_ca);
            self.tls_cert = profile.tls_cert;
            self.tls_key = profile.tls_key;
            self.tls_any_host = profile.tls_any_host;
        }
        if self.sasl_user.is_none() && !self.uses_kerberos() {
            self.sasl_user = profile.sasl_user;
            self.sasl_password_file = profile.sasl_password_file;
            self.kerberos = profile.kerberos;
            self.kerberos_keytab = profile.kerberos_keytab;
            self.kerberos_principal = profile.kerberos_principal;
        }
        if self.kerberos_service.is_some() && !self.uses_kerberos() {
            return Err("--kerberos-service needs --kerberos or --kerberos-keytab".to_owned());
        }
        self.kerberos_service = self.kerberos_service.take().or(profile.kerberos_service);
        self.complete_from_java()
    }

    fn complete_from_java(&mut self) -> Result<(), String> {
        let mut java = JavaSettings::from_environment()?;
        if let Some(file) = &self.client_configuration {
            java.add_file(file)?;
        }
        if self.sasl_user.is_none() && !self.uses_kerberos() {
            self.jaas = JaasLogin::find(&java);
        }
        if self.tls_ca.is_empty() {
            self.java_tls = java.tls()?;
        }
        self.raised_max_frame = java.raised_max_frame();
        Ok(())
    }

    /// Returns the maximum size of a request.
    pub(crate) fn max_frame(&self) -> usize {
        self.raised_max_frame.unwrap_or(DEFAULT_MAX_FRAME)
    }

    /// Drops the login from a JAAS file, with a warning, if it has no credential.
    pub(crate) async fn drop_unusable_login(&mut self, servers: &str, time_limit: Duration) {
        if let Some(login) = self.jaas.take() {
            self.jaas = login.if_usable(servers, time_limit).await;
        }
    }

    /// Returns the TLS options, if TLS is requested.
    pub(crate) fn tls(&self) -> Option<TlsOptions> {
        let Some((first, others)) = self.tls_ca.split_first() else {
            return self.java_tls.clone();
        };
        let mut tls = TlsOptions::ca_file(first).verify_host_name(!self.tls_any_host);
        for file in others {
            tls = tls.and_ca_file(file);
        }
        if let Some(certificate) = &self.tls_cert {
            let key = self.tls_key.as_ref().unwrap_or(certificate);
            tls = tls.client_certificate(certificate, key);
        }
        Some(tls)
    }

    /// Returns true if Kerberos is requested.
    pub(crate) fn uses_kerberos(&self) -> bool {
        self.kerberos
            || self.kerberos_keytab.is_some()
            || self.jaas.as_ref().is_some_and(JaasLogin::is_kerberos)
    }

    fn kerberos_options(&self) -> KerberosOptions {
        let options = match (&self.kerberos_principal, &self.kerberos_keytab) {
            (Some(principal), Some(keytab)) => KerberosOptions::keytab(principal, keytab),
            _ => KerberosOptions::ticket_cache(),
        };
        match &self.kerberos_service {
            Some(service) => options.service(service),
            None => options,
        }
    }

    /// Returns the TLS options for the load generator, which does not support SASL.
    pub(crate) fn tls_only(&self) -> Result<Option<TlsOptions>, &'static str> {
        if let Some(JaasLogin { source, .. }) = &self.jaas {
            note(format_args!("warning: bench cannot log in with {source}"));
            return Ok(self.tls());
        }
        match self.sasl_user {
            Some(_) => Err("bench does not support SASL; omit --sasl-user"),
            None if self.uses_kerberos() => Err("bench does not support Kerberos"),
            None => Ok(self.tls()),
        }
    }

    /// Applies the options to a client. Also returns a hint for the case that its login fails.
    pub(crate) fn apply(
        &self,
        mut builder: ClientBuilder,
    ) -> Result<(ClientBuilder, Option<String>), String> {
        let mut hint = None;
        if let Some(tls) = self.tls() {
            builder = builder.tls(tls);
        }
        if let Some(login) = &self.jaas {
            builder = login.apply(builder);
            hint = Some(format!(
                "the login comes from {}; -Dzookeeper.sasl.client=false disables it",
                login.source
            ));
        } else if self.uses_kerberos() {
            builder = builder.sasl_kerberos(self.kerberos_options());
        } else if let Some(user) = &self.sasl_user {
            let password = self.password(user)?;
            // It is not trimmed, because a password in a JAAS file can have such whitespace.
            hint = (password.trim() != password).then(|| WHITESPACE_HINT.to_owned());
            builder = builder.sasl_digest_md5(user, password);
        }
        Ok((builder, hint))
    }

    fn password(&self, user: &str) -> Result<String, String> {
        let Some(file) = &self.sasl_password_file else {
            return env::var(PASSWORD).or_else(|error| match prompt(user) {
                Some(typed) => typed.map_err(|error| format!("cannot read the password: {error}")),
                None => Err(format!(
                    "{PASSWORD}: {error}; set it, or use --sasl-password-file"
                )),
            });
        };
        text::read_first_line(file)
            .map_err(|error| format!("cannot read the password in {}: {error}", file.display()))
    }
}

/// Prompts for the password of `user`. Returns `None` if there is no terminal.
fn prompt(user: &str) -> Option<io::Result<String>> {
    let read = || platform::read_password(&format!("Password for {user}: "));
    io::stderr().is_terminal().then(read)?
}
