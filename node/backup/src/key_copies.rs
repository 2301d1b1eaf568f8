//! A folder with copies of keys. It may be on a store that cannot rename files.
//!
//! ```text
//! <key id>.key              the key
//! <key id>.subject          the name of its subject, and the history of its cluster
//! <key id>.<line>.erased    the name of its subject, after a history of this line has erased it
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use snakepit_keys::{Key, KeyId, KeyStore, destroy};
use snakepit_proto::files::{Readers, create};
use snakepit_storage::History;

/// Whose key a copy is.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct KeyOwner {
    pub subject: String,
    /// See [`History::founding`].
    pub founding: String,
    /// See [`History::line`].
    pub line: String,
}

/// The files of the folder.
pub(crate) struct KeyCopies {
    dir: PathBuf,
    /// The suffixes of the files of each key.
    files: BTreeMap<KeyId, BTreeSet<String>>,
}

impl KeyCopies {
    /// List an existing folder.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let mut files: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name();
            if let Some((id, suffix)) = name.to_string_lossy().split_once('.')
                && let Ok(id) = id.parse()
            {
                files.entry(id).or_default().insert(suffix.to_owned());
            }
        }
        let dir = dir.to_owned();
        Ok(Self { dir, files })
    }

    pub(super) fn create(dir: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        Self::open(dir)
    }

    fn path(&self, id: &KeyId, suffix: &str) -> PathBuf {
        self.dir.join(format!("{id}.{suffix}"))
    }

    fn suffixes(&self, id: &KeyId) -> impl Iterator<Item = &String> {
        self.files.get(id).into_iter().flatten()
    }

    /// The ids of the keys that had a file when the folder was opened.
    pub(super) fn ids(&self) -> impl Iterator<Item = &KeyId> {
        let with_key = self
            .files
            .iter()
            .filter(|(_, suffixes)| suffixes.contains("key"));
        with_key.map(|(id, _)| id)
    }

    /// Whether the folder has an intact copy of a key.
    pub fn has(&self, id: &KeyId) -> io::Result<bool> {
        Ok(KeyStore::read_copy(&self.dir, id)?.is_some())
    }

    /// `None` for a copy without a `.subject` file, which old key backups lack.
    pub(super) fn owner(&self, id: &KeyId) -> Option<KeyOwner> {
        serde_json::from_slice(&fs::read(self.path(id, "subject")).ok()?).ok()
    }

    pub(super) fn set_owner(&self, id: &KeyId, owner: &KeyOwner) -> io::Result<()> {
        match self.owner(id) {
            Some(_) => Ok(()),
            None => write(&self.path(id, "subject"), &serde_json::to_vec(owner)?),
        }
    }

    /// Write a key, and read it again.
    pub(super) fn put(&self, key: &Key) -> io::Result<()> {
        write(&self.path(key.id(), "key"), key.bytes())?;
        match self.has(key.id())? {
            true => Ok(()),
            false => Err(io::Error::other("the copy differs from the key")),
        }
    }

    /// Destroy all copies of a key, and remember that its subject was erased.
    pub(super) fn erase(&self, id: &KeyId, subject: &str, history: &History) -> io::Result<()> {
        for suffix in self
            .suffixes(id)
            .filter(|suffix| !suffix.ends_with(".erased"))
        {
            destroy(&self.path(id, suffix))?;
        }
        let suffix = format!("{}.erased", history.line);
        match self.suffixes(id).any(|known| *known == suffix) {
            true => Ok(()),
            false => write(&self.path(id, &suffix), subject.as_bytes()),
        }
    }

    /// The file which says that a history or one of its ancestors has erased a key. Copies for tests do not count.
    pub(super) fn erasure(&self, id: &KeyId, history: &History) -> Option<PathBuf> {
        let is_ours = |line: &str| history.descends_from(line);
        let mut suffixes = self.suffixes(id);
        let suffix = suffixes.find(|suffix| suffix.strip_suffix(".erased").is_some_and(is_ours));
        suffix.map(|suffix| self.path(id, suffix))
    }

    /// The names of the subjects that are known to be erased, by the ids of their keys.
    pub fn erased(&self, history: &History) -> io::Result<BTreeMap<String, String>> {
        let erasures = self
            .files
            .keys()
            .filter_map(|id| Some((id, self.erasure(id, history)?)));
        erasures
            .map(|(id, path)| Ok((id.to_string(), fs::read_to_string(path)?)))
            .collect()
    }
}

/// Write a new file. A damaged one in its place may still have most of a key.
fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    if path.exists() {
        destroy(path)?;
    }
    create(path, bytes, Readers::Owner)
}
