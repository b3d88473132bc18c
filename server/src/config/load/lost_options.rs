//! Finds the settings of an Apache ZooKeeper server that a configuration lacks. The results
//! contain no values, which may be passwords.

use std::collections::BTreeSet;
use std::path::PathBuf;

use quorate_proto::java::options;

use super::jvm_options::{JvmOptions, may_affect_security};
use super::{Reader, Source};
use crate::config::types::is_secret;
use crate::config::{ProblemKind, Scope, Setting, SettingOrigin, unsupported};

/// Settings whose names suggest security, but whose defaults give a remote client no access.
const SAFE_BY_DEFAULT: [&str; 8] = [
    "4lw.commands.whitelist",
    "admin.commandURL",
    "admin.enableServer",
    "admin.idleTimeout",
    "admin.rateLimiterIntervalInMS",
    "admin.serverAddress",
    "admin.serverPort",
    "enableEagerACLCheck",
];

/// An option that would not take effect.
pub(crate) struct LostOption {
    pub(crate) name: String,
    pub(crate) what: String,
    pub(crate) advice: String,
    /// Whether the loss affects authentication, encryption or access.
    pub(crate) is_unsafe: bool,
}

impl Source {
    /// Compares these settings with the `options` of a server whose configuration is `file`, or
    /// else the same file as here.
    pub(crate) fn lost_options(
        self,
        file: Option<PathBuf>,
        options: Vec<String>,
    ) -> Vec<LostOption> {
        let properties = options.iter().filter_map(|it| options::property(it));
        let names: BTreeSet<String> = properties.map(|(name, _)| name.to_owned()).collect();
        let options = JvmOptions::from_words(SettingOrigin::Code, options);
        let has_file = file.is_some();
        let file = file.or_else(|| self.file.clone());
        let theirs = file.map_or_else(Source::defaults, Source::file);
        let theirs = theirs.options(options.clone()).collect();
        let ours = self.clone().collect();
        let mut lost: Vec<_> = names
            .iter()
            .filter_map(|name| compare(&format!("-D{name}"), &theirs, &ours))
            .collect();
        let is_option = |key| names.contains(key) || names.contains(&format!("zookeeper.{key}"));
        // Other keys of two files may differ on purpose.
        let may_protect = |key: &&String| is_sensitive(key) || key.ends_with("PortAddress");
        let keys = theirs
            .values
            .keys()
            .filter(|key| has_file && !is_option(*key));
        let keys: BTreeSet<_> = keys.filter(may_protect).collect();
        lost.extend(keys.iter().filter_map(|key| compare(key, &theirs, &ours)));
        let known = ours.finish().problems;
        for problem in self.options(options).read().problems {
            let is_known = known.iter().any(|it| it.key == problem.key);
            if problem.kind == ProblemKind::Unsupported && !is_known {
                lost.push(LostOption {
                    name: problem.key,
                    what: problem.what,
                    advice: problem.advice,
                    is_unsafe: true,
                });
            }
        }
        lost
    }
}

fn is_sensitive(key: &str) -> bool {
    may_affect_security(&format!("-D{key}")) || key == "client.portUnification"
}

/// Describes how a setting differs, if it does. `written` is a `-D` option or a key of a file.
fn compare(written: &str, theirs: &Reader, ours: &Reader) -> Option<LostOption> {
    let property = written.strip_prefix("-D");
    let name = property.unwrap_or(written);
    let key = name.trim_prefix("zookeeper.");
    let value = theirs.values.get(key)?;
    let own = ours.values.get(key);
    let mut settings = Setting::all().iter();
    let setting =
        settings.find(|it| it.key == key && (property.is_none() || it.scope != Scope::File));
    let is_custom_provider =
        key.starts_with("authProvider.") && unsupported::built_in_scheme(value).is_none();
    let differs = match setting {
        _ if own == Some(value) => false,
        Some(_) if is_secret(key) => !value.is_empty(),
        Some(setting) => {
            setting.text_in(&theirs.config) != setting.text_in(&ours.config)
                || theirs.problems.iter().any(|problem| problem.key == name)
        }
        None => {
            is_custom_provider
                || key.starts_with("superUser.") && !ours.config.is_sasl_super_user(value)
        }
    };
    // The operator may have copied a file, or moved a password into one.
    let is_set = |key: &str| ours.values.get(key).is_some_and(|it| !it.is_empty());
    let is_replaced =
        is_set(key) && setting.is_some_and(|it| it.unit == "path") || is_set(&format!("{key}Path"));
    let what = match own {
        _ if is_custom_provider => "Java classes cannot be loaded",
        None if !is_replaced => "the setting would be lost",
        _ => "this server would use another value",
    };
    let advice = if is_custom_provider {
        format!("if no client needs its scheme, copy {key} to zoo.cfg, where it is ignored")
    } else {
        format!("set {key} to the same value in zoo.cfg")
    };
    let is_safe =
        is_replaced || SAFE_BY_DEFAULT.contains(&key) || key == "skipACL" && own.is_none();
    differs.then(|| LostOption {
        name: written.to_owned(),
        what: what.to_owned(),
        advice,
        is_unsafe: is_sensitive(key) && !is_safe,
    })
}
