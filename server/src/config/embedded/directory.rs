//! The files that say which member an embedded data directory belongs to.

use std::path::{self, Path, PathBuf};
use std::sync::Arc;

use quorate_proto::java::properties;

use crate::config::types::EMBEDDED_FILE;
use crate::config::{Config, ConfigError, DynamicFiles, Embedding, ProblemKind, Source};
use crate::error::ServerError;
use crate::membership::{Members, Membership, ServerId};
use crate::storage::disk::{Disk, LatchedDisk};
use crate::storage::{INITIALIZE, StorageError, VERSION_DIR};

const ID_FILE: &str = "myid";
const MAX_FILE_BYTES: usize = 1 << 20;

const SETTINGS: &str = "\
# The application rewrites this file when it starts. Settings that it changes in code are missing.
tickTime=2000
initLimit=10
syncLimit=5
autopurge.purgeInterval=1
unanimousBootstrap=true
standaloneEnabled=false
4lw.commands.whitelist=mntr,conf,cons,load
admin.enableServer=false
";
/// The setting that only a replica's file has.
const RECONFIG: &str = "reconfigEnabled=true\n";

/// The data directory of an embedded member. All methods block.
#[derive(Debug, Clone)]
pub struct Directory {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Directory {
    /// Refers to a directory, which need not exist. Fails if the path is empty or not UTF-8.
    pub fn new(disk: Arc<dyn Disk>, path: &Path) -> Result<Self, ConfigError> {
        match path::absolute(path) {
            Ok(path) if path.to_str().is_some() => Ok(Directory { disk, path }),
            _ => Err(ConfigError::in_code(
                ProblemKind::BadValue,
                format!("{path:?} is not a valid data directory"),
                "use a path in UTF-8",
            )),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn settings_file(&self) -> PathBuf {
        self.path.join(EMBEDDED_FILE)
    }

    /// Returns the content of `myid`.
    pub(crate) fn owner(&self) -> Result<Option<String>, StorageError> {
        Ok(self.read(ID_FILE)?.map(|text| text.trim().to_owned()))
    }

    /// Returns the `server` lines of the last start, and what has written them.
    pub(crate) fn lines(&self) -> Result<Option<(Members, Embedding)>, StorageError> {
        let Some(text) = self.read(EMBEDDED_FILE)? else {
            return Ok(None);
        };
        let lines = Vec::from_iter(text.lines().filter(|line| line.starts_with("server.")));
        if lines.is_empty() {
            return Ok(None);
        }
        let (members, _) = Members::read(&lines.join("\n")).map_err(|reason| {
            let path = self.settings_file();
            StorageError::Content { path, reason }
        })?;
        let embedding = if text.contains(RECONFIG) {
            Embedding::Replica
        } else {
            Embedding::Fixed
        };
        Ok(Some((members, embedding)))
    }

    /// Returns the last committed membership that the member has stored.
    pub(crate) fn membership(&self, id: ServerId) -> Result<Option<Membership>, StorageError> {
        self.dynamic_files(id).last_stored()
    }

    pub(crate) fn dynamic_files(&self, id: ServerId) -> DynamicFiles {
        DynamicFiles::within(Arc::clone(&self.disk), id, &self.path)
    }

    /// Returns whether there are snapshots or logs.
    pub(crate) fn has_data(&self) -> Result<bool, StorageError> {
        let files = self.files().list(&self.path.join(VERSION_DIR))?;
        Ok(files
            .iter()
            .any(|it| it.name.starts_with("snapshot.") || it.name.starts_with("log.")))
    }

    /// Removes the stored memberships, and the permission to create a database.
    pub(crate) fn clear_membership(&self) -> Result<(), StorageError> {
        let files = self.files();
        files.create_dir(&self.path)?;
        for file in files.list(&self.path)? {
            if file.name.starts_with("members.dynamic.") || file.name == INITIALIZE {
                files.remove(&self.path.join(file.name))?;
            }
        }
        files.sync_dir(&self.path)
    }

    /// Lets the next start create an empty database.
    pub(crate) fn allow_new_database(&self) -> Result<(), StorageError> {
        self.write(INITIALIZE, "")
    }

    /// Writes the id, and then the settings.
    pub(crate) fn store(
        &self,
        id: ServerId,
        members: &Members,
        embedding: Embedding,
    ) -> Result<(), StorageError> {
        self.files().create_dir(&self.path)?;
        self.write(ID_FILE, &format!("{id}\n"))?;
        let mut text = SETTINGS.to_owned();
        if embedding == Embedding::Replica {
            text += RECONFIG;
        }
        text += &format!(
            "dataDir={}\n",
            properties::escape(&self.path.to_string_lossy())
        );
        for (id, member) in &members.servers {
            text += &format!("server.{id}={}\n", properties::escape(&member.to_string()));
        }
        self.write(EMBEDDED_FILE, &text)
    }

    /// Loads the stored settings.
    pub(crate) fn load(&self, embedding: Embedding) -> Result<Config, ServerError> {
        let mut config = Source::file(self.settings_file()).load()?.config;
        // A reconfiguration must not be stored in a file that the next start replaces.
        config.file = None;
        config.embedding = Some(embedding);
        Ok(config)
    }

    fn files(&self) -> LatchedDisk {
        LatchedDisk::new(Arc::clone(&self.disk))
    }

    fn read(&self, name: &str) -> Result<Option<String>, StorageError> {
        let content = self.files().read(&self.path.join(name), MAX_FILE_BYTES)?;
        Ok(content.map(properties::decode))
    }

    /// Replaces a file unless it already has this content, so that a member can start on a full disk.
    fn write(&self, name: &str, content: &str) -> Result<(), StorageError> {
        if self.read(name)?.as_deref() == Some(content) {
            return Ok(());
        }
        let path = self.path.join(name);
        self.files()
            .replace(&path, &path.with_extension("tmp"), content.as_bytes())
    }
}
