//! Reads a [`Config`] from `zoo.cfg`, the environment and flags.

mod apache;

use std::{
    collections::HashMap,
    fs::File,
    io::{self, ErrorKind, Read},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_proto::Zxid;

use super::{
    Config, ConfigError, Ensemble, HostPort, Members, Notice, Problem, ProblemKind, Scope, Secret,
    ServerLogins, Setting, SettingOrigin, jaas::JaasFile, shell::UNKNOWN, unhonoured, values,
};
use crate::membership::ServerId;
use crate::properties::{self, Property, hexadecimal, integer};

/// What a notice says of a key that looks like another.
const MISSPELT: &str = "unknown, and has no effect; did you mean ";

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
            reader.read_entries(path, entries);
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

    fn read_options(&mut self, origin: &SettingOrigin, content: &str) {
        let mut for_a_jvm = Vec::new();
        for option in content.split_whitespace() {
            if option.contains(UNKNOWN) {
                self.refuse_unknown(origin, option);
                continue;
            }
            let property = option
                .strip_prefix("-D")
                .map(|rest| rest.split_once('=').unwrap_or((rest, "")));
            match property {
                Some((name, value)) if is_ours(name) => {
                    self.read_jvm_property(name, value, origin);
                }
                _ => for_a_jvm.push(option),
            }
        }
        if !for_a_jvm.is_empty() {
            let text = format!("options for a JVM have no effect: {}", for_a_jvm.join(" "));
            self.notice(origin, "", text);
        }
    }

    /// Refuses an option that only a shell can tell, unless it can matter to nobody but a JVM.
    fn refuse_unknown(&mut self, origin: &SettingOrigin, option: &str) {
        let name = option
            .strip_prefix("-D")
            .map(|rest| rest.split('=').next().unwrap_or(rest));
        let is_harmless = match name {
            Some(name) => !name.contains(UNKNOWN) && !is_ours(name),
            None => option.starts_with('-'),
        };
        if !is_harmless {
            let shown = option.replace(UNKNOWN, "…");
            let what = format!("only a shell can tell what the option {shown} is, and none is run");
            let advice = "write its setting into zoo.cfg, or a plain value here";
            self.problem(origin, "", ProblemKind::BadValue, what, advice);
        }
    }

    /// Reads a `-Dname=value` option. A key of [`Scope::File`] does not work as a property.
    fn read_jvm_property(&mut self, name: &str, value: &str, origin: &SettingOrigin) {
        let key = name.strip_prefix("zookeeper.").unwrap_or(name);
        let in_file_only = |setting: &Setting| setting.scope == Scope::File && setting.key == key;
        if Setting::all().iter().any(in_file_only) || Members::owns(key) {
            let text = format!("has no effect as a JVM property; write {key}={value} in zoo.cfg");
            self.notice(origin, name, text);
        } else {
            if is_jvm_key(name) {
                self.jvm_options.insert(name.to_owned(), origin.clone());
            }
            self.read_setting(name, value, origin);
        }
    }

    /// Reads the entries of a file, and reports a problem if it cannot be read.
    fn read_properties(&mut self, path: &Path) -> Option<Vec<Property>> {
        let mut origin = SettingOrigin::whole(path);
        let (why, advice) = match read_bounded(path) {
            Ok(bytes) if bytes.contains(&0) => (
                "it is text in UTF-16, or none".to_owned(),
                "save it as UTF-8",
            ),
            Ok(bytes) => match properties::parse(&properties::decode(bytes.clone())) {
                Ok(entries) => {
                    self.compare_with_java(path, &bytes, &entries);
                    return Some(entries);
                }
                Err(bad) => {
                    origin = SettingOrigin::line(path, bad.line);
                    (bad.what, "")
                }
            },
            Err(error) => (error.to_string(), advice_on_file(error.kind())),
        };
        let what = format!("error processing {}: {why}", path.display());
        self.problem(&origin, "", ProblemKind::Unreadable, what, advice);
        None
    }

    fn read_entries(&mut self, path: &Path, entries: Vec<Property>) {
        let dynamic = entries.iter().any(|entry| entry.key == "dynamicConfigFile");
        let mut last: HashMap<String, usize> = HashMap::new();
        for entry in &entries {
            last.insert(entry.key.clone(), entry.line);
        }
        for entry in entries {
            let origin = SettingOrigin::line(path, entry.line);
            let winner = last.get(&entry.key).copied().unwrap_or(entry.line);
            if winner != entry.line {
                let text = format!("has no effect: line {winner} sets it again");
                self.notice(&origin, &entry.key, text);
            } else if dynamic && Members::owns(&entry.key) {
                let what = "must be in a separate dynamic config file";
                let advice = "move it to the file that dynamicConfigFile names";
                self.problem(&origin, &entry.key, ProblemKind::Members, what, advice);
            } else if !self.is_overridden(&entry.key, &origin) {
                if entry.lost_backslashes {
                    let text = "a single backslash vanishes from a value; write / or \\\\";
                    self.notice(&origin, &entry.key, text);
                }
                self.remark_on_prefix(&entry.key, &origin);
                self.read_setting(&entry.key, &entry.value, &origin);
            }
        }
    }

    /// Reads one setting, whose key may have the prefix `zookeeper.`.
    fn read_setting(&mut self, key: &str, value: &str, origin: &SettingOrigin) {
        let bare = key.strip_prefix("zookeeper.").unwrap_or(key);
        let known = Setting::all()
            .iter()
            .find(|s| s.key == key || (s.scope != Scope::File && s.key == bare));
        if let Some(setting) = known {
            let decoded = values::decoded(setting.key, value);
            let value = decoded.as_deref().unwrap_or(value);
            match (setting.set)(&mut self.config, value) {
                Ok(()) => self.remark_on(setting, value, origin),
                // Apache's server takes the default for a property that a template has left empty.
                Err(_) if value.is_empty() && is_optional(setting) => {
                    self.notice(origin, key, "empty, which counts as not set");
                    return;
                }
                Err(what) => {
                    let advice = advice_on_comment(key, value);
                    let advice = advice.unwrap_or_else(|| advice_on_value(setting));
                    self.problem(origin, key, ProblemKind::BadValue, what, &advice);
                }
            }
            self.origins.insert(setting.key.to_owned(), origin.clone());
        } else if Members::owns(key) {
            self.read_member(key, value, origin);
        } else if bare.starts_with("superUser.") {
            self.config.more_sasl_super_users.push(value.to_owned());
        } else if key == "version" {
            match hexadecimal(value) {
                Ok(version) => self.version = version,
                Err(what) => self.problem(origin, key, ProblemKind::BadValue, what, ""),
            }
        } else {
            self.read_unhonoured(key, bare, value, origin);
        }
    }

    /// Adds a remark if a value does not mean what it seems to.
    fn remark_on(&mut self, setting: &Setting, value: &str, origin: &SettingOrigin) {
        let boolean = matches!(setting.unit, "true/false" | "yes/no");
        let shown = setting.text_in(&self.config);
        if boolean && !shown.eq_ignore_ascii_case(value) {
            let text = format!("{value:?} counts as {shown}; write {}", setting.unit);
            self.notice(origin, setting.key, text);
        }
        if setting.unit == "host" && value.is_empty() {
            let text = "empty, which stands for this machine alone";
            self.notice(origin, setting.key, text);
        }
        if properties::before_comment(value).is_some() {
            let text = "what follows # is part of its value: a comment needs a line of its own";
            self.notice(origin, setting.key, text);
        }
    }

    fn read_member(&mut self, key: &str, value: &str, origin: &SettingOrigin) {
        if let Err(what) = self.members.add(key, value) {
            let advice = advice_on_comment(key, value).unwrap_or_default();
            self.problem(origin, key, ProblemKind::Members, what, &advice);
        }
        self.origins.insert(key.to_owned(), origin.clone());
    }

    fn read_unhonoured(&mut self, key: &str, bare: &str, value: &str, origin: &SettingOrigin) {
        if let Some(refused) = unhonoured::refused(bare) {
            if (refused.asks)(value) {
                self.problem(origin, key, refused.kind, refused.what, refused.advice);
            }
        } else if !self.takes_provider(bare, value, origin) {
            // A misspelled key may match a pattern of keys without effect, too.
            let text = match (similar_key(bare), unhonoured::no_effect(bare)) {
                (Some(working), _) => format!("{MISSPELT}{working}?"),
                (None, Some(why)) => format!("known, and has no effect: {why}"),
                (None, None) => "unknown, and has no effect".to_owned(),
            };
            self.notice(origin, key, text);
        }
    }

    /// Points to the line in which a setting that is missing was misspelt.
    fn look_for_misspelling(&self, problem: &mut Problem) {
        for notice in &self.notices {
            let meant = notice.text.strip_prefix(MISSPELT);
            let meant = meant.and_then(|meant| meant.strip_suffix('?'));
            if let Some(meant) = meant
                && problem.what.ends_with(&format!("{meant} is not set"))
            {
                problem.origin = notice.origin.clone();
                problem.advice = format!("{} there is unknown; write {meant}", notice.key);
                return;
            }
        }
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

    /// Reads who authenticates by SASL, clients and servers.
    fn read_users(&mut self) {
        if let Some(path) = self.config.jaas_file.clone() {
            match self.read_jaas(&path) {
                Err(error) if !self.asks_for_sasl() => {
                    let text = format!(
                        "no client can authenticate by SASL: {}: {error}",
                        path.display()
                    );
                    self.notice_on(JAAS_KEY, text);
                }
                read => self.report_users(JAAS_KEY, &path, read),
            }
        }
        if let Some(path) = self.config.sasl_users_file.clone() {
            let read = read_secret(&path);
            let read = read.and_then(|text| self.config.sasl_users.add_lines(&text));
            self.report_users("sasl.users.path", &path, read);
        }
        if let Some(user) = self.config.quorum_user.clone()
            && let Some(path) = self.config.quorum_password_file.clone()
        {
            let read = read_secret(&path).map(|text| {
                let password = text.strip_suffix('\n').unwrap_or(&text);
                self.config.server_logins = ServerLogins::shared(&user, password);
            });
            self.report_users("quorum.auth.passwordPath", &path, read);
        }
        if let Some(password) = &self.config.sasl_super_password {
            self.config.sasl_users.add("super", password.expose());
        }
    }

    fn report_users(&mut self, key: &str, path: &Path, read: Result<(), String>) {
        if let Err(error) = read {
            let what = format!("the users in {} cannot be read: {error}", path.display());
            self.problem_with(key, ProblemKind::BadValue, what, "");
        }
    }

    /// Reads the sections of a JAAS file that the settings ask for. The one with the users may be missing unless
    /// `sasl.serverconfig` names it: such a file is often made for clients, or for servers among each other.
    fn read_jaas(&mut self, path: &Path) -> Result<(), String> {
        let file = JaasFile::parse(&read_text(path)?)?;
        let config = &mut self.config;
        if file.has(&config.jaas_section) || self.origins.contains_key("sasl.serverconfig") {
            for (user, password) in file.users(&config.jaas_section)? {
                config.sasl_users.add(user, password);
            }
        } else if !config.quorum_sasl {
            let text = format!(
                "{} has no section {}, so that no client can authenticate by SASL",
                path.display(),
                config.jaas_section
            );
            self.notice_on(JAAS_KEY, text);
        }
        let config = &mut self.config;
        // Other keys may name them.
        if config.quorum_sasl && config.quorum_user.is_none() {
            for (user, password) in file.users(&config.quorum_jaas_section)? {
                config.server_logins.accepted.add(user, password);
            }
            if config.quorum_learner_requires_sasl {
                let (user, password) = file.login(&config.quorum_learner_jaas_section)?;
                config.server_logins.own = Some((user.to_owned(), Secret::new(password)));
            }
        }
        Ok(())
    }

    /// Reads the members from the file that `dynamicConfigFile` names.
    fn read_dynamic_file(&mut self) {
        let Some(path) = self.config.dynamic_config_file.clone() else {
            return;
        };
        let Some(entries) = self.read_properties(&path) else {
            return;
        };
        for entry in entries {
            let origin = SettingOrigin::line(&path, entry.line);
            if Members::owns(&entry.key) {
                self.read_member(&entry.key, &entry.value, &origin);
                continue;
            }
            let (what, advice) = match entry.key.as_str() {
                "version" => (
                    "dynamic file shouldn't have version inside".to_owned(),
                    "the version is the end of the file's name",
                ),
                key => (
                    format!("unrecognised parameter {key}"),
                    "it belongs in zoo.cfg",
                ),
            };
            self.problem(&origin, &entry.key, ProblemKind::Members, what, advice);
        }
        let suffix = path.extension().and_then(|extension| extension.to_str());
        self.version = suffix
            .and_then(|hex| hexadecimal(hex).ok())
            .unwrap_or_default();
    }

    /// Decides whether this server stands alone, and finds its own entry among the members.
    fn form_ensemble(&mut self) {
        let standalone_enabled = self.config.standalone_enabled;
        let multi = self.config.multi_address_enabled;
        if !self.lacks_members()
            && let Err((key, what)) = self.members.check(standalone_enabled, multi)
        {
            self.problem_with(&key, ProblemKind::Members, what, "");
        }
        let my_id = self.read_my_id();
        if let Some(id) = my_id {
            self.take_client_addresses(id);
        }
        let voters = self.members.voters().count();
        if voters < 2 && standalone_enabled {
            if voters == 1 && !self.lacks_members() {
                let text = "only one server is configured, so that it stands alone and its server.N line has no effect";
                self.notice_on("", text);
            }
            return;
        }
        self.remark_on_votes(voters);
        match my_id {
            Some(id) => self.check_membership(id),
            None => self.missing_my_id(),
        }
        let my_id = my_id.unwrap_or(ServerId(-1));
        self.remark_on_hosts(my_id);
        let members = std::mem::take(&mut self.members);
        self.config.ensemble = Some(Ensemble {
            my_id,
            version: self.version,
            members,
        });
    }

    /// Returns true if lines about members are wrong: what is odd about the others may come from that.
    fn lacks_members(&self) -> bool {
        let mut problems = self.problems.iter();
        problems
            .any(|problem| matches!(problem.kind, ProblemKind::Members | ProblemKind::Unreadable))
    }

    fn remark_on_votes(&mut self, voters: usize) {
        if self.lacks_members() {
            return;
        }
        if voters == 2 {
            let text = "with 2 voters no server may fail; 3 survive the loss of one";
            self.notice_on("", text);
        } else if voters > 2 && voters.is_multiple_of(2) {
            let text = format!(
                "{voters} voters survive no more failures than {}; an odd number is better",
                voters - 1
            );
            self.notice_on("", text);
        }
    }

    /// Adds remarks about servers that have no address at which others find them.
    fn remark_on_hosts(&mut self, my_id: ServerId) {
        let hidden: Vec<ServerId> = self.members.hidden().collect();
        for id in hidden {
            let key = format!("server.{id}");
            let text = if id != my_id {
                "its address is a wildcard, by which this server looks for it on its own machine; write the host \
                 name of that server"
            } else if self.config.reconfig_enabled {
                "its address is a wildcard, at which the others cannot find it, so that the members cannot be \
                 changed; write the host name of this server"
            } else {
                // Nobody else goes by this line.
                continue;
            };
            self.notice_on(&key, text);
        }
    }

    /// Reads the number in `myid`, if there is one.
    fn read_my_id(&mut self) -> Option<ServerId> {
        let path = self.config.data_dir.join("myid");
        if self.config.data_dir.as_os_str().is_empty() || !path.is_file() {
            return None;
        }
        let origin = SettingOrigin::whole(&path);
        let (what, advice) = match read_bounded(&path).map(properties::decode) {
            Ok(text) => {
                let first = text.lines().next().unwrap_or_default().trim();
                if let Ok(id) = integer(first) {
                    return Some(ServerId(id));
                }
                let advice = "its first line is the N of this server's server.N line";
                (format!("serverid {first:?} is not a number"), advice)
            }
            Err(error) => {
                let what = format!("cannot read {}: {error}", path.display());
                (what, "let this user read it")
            }
        };
        self.problem(&origin, "", ProblemKind::MyId, what, advice);
        None
    }

    fn missing_my_id(&mut self) {
        let path = self.config.data_dir.join("myid");
        let mut problems = self.problems.iter();
        let told = problems.any(|problem| problem.kind == ProblemKind::MyId);
        if told || self.config.data_dir.as_os_str().is_empty() {
            return;
        }
        let what = format!("myid file is missing: {}", path.display());
        let advice = "mount the disk that holds it. If the server is new, write the N of its server.N line \
                      into it";
        self.problem_with("", ProblemKind::MyId, what, advice);
    }

    /// Says that server `id` is no member, and what to do. Only a reconfiguration counts as a transaction, and writes
    /// a list that lacks the server it is written by.
    fn not_a_member(&mut self, id: ServerId) {
        let mut what = format!("My id {id} not in the peer list");
        let mut advice = "the number in myid must be the N of a server.N line".to_owned();
        if let Some(list) = &self.config.dynamic_config_file
            && self.version.counter() != 0
        {
            what += &format!(
                ": the reconfiguration of version {:x} has removed this server from the ensemble",
                self.version
            );
            advice = format!(
                "to let it in again, add its server.{id} line to {}, start it, and give that line to `reconfig -add` in \
                 quorate-cli. If it was never removed, {advice}",
                list.display()
            );
        }
        self.problem_with("", ProblemKind::NotAMember, what, &advice);
    }

    /// Checks that server `id` is a member, and adds remarks about what is odd.
    fn check_membership(&mut self, id: ServerId) {
        match self.members.servers.get(&id).map(|server| server.role) {
            None if self.lacks_members() => {}
            None => self.not_a_member(id),
            Some(role) => {
                if role != self.config.peer_type && self.origins.contains_key("peerType") {
                    let text = format!("has no effect: the line server.{id} says {role}");
                    self.notice_on("peerType", text);
                }
                self.config.peer_type = role;
            }
        }
        let is_extended = self.config.extended_types_enabled;
        let largest = if is_extended { 254 } else { 255 };
        if !(1..=largest).contains(&id.0) {
            let what = format!("server id {id} is not between 1 and {largest}");
            if is_extended && id.0 > largest {
                let advice = "extendedTypesEnabled=true needs a smaller number in myid";
                self.problem_with("", ProblemKind::MyId, what, advice);
            } else {
                let text = format!("{what}; its lowest byte may not make session ids unique");
                self.notice_on("", text);
            }
        }
    }

    /// Takes the addresses for clients in this server's own line, which must agree with `clientPort` and
    /// `secureClientPort`.
    fn take_client_addresses(&mut self, id: ServerId) {
        let Some(own) = self.members.servers.get(&id).cloned() else {
            return;
        };
        let line = format!("server.{id}");
        if let Some(client) = &own.client {
            self.take_client_address(&line, client, "clientPort");
        }
        let Some(client) = &own.secure_client else {
            return;
        };
        if self.config.client_tls.suffices() {
            return self.take_client_address(&line, client, "secureClientPort");
        }
        // The line may have come from the others, who do not know what is configured here.
        let text = "no port for clients with TLS is opened: ssl.keyStore.location and ssl.trustStore.location \
                    have to name this server's certificate and those that it trusts";
        self.notice_on(&line, text);
    }

    /// Takes an address for clients in this server's own line, which must agree with what `key` and its
    /// `Address` say.
    fn take_client_address(&mut self, line: &str, client: &HostPort, key: &str) {
        let wanted = match (values::HOST.parse)(&client.host) {
            Ok(wanted) => wanted,
            Err(what) => return self.problem_with(line, ProblemKind::Members, what, ""),
        };
        let config = &mut self.config;
        let (port, address) = match key {
            "clientPort" => (&mut config.client_port, &mut config.client_port_address),
            _ => (
                &mut config.secure_client_port,
                &mut config.secure_client_port_address,
            ),
        };
        let same_host = address.is_none_or(|fixed| fixed.is_unspecified() || Some(fixed) == wanted);
        let same_port = port.is_none_or(|port| port == client.port);
        let host = address.map_or_else(|| "*".to_owned(), |address| address.to_string());
        let number = port.unwrap_or_default();
        *port = Some(client.port);
        // Without a host in the line Apache's server takes the IPv4 wildcard, by which Java means all
        // addresses of both kinds.
        *address = wanted.filter(|_| client.host != "0.0.0.0");
        if !same_host || !same_port {
            let what = format!(
                "the client address of this server is {client} here and {host}:{number} by {key}"
            );
            let advice = format!("remove {key} and {key}Address, or make them agree");
            self.problem_with(line, ProblemKind::Conflict, what, &advice);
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

/// Returns advice about a file of settings that cannot be read.
fn advice_on_file(error: ErrorKind) -> &'static str {
    match error {
        ErrorKind::NotFound => {
            "name the file that holds the settings, or create it; `quorate-server start --data-dir DIR \
             --client-port 2181` needs none, and `quorate-server cluster start` writes some"
        }
        ErrorKind::PermissionDenied => "let this user read it",
        _ => "name a file of settings",
    }
}

/// Returns advice about a value that is followed by a comment.
fn advice_on_comment(key: &str, value: &str) -> Option<String> {
    let value = properties::before_comment(value)?;
    Some(format!(
        "a comment needs a line of its own: write {key}={value}"
    ))
}

/// Returns what to write for a setting instead of a value that cannot be used.
fn advice_on_value(setting: &Setting) -> String {
    let unit = match setting.unit {
        "true/false" => return "write true or false".to_owned(),
        unit @ ("ms" | "hours" | "bytes" | "KiB") => format!(", in {unit}"),
        _ => String::new(),
    };
    match setting.default_text().as_str() {
        // Such a default says that something is off, or has to be set.
        "" | "0" => String::new(),
        default => format!("write it as in {}={default}{unit}", setting.key),
    }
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

fn read_text(path: &Path) -> Result<String, String> {
    let bytes = read_bounded(path).map_err(|error| error.to_string())?;
    String::from_utf8(bytes).map_err(|_| "it is not text in UTF-8".to_owned())
}

/// Reads a file with passwords, which nobody but its owner may read or change.
fn read_secret(path: &Path) -> Result<String, String> {
    let metadata = std::fs::metadata(path).map_err(|error| error.to_string())?;
    match metadata.permissions().mode() & 0o077 {
        0 => read_text(path),
        _ => Err("others than its owner may read it; run chmod 600 on it".to_owned()),
    }
}

/// Returns true if a property of Java is meant for the server.
fn is_ours(property: &str) -> bool {
    property.starts_with("zookeeper.") || is_jvm_key(property)
}

fn is_jvm_key(property: &str) -> bool {
    let mut settings = Setting::all().iter();
    settings.any(|setting| setting.scope == Scope::Jvm && setting.key == property)
}

/// Returns true if an empty value is as good as none. One of a switch may be a protection that was to be turned on.
fn is_optional(setting: &Setting) -> bool {
    setting.scope != Scope::File && setting.unit != "true/false"
}

/// Returns the line to sort by; what is not about a line comes last.
fn line_of(origin: &SettingOrigin) -> usize {
    match origin {
        SettingOrigin::File { line, .. } => *line,
        _ => usize::MAX,
    }
}

/// Returns the known key that `key` is probably a misspelling of. Long ones may lack a part.
pub fn similar_key(key: &str) -> Option<&'static str> {
    const LONGEST_KEY: usize = 64;
    if key.len() > LONGEST_KEY {
        return None;
    }
    let distance = |setting: &&Setting| {
        strsim::levenshtein(&key.to_ascii_lowercase(), &setting.key.to_ascii_lowercase())
    };
    let nearest = Setting::all().iter().min_by_key(distance)?;
    let most = match unhonoured::no_effect(key) {
        Some(_) => 2,
        None => (key.len() / 7).max(2),
    };
    (distance(&nearest) <= most).then_some(nearest.key)
}
