//! The options that Apache's scripts give to the server, from the environment and from the files of variables beside
//! `zoo.cfg`.

use std::path::Path;

use super::shell::{UNKNOWN, Variable, Variables};
use super::{Notice, SettingOrigin, Source};

/// The files that are read before a start, in this order: by Debian's script, and by `zkEnv.sh`.
const FILES: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];

/// The variables that end up on Java's command line, the last of which wins: those of Kafka's scripts, of Debian's, and
/// of `zkServer.sh`.
const OPTIONS: [&str; 4] = ["KAFKA_OPTS", "JAVA_OPTS", "SERVER_JVMFLAGS", "JVMFLAGS"];

/// Variables about the process, which the program takes from its own environment.
const OF_THE_PROCESS: [&str; 3] = ["ZOOPIDFILE", "ZOO_LOG_DIR", "ZOO_LOG_FILE"];

impl Source {
    /// Adds the options that the scripts of Apache ZooKeeper and Kafka would give to the server in this
    /// environment, with `zookeeper-env.sh` and `java.env` in the directory of settings, if there is one.
    ///
    /// The files are not run. An option in them whose value only a shell can tell is a problem.
    pub fn start_options(
        mut self,
        directory: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Source {
        let mut variables = Variables::new(environment);
        if let Some(directory) = directory {
            variables.set("ZOOCFGDIR", &directory.display().to_string());
            for file in FILES {
                variables.source(&directory.join(file));
            }
        }
        for name in OPTIONS {
            let variable = variables.get(name);
            // Outside of Debian's file it is for all programs in Java, if not for others.
            if name != "JAVA_OPTS" || variable.set_at.is_some() {
                self = self.options(origin(name, variable), &variable.value);
            }
        }
        const NO_AUTOCREATE: &str = "ZOO_DATADIR_AUTOCREATE_DISABLE";
        let variable = variables.get(NO_AUTOCREATE);
        if !variable.value.is_empty() && !variable.value.contains(UNKNOWN) {
            let option = "-Dzookeeper.datadir.autocreate=false";
            self = self.options(origin(NO_AUTOCREATE, variable), option);
        }
        for name in OF_THE_PROCESS {
            let variable = variables.get(name);
            if variable.set_at.is_some() && !variable.value.contains(UNKNOWN) {
                self.remarks.push(Notice {
                    origin: origin(name, variable),
                    key: name.to_owned(),
                    text: "has no effect here; set it in the environment of this program"
                        .to_owned(),
                });
            }
        }
        self
    }
}

fn origin(name: &str, variable: &Variable) -> SettingOrigin {
    let in_file = variable.set_at.clone();
    in_file.unwrap_or_else(|| SettingOrigin::Environment(name.to_owned()))
}
