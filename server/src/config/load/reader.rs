//! The state of a configuration while it is being read.

use std::collections::HashMap;
use std::path::Path;

use quorate_proto::Zxid;

use crate::config::{Config, Members, Notice, Problem, ProblemKind, SettingOrigin};

/// The key that names the JAAS file.
pub(super) const JAAS_KEY: &str = "java.security.auth.login.config";

pub(super) struct Reader {
    pub(super) config: Config,
    pub(super) members: Members,
    /// The membership version, from the key `version` or the dynamic file's name.
    pub(super) version: Zxid,
    /// Where each key was set.
    pub(super) origins: HashMap<String, SettingOrigin>,
    /// The text of each setting, by its key without the prefix `zookeeper.`.
    pub(super) values: HashMap<String, String>,
    /// Keys that were set as JVM options, which is the only place Apache ZooKeeper reads them.
    pub(super) jvm_options: HashMap<String, SettingOrigin>,
    /// All Java system properties, which a JAAS file may refer to, with their origins.
    pub(super) properties: HashMap<String, (String, SettingOrigin)>,
    /// The names of the JVM options that are no settings.
    pub(super) ignored_options: Vec<(SettingOrigin, Vec<String>)>,
    /// The `authProvider.*` key that enables SASL, and its origin.
    pub(super) sasl_provider: Option<(String, SettingOrigin)>,
    /// The origin of problems that have no line.
    pub(super) whole: SettingOrigin,
    pub(super) problems: Vec<Problem>,
    pub(super) notices: Vec<Notice>,
}

impl Reader {
    pub(super) fn new(file: Option<&Path>) -> Reader {
        let mut config = Config::blank();
        config.file = file.map(Path::to_owned);
        Reader {
            config,
            members: Members::default(),
            version: Zxid(0),
            origins: HashMap::new(),
            values: HashMap::new(),
            jvm_options: HashMap::new(),
            properties: HashMap::new(),
            ignored_options: Vec::new(),
            sasl_provider: None,
            whole: file.map_or(SettingOrigin::Code, SettingOrigin::whole),
            problems: Vec::new(),
            notices: Vec::new(),
        }
    }

    pub(super) fn problem(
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

    pub(super) fn notice(&mut self, origin: &SettingOrigin, key: &str, text: impl Into<String>) {
        self.notices.push(Notice {
            origin: origin.clone(),
            key: key.to_owned(),
            text: text.into(),
        });
    }

    /// Adds a problem at the origin of `key`. An empty key refers to the whole configuration.
    pub(super) fn problem_with(
        &mut self,
        key: &str,
        kind: ProblemKind,
        what: String,
        advice: &str,
    ) {
        self.problem(&self.origin(key), key, kind, what, advice);
    }

    /// Adds a warning at the origin of `key`.
    pub(super) fn notice_on(&mut self, key: &str, text: impl Into<String>) {
        self.notice(&self.origin(key), key, text);
    }

    /// Returns where `key` was set, or else the file as a whole.
    pub(super) fn origin(&self, key: &str) -> SettingOrigin {
        self.origins.get(key).unwrap_or(&self.whole).clone()
    }
}
