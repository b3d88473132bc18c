//! Reads a [`Config`] from `zoo.cfg`, the environment and flags.

mod apache;
mod ensemble;
mod entries;
mod jvm_options;
mod jvm_security;
#[cfg(feature = "program")]
mod lost_options;
mod passwords;
mod reader;
mod realm;

use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use base64::{Engine, engine::general_purpose::STANDARD};

pub use entries::similar_key;
pub(super) use jvm_options::{Audience, JvmOptions};

use self::reader::{JAAS_KEY, Reader};
use super::dual_stack::ipv6_only_warning;
use super::{Config, ConfigError, DigestAlgorithm, Notice, Problem, SettingOrigin, values};

/// The sources of a server's configuration.
///
/// Flags override the file, and the file overrides the environment. Within each kind, later
/// additions take precedence.
///
/// ```no_run
/// use quorate_server::config::Source;
///
/// let loaded = Source::file("/etc/zookeeper/zoo.cfg")
///     .flag("--client-port", "clientPort", "2182")
///     .load()?;
/// for notice in &loaded.notices {
///     eprintln!("{notice}");
/// }
/// println!("clients connect to {:?}", loaded.config.client_address());
/// # Ok::<(), quorate_server::config::ConfigError>(())
/// ```
#[derive(Clone, Default)]
pub struct Source {
    file: Option<PathBuf>,
    /// `-Dname=value` options. Later ones take precedence.
    options: Vec<JvmOptions>,
    /// Warnings about those options.
    pub(super) remarks: Vec<Notice>,
    /// Flag, key and value.
    flags: Vec<(String, String, String)>,
}

/// Omits the options and flags, which may contain passwords.
impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Source")
            .field("file", &self.file)
            .finish_non_exhaustive()
    }
}

/// A valid configuration, with its warnings.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LoadedConfig {
    /// The configuration.
    pub config: Config,
    /// Warnings, such as keys that have no effect.
    pub notices: Vec<Notice>,
}

/// A configuration that may be invalid, with its errors and warnings.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PartialConfig {
    /// The values that could be read, and defaults for the rest.
    pub config: Config,
    /// The errors that prevent startup.
    pub problems: Vec<Problem>,
    /// Warnings, such as keys that have no effect.
    pub notices: Vec<Notice>,
}

impl Source {
    /// Creates a source that starts from the settings in a file.
    pub fn file(path: impl Into<PathBuf>) -> Source {
        Source {
            file: Some(path.into()),
            ..Source::default()
        }
    }

    /// Creates a source that starts from the defaults.
    pub fn defaults() -> Source {
        Source::default()
    }

    /// Adds the `-Dname=value` options in the content of an environment variable such as
    /// `SERVER_JVMFLAGS`.
    pub fn environment(self, variable: &str, content: &str) -> Source {
        let origin = SettingOrigin::Environment(variable.to_owned());
        self.options(JvmOptions::new(origin, variable, content))
    }

    pub(super) fn options(mut self, options: JvmOptions) -> Source {
        // A script that cannot be evaluated leaves the same placeholder in every variable.
        if !self.options.iter().any(|known| known.is_same(&options)) {
            self.options.push(options);
        }
        self
    }

    /// Adds a setting from a flag on the command line. Messages omit any `=VALUE` in `flag`, which
    /// may be a password.
    pub fn flag(mut self, flag: &str, key: &str, value: &str) -> Source {
        let flag = flag.split_once('=').map_or(flag, |(name, _)| name);
        self.flags
            .push((flag.to_owned(), key.to_owned(), value.to_owned()));
        self
    }

    /// Reads and validates the configuration and the files it refers to, such as `myid` and
    /// `dynamicConfigFile`.
    ///
    /// # Errors
    /// Returns every problem found, each with its origin.
    pub fn load(self) -> Result<LoadedConfig, ConfigError> {
        let PartialConfig {
            config,
            problems,
            notices,
        } = self.read();
        ConfigError::check(problems)?;
        Ok(LoadedConfig { config, notices })
    }

    /// Like [`Source::load`], but returns the partial configuration along with any problems.
    #[doc(hidden)]
    pub fn read(self) -> PartialConfig {
        self.collect().finish()
    }

    /// Reads the settings, without validating them as a whole.
    fn collect(self) -> Reader {
        let mut reader = Reader::new(self.file.as_deref());
        reader.notices.extend(self.remarks);
        for options in self.options {
            reader.read_options(options);
        }
        if let Some(path) = &self.file
            && let Some(entries) = reader.read_properties(path)
        {
            reader.read_entries(path, &entries);
        }
        for (flag, key, value) in &self.flags {
            reader.read_setting(key, value, &SettingOrigin::Flag(flag.clone()));
        }
        reader
    }
}

impl Reader {
    fn finish(mut self) -> PartialConfig {
        self.raise_minima();
        self.choose_metrics_ports();
        self.read_dynamic_file();
        self.form_ensemble();
        self.turn_off_without_certificate();
        self.downgrade_unused_tls_errors();
        self.read_users();
        self.apply_default_realm();
        self.reject_unenforced_restrictions();
        self.warn_about_ignored_options();
        self.warn_about_sasl();
        self.warn_about_paths();
        self.warn_about_values();
        self.warn_about_named_addresses();
        for mut problem in self.config.problems() {
            problem.origin = self.origin(&problem.key);
            self.look_for_misspelling(&mut problem);
            let explains = |known: &Problem| problem.may_follow_from(known);
            if !self.problems.iter().any(explains) {
                self.problems.push(problem);
            }
        }
        self.problems
            .sort_by_key(|problem| line_of(&problem.origin));
        self.notices.sort_by_key(|notice| line_of(&notice.origin));
        PartialConfig {
            config: self.config,
            problems: self.problems,
            notices: self.notices,
        }
    }

    fn raise_minima(&mut self) {
        let config = &mut self.config;
        let minima = [
            (
                "autopurge.snapRetainCount",
                &mut config.autopurge_snap_retain_count,
                3,
            ),
            ("snapCount", &mut config.snap_count, 2),
            ("commitLogCount", &mut config.commit_log_count, 500),
        ];
        let mut raised = Vec::new();
        for (key, value, least) in minima {
            if *value < least {
                raised.push((key, format!("{value} is too low; using {least}")));
                *value = least;
            }
        }
        for (key, text) in raised {
            self.notice_on(key, text);
        }
    }

    /// Disables the plaintext Prometheus port if an HTTPS port is set, unless both are explicit.
    fn choose_metrics_ports(&mut self) {
        if self.config.secure_metrics_port.is_some() {
            if !self.origins.contains_key("metricsProvider.httpPort") {
                self.config.metrics_port = None;
            }
        } else if self.config.prometheus_enabled && self.config.metrics_tls.key_store.is_some() {
            let key = "metricsProvider.ssl.keyStore.location";
            let text = "has no effect: metrics are served without TLS, because metricsProvider.httpsPort is not set";
            self.notice_on(key, text);
        }
    }

    fn warn_about_paths(&mut self) {
        let paths = [
            ("dataDir", Some(self.config.data_dir.clone())),
            ("dataLogDir", self.config.data_log_dir.clone()),
        ];
        for (key, path) in paths {
            if let Some(path) = path
                && path.is_relative()
                && !path.as_os_str().is_empty()
            {
                let text = format!(
                    "{} is relative, so it depends on the server's working directory",
                    path.display()
                );
                self.notice_on(key, text);
            }
        }
    }

    /// Warns about values that are valid but probably unintended.
    fn warn_about_values(&mut self) {
        /// A shorter tick requires unrealistically frequent heartbeats from peers and clients.
        const SHORT_TICK: Duration = Duration::from_millis(50);
        let tick = self.config.tick_time;
        if !tick.is_zero() && tick < SHORT_TICK {
            let longest = self.config.session_timeouts().end().as_millis();
            let text = format!(
                "{} is in ms, which limits session timeouts to {longest} ms; the usual value is \
                 2000",
                tick.as_millis()
            );
            self.notice_on("tickTime", text);
        }
        let digest = self.config.super_digest.as_ref();
        let algorithm = self.config.digest_algorithm;
        if digest.is_some_and(|digest| !is_digest(digest.expose(), algorithm)) {
            let key = "DigestAuthenticationProvider.superDigest";
            let text = format!(
                "not a valid digest, so it grants superuser access to no client; write super: \
                 followed by the output of: printf super:PASSWORD | openssl {} -binary | openssl \
                 base64 -A",
                algorithm.openssl_command()
            );
            self.notice_on(key, text);
        }
    }

    fn warn_about_named_addresses(&mut self) {
        let config = &self.config;
        let metrics = config.prometheus_address();
        let metrics = metrics.or(config.secure_prometheus_address());
        for (key, address) in [
            ("clientPortAddress", config.client_address()),
            ("secureClientPortAddress", config.secure_client_address()),
            ("admin.serverAddress", config.operators_address()),
            ("metricsProvider.httpHost", metrics),
        ] {
            if let Some((host, address)) = self.values.get(key).zip(address)
                && address.is_ipv6()
                && let Ok(addresses) = values::resolve(host)
                && let Some(text) = ipv6_only_warning(host, address.ip(), addresses)
            {
                self.notice_on(key, text);
            }
        }
    }
}

/// Returns true if `text` has the form `user:base64(hash)` of the `digest` scheme.
fn is_digest(text: &str, algorithm: DigestAlgorithm) -> bool {
    let length = algorithm.hash(b"").len();
    let digest = text
        .split_once(':')
        .map(|(_, digest)| STANDARD.decode(digest));
    digest.is_some_and(|digest| digest.is_ok_and(|digest| digest.len() == length))
}

/// Returns the line number to sort by. Origins without a line sort last.
fn line_of(origin: &SettingOrigin) -> usize {
    match origin {
        SettingOrigin::File { line, .. } => *line,
        _ => usize::MAX,
    }
}
