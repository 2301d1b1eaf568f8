//! Restores the keys, which are not in the log so that they can be destroyed: those of subjects, and the key that signs
//! checkpoints.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use snakepit_evidence::checkpoint::{Checkpoint, SigningKey};
use snakepit_keys::{Key, KeyId, KeyStore};
use snakepit_report::{Error, Notes, Result, tell};
use snakepit_storage::StateStore;
use snakepit_storage::restore::RestoreSource;

use super::owner::FileOwner;
use crate::key_copies::KeyCopies;
use crate::keys::SIGNING_KEY;

/// Number of subjects that are read at once.
const SUBJECTS: usize = 1_024;

/// The subjects that a key backup records as erased, by key id. Fails if the directory does not exist.
pub(super) fn erased(
    folder: Option<&Path>,
    source: &RestoreSource,
) -> Result<BTreeMap<String, String>> {
    let Some(folder) = folder else {
        return Ok(BTreeMap::new());
    };
    let history = source.history().map_err(Error::failed)?.unwrap_or_default();
    let erased = KeyCopies::open(folder).and_then(|copies| copies.erased(&history));
    erased.map_err(|error| {
        Error::file("read the keys in", folder)(error)
            .hint("pass the directory written by `snakepit backup --keys`; nothing was restored")
    })
}

/// Read the key of every subject that is not erased from these directories, and pass them on in batches. Returns the
/// subjects whose keys are missing.
pub(super) fn find_all(
    folders: &[PathBuf],
    state: &StateStore,
    mut found: impl FnMut(Vec<Key>) -> io::Result<()>,
) -> io::Result<Vec<String>> {
    let mut missing = Vec::new();
    let mut last_name: Option<String> = None;
    loop {
        let after_name = last_name.as_deref();
        let subjects = state.with_view(|view| view.list_subjects(after_name, SUBJECTS))?;
        let Some(last) = subjects.last() else {
            return Ok(missing);
        };
        last_name = Some(last.name.clone());
        let mut keys = Vec::new();
        for subject in subjects.iter().filter(|subject| subject.erased_ms == 0) {
            let id: KeyId = subject.key_id.parse().map_err(io::Error::other)?;
            match find(folders, &id)? {
                Some(key) => keys.push(key),
                None => missing.push(subject.name.clone()),
            }
        }
        found(keys)?;
    }
}

/// Read a key from the first folder that has it. A file that cannot be read is not a missing key: the restore must fail,
/// so that it can be repeated.
fn find(folders: &[PathBuf], id: &KeyId) -> io::Result<Option<Key>> {
    let mut result = Ok(None);
    for folder in folders {
        match KeyStore::read_copy(folder, id) {
            Ok(Some(key)) => return Ok(Some(key)),
            Ok(None) => {}
            Err(error) => {
                let message = format!("cannot read key {id} in {}: {error}", folder.display());
                result = Err(io::Error::new(error.kind(), message));
            }
        }
    }
    result
}

/// Whether the key in a file signed a backup. `None` if the source has no signature.
pub(super) fn has_signed(key: &Path, source: &RestoreSource) -> Option<bool> {
    let RestoreSource::Backup(backup) = source else {
        return None;
    };
    let note = Some(&backup.manifest().checkpoint).filter(|note| !note.is_empty())?;
    let key = SigningKey::load(key);
    Some(key.is_ok_and(|key| Checkpoint::open(note, &key.verifying()).is_ok()))
}

/// Copy the signing key from a key backup to the file named in the settings, unless that file exists.
pub(super) fn restore_signing_key(
    keys: Option<&Path>,
    source: &RestoreSource,
    target: &Path,
    owner: Option<FileOwner>,
    notes: Notes,
) -> io::Result<()> {
    if target.as_os_str().is_empty() {
        return Ok(());
    }
    let shown = target.display();
    let Some(copy) = keys
        .map(|keys| keys.join(SIGNING_KEY))
        .filter(|copy| copy.exists())
    else {
        if !target.exists() {
            tell!(
                notes,
                "warning: the node cannot start without {shown}, the checkpoint signing key\nhint: copy it there, or create a new one with `snakepit log keygen`"
            );
        }
        return Ok(());
    };
    if !target.exists() {
        let copied = SigningKey::load(&copy).and_then(|key| key.save(target));
        copied.map_err(|error| {
            io::Error::other(format!(
                "cannot copy {} to {shown}: {error}",
                copy.display()
            ))
        })?;
        tell!(notes, "the checkpoint signing key was copied to {shown}");
        owner.inspect(|owner| owner.give(target, notes));
    }
    if has_signed(target, source) == Some(false) {
        tell!(
            notes,
            "warning: {shown} is not the key that signed this backup\nhint: to keep using the old key, put it there before you start the node"
        );
    }
    Ok(())
}
