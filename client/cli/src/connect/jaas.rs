//! Reads the login that `zkCli.sh` would take from a JAAS file.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use futures::future::select_ok;
use quorate_client::{ClientBuilder, ConnectString, KerberosOptions};
use quorate_kerberos::{Cause, Credentials, Target, Tickets};
use quorate_proto::java::jaas::{JaasFile, LoginModule, predefined_property};
use quorate_proto::java::text;

use crate::connect::java_settings::JavaSettings;
use crate::output::console::note;

const FILE: &str = "java.security.auth.login.config";

/// The login in the client's section of a JAAS file.
#[derive(Clone)]
pub(super) struct JaasLogin {
    /// The file, and the variable that names it.
    pub(super) source: String,
    mechanism: Mechanism,
}

#[derive(Clone)]
enum Mechanism {
    Password {
        user: String,
        password: String,
    },
    Kerberos {
        credentials: Credentials,
        service: String,
    },
}

impl JaasLogin {
    /// Returns `None` if there is no login, or warns if it is invalid. Must precede the process's
    /// second thread.
    pub(super) fn find(settings: &JavaSettings) -> Option<Self> {
        let is_enabled = settings.switch("zookeeper.sasl.client") != Some(false);
        let path = settings.path(FILE).filter(|_| is_enabled)?;
        let source = format!(
            "the JAAS file {} in {}",
            path.display(),
            settings.origin(FILE)
        );
        let mechanism = read(path, settings)
            .inspect_err(|error| warn(&source, error))
            .ok()??;
        Some(JaasLogin { source, mechanism })
    }

    /// Warns and returns `None` if the login lacks the Kerberos credential to request a ticket for
    /// any of the servers.
    pub(super) async fn if_usable(self, servers: &str, time_limit: Duration) -> Option<Self> {
        let (
            Mechanism::Kerberos {
                credentials,
                service,
            },
            Ok(servers),
        ) = (&self.mechanism, servers.parse::<ConnectString>())
        else {
            return Some(self);
        };
        let tickets = Tickets::new(credentials.clone());
        let request = async |target| match tickets.log_in(&target, time_limit).await {
            // The KDC has accepted the credential. The connection reports a wrong service name.
            Err(error) if error.cause == Cause::UnknownService => Ok(()),
            result => result.map(drop),
        };
        let requests = servers
            .servers()
            .map(|(host, _)| Box::pin(request(Target::new(service, host))));
        select_ok(requests)
            .await
            .inspect_err(|error| warn(&self.source, error))
            .ok()?;
        Some(self)
    }

    pub(super) fn is_kerberos(&self) -> bool {
        matches!(self.mechanism, Mechanism::Kerberos { .. })
    }

    pub(super) fn apply(&self, builder: ClientBuilder) -> ClientBuilder {
        match &self.mechanism {
            Mechanism::Password { user, password } => builder.sasl_digest_md5(user, password),
            Mechanism::Kerberos {
                credentials,
                service,
            } => {
                let options = match credentials.clone() {
                    Credentials::Keytab { principal, path } => {
                        KerberosOptions::keytab(principal.unwrap_or_default(), path)
                    }
                    Credentials::Cache { name: Some(name) } => {
                        KerberosOptions::named_ticket_cache(name)
                    }
                    Credentials::Cache { name: None } => KerberosOptions::ticket_cache(),
                };
                builder.sasl_kerberos(options.service(service))
            }
        }
    }
}

/// Omits the password.
impl fmt::Debug for JaasLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.source)
    }
}

/// Reports an unusable login. The shell continues, as `zkCli.sh` does, because the JVM options may
/// be meant for a server or another user.
fn warn(source: &str, reason: &dyn fmt::Display) {
    note(format_args!(
        "warning: not logging in with {source}: {reason}"
    ));
}

/// Returns `None` if the file has no section for clients.
fn read(path: &Path, settings: &JavaSettings) -> Result<Option<Mechanism>, String> {
    let text = text::read_text(path)?;
    let file = JaasFile::parse(&text, &|name| property(settings, name))?;
    let section = match settings.get("zookeeper.sasl.clientconfig") {
        Some(section) => section,
        None if file.has("Client") => "Client",
        None => return Ok(None),
    };
    if let Some(module) = file.kerberos(section) {
        return kerberos(&module, settings).map(Some);
    }
    let (user, password) = file.login(section)?;
    Ok(Some(Mechanism::Password {
        user: user.to_owned(),
        password: password.to_owned(),
    }))
}

fn property(settings: &JavaSettings, name: &str) -> Option<String> {
    settings
        .get(name)
        .map(str::to_owned)
        .or_else(|| predefined_property(name))
}

fn kerberos(module: &LoginModule<'_>, settings: &JavaSettings) -> Result<Mechanism, String> {
    if let Some(file) = settings.path("java.security.krb5.conf") {
        quorate_kerberos::use_configuration(file).map_err(|error| error.to_string())?;
    }
    let realm = settings.get("java.security.krb5.realm");
    let realm = realm.filter(|realm| !realm.is_empty());
    let keytab = module.keytab().filter(|_| module.is("useKeyTab", "true"));
    let credentials = match keytab.zip(module.get("principal")) {
        Some((keytab, principal)) => Credentials::Keytab {
            principal: Some(in_realm(principal, realm)),
            path: keytab,
        },
        None if module.is("useTicketCache", "true") => Credentials::Cache {
            name: module.get("ticketCache").map(str::to_owned),
        },
        None => return Err("it needs useKeyTab, keyTab and principal, or useTicketCache".into()),
    };
    let name = settings
        .get("zookeeper.sasl.client.username")
        .unwrap_or("zookeeper");
    let realm = settings.get("zookeeper.server.realm").or(realm);
    let service = match (settings.get("zookeeper.server.principal"), realm) {
        (Some(principal), _) => in_realm(principal, realm),
        (None, Some(realm)) => format!("{name}/_HOST@{realm}"),
        (None, None) => name.to_owned(),
    };
    Ok(Mechanism::Kerberos {
        credentials,
        service,
    })
}

/// Appends the realm to a principal that has none.
fn in_realm(principal: &str, realm: Option<&str>) -> String {
    match realm {
        Some(realm) if !principal.contains('@') => format!("{principal}@{realm}"),
        _ => principal.to_owned(),
    }
}
