//! Reads a [`Config`] from `zoo.cfg`, the environment and flags.

mod apache;
mod ensemble;
mod entries;
mod passwords;

use std::{
    collections::HashMap,
    fs::File,
    io::{self, ErrorKind, Read},
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_proto::Zxid;

pub use entries::similar_key;

use super::{Config, ConfigError, Members, Notice, Problem, ProblemKind, SettingOrigin};

/// The key that names the JAAS file.
const JAAS_KEY: &str = "java.security.auth.login.config";

/// Where the settings of a server come from.
///
/// What is added later wins over what was added earlier, and flags win over the file, which wins
/// over the environment.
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
#[derive(Debug, Clone, Default)]
pub struct Source {
    file: Option<PathBuf>,
    /// `-Dname=value` options. Later ones take precedence.
    options: Vec<(SettingOrigin, String)>,
    /// What is to be told about them.
    pub(super) remarks: Vec<Notice>,
    /// Flag, key and value.
    flags: Vec<(String, String, String)>,
}

/// Valid settings, with remarks about them.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct LoadedConfig {
    /// The settings.
    pub config: Config,
    /// Keys without effect, and other remarks.
    pub notices: Vec<Notice>,
}

/// Settings as far as they could be read.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct PartialConfig {
    /// What could be read, and the defaults for everything else.
    pub config: Config,
    /// What keeps a server from running with them.
    pub problems: Vec<Problem>,
    /// Keys without effect, and other remarks.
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
        self.options(SettingOrigin::Environment(variable.to_owned()), content)
    }

    pub(super) fn options(mut self, origin: SettingOrigin, content: &str) -> Source {
        let options = (origin, content.to_owned());
        // A script that cannot be followed leaves the same behind in all variables.
        if !self.options.contains(&options) {
            self.options.push(options);
        }
        self
    }

    /// Adds a setting from a flag on the command line.
    pub fn flag(mut self, flag: &str, key: &str, value: &str) -> Source {
        self.flags
            .push((flag.to_owned(), key.to_owned(), value.to_owned()));
        self
    }

    /// Reads the settings, and the files that they refer to (`myid`, `dynamicConfigFile`).
    ///
    /// # Errors
    /// All problems, each with its line.
    pub fn load(self) -> Result<LoadedConfig, ConfigError> {
        let PartialConfig {
            config,
            problems,
            notices,
        } = self.read();
        ConfigError::check(problems)?;
        Ok(LoadedConfig { config, notices })
    }

    /// Reads like [`Source::load`], but also returns what could be read if there are problems.
    pub fn read(self) -> PartialConfig {
        let mut reader = Reader::new(self.file.as_deref());
        reader.notices.extend(self.remarks);
        for (origin, content) in &self.options {
            reader.read_options(origin, content);
        }
        if let Some(path) = &self.file
            && let Some(entries) = reader.read_properties(path)
        {
            reader.read_entries(path, &entries);
        }
        for (flag, key, value) in &self.flags {
            reader.read_setting(key, value, &SettingOrigin::Flag(flag.clone()));
        }
        reader.finish()
    }
}

/// A larger file is not a `zoo.cfg`.
const MAX_FILE_BYTES: u64 = 4 << 20;

struct Reader {
    config: Config,
    members: Members,
    /// Version of the members, in hex, from a key `version` or the name of the dynamic file.
    version: Zxid,
    /// Where each key was set.
    origins: HashMap<String, SettingOrigin>,
    /// Keys that Apache's server takes from the options for Java alone, and has there.
    jvm_options: HashMap<String, SettingOrigin>,
    /// Where the settings ask for SASL by the name of its provider.
    sasl_provider: Option<(String, SettingOrigin)>,
    /// The origin of problems that are not about a line.
    whole: SettingOrigin,
    problems: Vec<Problem>,
    notices: Vec<Notice>,
}

impl Reader {
    fn new(file: Option<&Path>) -> Reader {
        let mut config = Config::blank();
        config.file = file.map(Path::to_owned);
        Reader {
            config,
            members: Members::default(),
            version: Zxid(0),
            origins: HashMap::new(),
            jvm_options: HashMap::new(),
            sasl_provider: None,
            whole: file.map_or(SettingOrigin::Code, SettingOrigin::whole),
            problems: Vec::new(),
            notices: Vec::new(),
        }
    }

    fn problem(
        &mut self,
        origin: &SettingOrigin,
        key: &str,
        kind: ProblemKind,
        what: impl Into<String>,
        advice: &str,
    ) {
        self.problems.push(Problem {
            origin: origin.clone(),
            key: key.to_owned(),
            kind,
            what: what.into(),
            advice: advice.to_owned(),
        });
    }

    fn notice(&mut self, origin: &SettingOrigin, key: &str, text: impl Into<String>) {
        self.notices.push(Notice {
            origin: origin.clone(),
            key: key.to_owned(),
            text: text.into(),
        });
    }

    /// Adds a problem with a setting, wherever that was made; with an empty key, one with the settings as a whole.
    fn problem_with(&mut self, key: &str, kind: ProblemKind, what: String, advice: &str) {
        self.problem(&self.origin(key), key, kind, what, advice);
    }

    /// Adds a remark likewise.
    fn notice_on(&mut self, key: &str, text: impl Into<String>) {
        self.notice(&self.origin(key), key, text);
    }

    /// Returns where `key` was set, or else the file as a whole.
    fn origin(&self, key: &str) -> SettingOrigin {
        self.origins.get(key).unwrap_or(&self.whole).clone()
    }

    fn finish(mut self) -> PartialConfig {
        self.raise_minima();
        self.choose_metrics_ports();
        self.read_dynamic_file();
        self.form_ensemble();
        self.turn_off_without_certificate();
        self.excuse_idle_settings();
        self.read_users();
        self.remark_on_sasl();
        self.remark_on_paths();
        self.remark_on_values();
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
                raised.push((key, format!("{value} is too low; {least} is used")));
                *value = least;
            }
        }
        for (key, text) in raised {
            self.notice_on(key, text);
        }
    }

    /// Opens no port without TLS for Prometheus unless it is asked for, or there is no other.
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

    fn remark_on_paths(&mut self) {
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
                    "{} is relative: it depends on the directory in which the server is started",
                    path.display()
                );
                self.notice_on(key, text);
            }
        }
    }

    /// Adds remarks about values that are valid, but hardly meant.
    fn remark_on_values(&mut self) {
        /// The other members and the clients would have to be heard from all the time.
        const SHORT_TICK: Duration = Duration::from_millis(50);
        let tick = self.config.tick_time;
        if !tick.is_zero() && tick < SHORT_TICK {
            let longest = self.config.session_timeouts().end().as_millis();
            let text = format!(
                "{} is in ms: sessions last {longest} ms at most without a word of their client; 2000 is usual",
                tick.as_millis()
            );
            self.notice_on("tickTime", text);
        }
        let digest = self.config.super_digest.as_ref();
        if digest.is_some_and(|digest| !is_digest(digest.expose())) {
            let key = "DigestAuthenticationProvider.superDigest";
            let text = "this is no digest, so that nobody is the superuser by it; write super: and what this \
                        prints: printf super:PASSWORD | openssl sha1 -binary | openssl base64";
            self.notice_on(key, text);
        }
    }
}

/// Returns true if the text is a name and the digest of its password, as the scheme `digest` has them.
fn is_digest(text: &str) -> bool {
    const SHA1_BYTES: usize = 20;
    let digest = text
        .split_once(':')
        .map(|(_, digest)| STANDARD.decode(digest));
    digest.is_some_and(|digest| digest.is_ok_and(|digest| digest.len() == SHA1_BYTES))
}

pub(super) fn read_bounded(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let read = File::open(path)?
        .take(MAX_FILE_BYTES + 1)
        .read_to_end(&mut bytes)?;
    if read as u64 > MAX_FILE_BYTES {
        let what = format!("it is larger than {MAX_FILE_BYTES} bytes");
        return Err(io::Error::new(ErrorKind::InvalidData, what));
    }
    Ok(bytes)
}

/// Returns the line to sort by; what is not about a line comes last.
fn line_of(origin: &SettingOrigin) -> usize {
    match origin {
        SettingOrigin::File { line, .. } => *line,
        _ => usize::MAX,
    }
}
