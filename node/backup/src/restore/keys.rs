//! Finds the keys of the restored subjects. They are not in the log, because it must be possible to destroy them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use snakepit_keys::{Key, KeyId, KeyStore};
use snakepit_report::{Error, Result};
use snakepit_storage::StateStore;
use snakepit_storage::restore::RestoreSource;

use crate::key_copies::KeyCopies;

/// Number of subjects that are read at once.
const SUBJECTS: usize = 1_024;

/// The subjects that a folder with copies of keys knows to be erased, by the ids of their keys. Fails if there is no such
/// folder.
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

/// Read the keys of all subjects from these folders, except those of erased subjects, and pass them on in batches. Returns
/// the subjects whose keys are missing.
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
