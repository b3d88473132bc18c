//! The JVM options that Apache ZooKeeper's scripts would pass to the server, from the environment
//! and from the environment scripts next to `zoo.cfg`.

use std::path::Path;

use quorate_proto::java::options::{AFTER_COMMAND_LINE, BEFORE_COMMAND_LINE};

use super::load::{Audience, JvmOptions};
use super::shell::{UNKNOWN, Variable, Variables};
use super::{Notice, SettingOrigin, Source};

/// The scripts that Debian's init script and `zkEnv.sh` source before startup, in order.
const FILES: [&str; 3] = ["environment", "zookeeper-env.sh", "java.env"];

/// The variables that Kafka's scripts put on the Java command line before [`SERVER_VARIABLES`].
const KAFKA_VARIABLES: [&str; 5] = [
    "KAFKA_HEAP_OPTS",
    "KAFKA_JVM_PERFORMANCE_OPTS",
    "KAFKA_GC_LOG_OPTS",
    "KAFKA_JMX_OPTS",
    "KAFKA_LOG4J_OPTS",
];

/// The variables that Kafka's scripts, Debian's script and `zkServer.sh` provide for the server's
/// settings. Later ones take precedence.
const SERVER_VARIABLES: [&str; 4] = ["KAFKA_OPTS", "JAVA_OPTS", "SERVER_JVMFLAGS", "JVMFLAGS"];

/// The variables that override [`SERVER_VARIABLES`]: Kafka's, then the JVM's.
const LAST_VARIABLES: [&str; 2] = ["EXTRA_ARGS", AFTER_COMMAND_LINE];

/// Variables that `quorate-server` reads only from its own environment.
const PROCESS_VARIABLES: [&str; 3] = ["ZOOPIDFILE", "ZOO_LOG_DIR", "ZOO_LOG_FILE"];

impl Source {
    /// Adds the JVM options that the scripts of Apache ZooKeeper and Kafka would pass to the
    /// server, given this environment and any `zookeeper-env.sh` and `java.env` in `directory`.
    /// They include the variables that every JVM reads, such as `JAVA_TOOL_OPTIONS`.
    ///
    /// The scripts are parsed, not executed. An option that needs shell expansion is reported as a
    /// problem.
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
        let names = [
            &BEFORE_COMMAND_LINE[..],
            &KAFKA_VARIABLES,
            &SERVER_VARIABLES,
            &LAST_VARIABLES,
        ];
        for name in names.concat() {
            let variable = variables.get(name);
            // Unless a script sets it, JAVA_OPTS is meant for other Java applications.
            if name != "JAVA_OPTS" || variable.set_at.is_some() {
                let mut options = JvmOptions::new(origin(name, variable), name, &variable.value);
                options.failure.clone_from(&variables.failure);
                if !SERVER_VARIABLES.contains(&name) {
                    options.audience = Audience::AnyProgram;
                }
                self = self.options(options);
            } else if variable.value.contains("-Dzookeeper.") {
                self.remarks.push(Notice {
                    origin: origin(name, variable),
                    key: String::new(),
                    text: "has no effect; move the options for this server to SERVER_JVMFLAGS"
                        .to_owned(),
                });
            }
        }
        const NO_AUTOCREATE: &str = "ZOO_DATADIR_AUTOCREATE_DISABLE";
        let variable = variables.get(NO_AUTOCREATE);
        if !variable.value.is_empty() && !variable.value.contains(UNKNOWN) {
            let option = "-Dzookeeper.datadir.autocreate=false";
            self = self.options(JvmOptions::new(
                origin(NO_AUTOCREATE, variable),
                NO_AUTOCREATE,
                option,
            ));
        }
        for name in PROCESS_VARIABLES {
            let variable = variables.get(name);
            if variable.set_at.is_some() && !variable.value.contains(UNKNOWN) {
                self.remarks.push(Notice {
                    origin: origin(name, variable),
                    key: name.to_owned(),
                    text: "has no effect here; set it in the environment of quorate-server"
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
