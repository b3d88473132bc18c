//! The file `ensembleId` (spec: election, section 10.1).

use zab::{EnsembleId, IdProposal, Identity};

use super::error::StorageError;
use super::files::{Files, TEMPORARY_SUFFIX};

/// The file's name in the snapshot directory.
pub(super) const NAME: &str = "ensembleId";
/// The read limit for the file; longer than any valid content.
const MAX_BYTES: usize = 256;

fn parse(text: &str) -> Option<Identity> {
    let mut lines = text.lines().map(str::trim);
    let mut value = |key: &str| lines.next()?.strip_prefix(key);
    Some(Identity {
        id: EnsembleId::parse(value("id=")?)?,
        epoch: value("epoch=")?.parse().ok()?,
        proposal: IdProposal {
            id: EnsembleId::parse(value("proposedId=")?)?,
            epoch: value("proposedEpoch=")?.parse().ok()?,
        },
    })
}

/// Reads the file. Without one, the id is [`EnsembleId::NONE`].
pub(super) fn read(files: &Files) -> Result<Identity, StorageError> {
    let path = files.path_of(NAME);
    let Some(content) = files.disk.read(&path, MAX_BYTES)? else {
        return Ok(Identity::default());
    };
    parse(&String::from_utf8_lossy(&content)).ok_or_else(|| StorageError::Content {
        path,
        reason: "the ensemble id is corrupt. Remove this file; the server gets the id from its \
                     next leader"
            .to_owned(),
    })
}

/// Replaces the file, atomically and durably.
pub(super) fn write(identity: Identity, files: &Files) -> Result<(), StorageError> {
    let Identity {
        id,
        epoch,
        proposal,
    } = identity;
    let text = format!(
        "id={id}\nepoch={epoch}\nproposedId={}\nproposedEpoch={}\n",
        proposal.id, proposal.epoch
    );
    let temporary = files.path_of(&format!("{NAME}{TEMPORARY_SUFFIX}"));
    let path = files.path_of(NAME);
    files.disk.replace(&path, &temporary, text.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Storage, StorageOptions};

    #[test]
    fn identity_is_read_back_and_a_corrupt_file_names_the_remedy() {
        let dir = tempfile::tempdir().unwrap();
        let storage = Storage::new(StorageOptions::new(dir.path()));
        storage.recover().unwrap();
        assert_eq!(storage.identity().unwrap(), Identity::default());
        let agreed = EnsembleId {
            restore_epoch: 5,
            number: u64::MAX,
        };
        for id in [EnsembleId::NONE, EnsembleId::SINGLE_SERVER, agreed] {
            let (epoch, proposal) = (u32::MAX, IdProposal { epoch: 3, id });
            let identity = Identity {
                id,
                epoch,
                proposal,
            };
            write(identity, &storage.files).unwrap();
            assert_eq!(storage.identity().unwrap(), identity);
        }
        std::fs::write(storage.files.path_of(NAME), "id=0-12").unwrap();
        let error = storage.identity().unwrap_err().to_string();
        assert!(error.contains("Remove this file"), "{error}");
    }
}
