//! Compares the JVM options of a running Apache ZooKeeper server with this server's settings.

use std::path::Path;

use quorate_proto::java::options::{self, AFTER_COMMAND_LINE, BEFORE_COMMAND_LINE};

use crate::cli::processes::{self, ListeningProcess};
use crate::cli::report::{CheckReport, Level, Subject};
use crate::cli::server_files::ServerFiles;
use crate::config::{Config, read_text};
use crate::platform::processes::{arguments, environment, resolve};

const IF_UNREADABLE: &str = "run this command as root, beside that process; or compare its -D \
    options with these settings yourself, since they may require authentication";

/// Reports the options that a migration would lose. `running` is the server's pid, if it is known.
pub(super) fn check(
    files: &ServerFiles,
    config: &Config,
    running: Option<u32>,
    report: &mut CheckReport,
) {
    let mut about = report.about("JVM options");
    let pid = match running.map(Some).or_else(|| Some(listener(config)?.pid)) {
        Some(Some(pid)) if processes::is_apache(pid) => pid,
        Some(None) => {
            let what = "cannot read the options of the process on the client port, which may be Apache ZooKeeper";
            return about.warning(what, IF_UNREADABLE);
        }
        _ => return,
    };
    let options = options_of(pid, &mut about);
    let file = processes::apache_settings(pid);
    if let Some(Err(error)) = file.as_deref().map(read_text) {
        let what = format!("cannot read the configuration file of process {pid}: {error}");
        about.warning(what, IF_UNREADABLE);
    }
    let lost = files.source().lost_options(file, options);
    if lost.is_empty() {
        about.ok(format!(
            "those read from process {pid} match these settings"
        ));
    }
    for option in lost {
        let level = if option.is_unsafe {
            Level::Error
        } else {
            Level::Warning
        };
        let name = option.name;
        let what = option.what;
        let what = format!("Apache ZooKeeper (process {pid}) runs with {name}: {what}");
        about.add(level, what, &option.advice);
    }
}

/// Returns the process that listens on this server's client port.
fn listener(config: &Config) -> Option<ListeningProcess> {
    let own = config.client_address().or(config.secure_client_address())?;
    let mut listeners = processes::listeners(own.port()).into_iter();
    listeners.find(|listener| processes::overlap(listener.address, own))
}

/// Returns the options of a JVM in order of precedence, and warns of any that cannot be read.
fn options_of(pid: u32, about: &mut Subject<'_>) -> Vec<String> {
    let variables = environment(pid).unwrap_or_else(|error| {
        let what = format!("cannot read the environment of process {pid}: {error}");
        about.warning(what, IF_UNREADABLE);
        Vec::new()
    });
    let variable = |name: &str| {
        let mut variables = variables.iter();
        let value = variables.find_map(|it| it.strip_prefix(name)?.strip_prefix('='));
        options::split(name, value.unwrap_or_default())
    };
    let mut words = BEFORE_COMMAND_LINE.map(variable).concat();
    words.extend(
        arguments(pid)
            .iter()
            .map(|word| word.to_string_lossy().into_owned()),
    );
    words.extend(variable(AFTER_COMMAND_LINE));
    let read = |path: &str| {
        let path = resolve(pid, Path::new(path)).unwrap_or_else(|| path.into());
        read_text(&path).map_err(std::io::Error::other)
    };
    let mut expanded = Vec::new();
    for word in words {
        match options::expand(word, read) {
            Ok(options) => expanded.extend(options),
            Err(what) => about.warning(format!("process {pid}: {what}"), IF_UNREADABLE),
        }
    }
    expanded
}
