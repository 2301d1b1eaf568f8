//! Stores this node's keys, one per file. A key is durable once it is stored, and its file is zeroed before deletion.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, OpenOptions};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use snakepit_proto::files::{self, Readers};
use snakepit_storage::DataDir;

use crate::{Key, KeyId};

const SUFFIX: &str = ".key";

/// The suffix of a key file that is still being written. It follows the key id and a unique part.
const TEMPORARY_SUFFIX: &str = ".tmp";
/// The suffix given to an unrecognized file that was moved aside to make way for a key.
const UNKNOWN_SUFFIX: &str = ".unknown";

/// A directory of keys that only this Unix user can read, cached in memory. `<id>.key` holds a key's 32 bytes, and any
/// new format must use a new suffix.
#[derive(Debug)]
pub struct KeyStore {
    dir: PathBuf,
    files: Mutex<Files>,
    /// Held while a file is destroyed or repaired, so that a repair can't resurrect an erased key.
    destroying: Mutex<()>,
}

/// The directory's contents.
#[derive(Debug, Default)]
struct Files {
    keys: BTreeMap<KeyId, Arc<Key>>,
    /// The names of unrecognized files. Each is kept until the key whose id is in its name is destroyed.
    unknown: BTreeSet<String>,
    /// The keys that must not come back. One that is being fetched during its erasure arrives after it.
    erased: BTreeSet<KeyId>,
}

/// What a file in the directory holds.
enum Content {
    Key(Key),
    /// Leftovers from a crash while a key was being created or destroyed.
    Leftover,
    Unknown(&'static str),
}

impl KeyStore {
    /// Loads the keys in a data directory, and cleans up after any crash. Unrecognized files are left alone, because a
    /// newer release may need them.
    ///
    /// # Errors
    ///
    /// Fails if the key directory can't be created or listed.
    pub fn open(data_dir: &Path) -> io::Result<Self> {
        let dir = DataDir::new(data_dir).keys();
        create_folder(&dir)?;
        let mut files = Files::default();
        for entry in fs::read_dir(&dir)? {
            let entry = entry?;
            let (name, path) = (
                entry.file_name().to_string_lossy().into_owned(),
                entry.path(),
            );
            let content = read(&path, &name).and_then(|content| {
                if let Content::Leftover = content {
                    destroy(&path)?;
                }
                Ok(content)
            });
            let reason = match content {
                Ok(Content::Leftover) => continue,
                Ok(Content::Key(key)) => {
                    files.keys.insert(key.id().clone(), Arc::new(key));
                    continue;
                }
                Ok(Content::Unknown(reason)) => reason.to_owned(),
                Err(error) => error.to_string(),
            };
            tracing::warn!(path = %path.display(), reason, "this file is not used as a key and was left untouched");
            files.unknown.insert(name);
        }
        Ok(Self {
            dir,
            files: Mutex::new(files),
            destroying: Mutex::default(),
        })
    }

    /// Reads one key from a data directory, even while its node is running. Returns `None` if the key isn't there.
    ///
    /// # Errors
    ///
    /// Fails if the key file can't be read.
    pub fn read_key(data_dir: &Path, id: &KeyId) -> io::Result<Option<Key>> {
        Self::read_copy(&DataDir::new(data_dir).keys(), id)
    }

    /// Like [`Self::read_key`], for a folder of copied keys.
    ///
    /// # Errors
    ///
    /// Fails if the key file can't be read.
    pub fn read_copy(folder: &Path, id: &KeyId) -> io::Result<Option<Key>> {
        let name = format!("{id}{SUFFIX}");
        match read(&folder.join(&name), &name) {
            Ok(Content::Key(key)) => Ok(Some(key)),
            Ok(Content::Leftover | Content::Unknown(_)) => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    fn path(&self, id: &KeyId) -> PathBuf {
        self.dir.join(format!("{id}{SUFFIX}"))
    }

    /// The key with this id, if this node has it.
    pub fn get(&self, id: &KeyId) -> Option<Arc<Key>> {
        self.files.lock().keys.get(id).cloned()
    }

    /// The ids of all keys on this node.
    pub fn list(&self) -> Vec<KeyId> {
        self.files.lock().keys.keys().cloned().collect()
    }

    /// Stores a key. It is durable when this returns.
    pub fn put(&self, key: Key) -> io::Result<Arc<Key>> {
        let key = self.get(key.id()).unwrap_or_else(|| Arc::new(key));
        self.store(std::slice::from_ref(&key))?;
        Ok(key)
    }

    /// Like [`Self::put`], for many keys.
    pub fn put_all(&self, keys: Vec<Key>) -> io::Result<()> {
        self.store(&keys.into_iter().map(Arc::new).collect::<Vec<_>>())
    }

    fn store(&self, keys: &[Arc<Key>]) -> io::Result<()> {
        let new: Vec<_> = keys
            .iter()
            .filter(|key| self.get(key.id()).is_none())
            .collect();
        if !new.is_empty() {
            new.iter().try_for_each(|key| self.write(key))?;
            files::sync(&self.dir)?;
            let new = new.into_iter().map(|key| (key.id().clone(), key.clone()));
            self.files.lock().keys.extend(new);
        }
        for key in keys {
            let is_erased = self.files.lock().erased.contains(key.id());
            if is_erased {
                self.destroy(key.id())?;
            }
        }
        Ok(())
    }

    /// Like [`Self::destroy`], and also destroys any copy that is stored later.
    pub fn erase(&self, id: &KeyId) -> io::Result<bool> {
        self.files.lock().erased.insert(id.clone());
        self.destroy(id)
    }

    /// Rewrites any key files that were lost or damaged while the node was running.
    pub fn repair(&self) -> io::Result<()> {
        for id in self.list() {
            let _turn = self.destroying.lock();
            if let Some(key) = self.get(&id)
                && !Self::read_copy(&self.dir, &id).is_ok_and(|copy| copy.is_some())
            {
                tracing::warn!(key = %id, "a key file is missing or damaged; rewriting it");
                create_folder(&self.dir)?;
                self.write(&key)?;
                files::sync(&self.dir)?;
            }
        }
        Ok(())
    }

    /// Writes a key's file. The caller must sync the directory to make it durable.
    fn write(&self, key: &Key) -> io::Result<()> {
        let path = self.path(key.id());
        let random = uuid::Uuid::now_v7().simple();
        let temporary = path.with_extension(format!("{random}{TEMPORARY_SUFFIX}"));
        files::create(&temporary, key.bytes(), Readers::Owner)?;
        let replaced = self
            .files
            .lock()
            .unknown
            .take(&format!("{}{SUFFIX}", key.id()));
        if let Some(replaced) = replaced {
            let aside = format!("{}.{random}{UNKNOWN_SUFFIX}", key.id());
            fs::rename(self.dir.join(replaced), self.dir.join(&aside))?;
            self.files.lock().unknown.insert(aside);
        }
        fs::rename(&temporary, &path)
    }

    /// Destroys a key in memory and on disk, including every file that is named after its id. Returns whether this node
    /// had it.
    pub fn destroy(&self, id: &KeyId) -> io::Result<bool> {
        let _turn = self.destroying.lock();
        let is_copy = |name: &String| name.split('.').next() == Some(id.as_str());
        let (was_loaded, mut names) = {
            let mut files = self.files.lock();
            let was_loaded = files.keys.remove(id).is_some();
            let copies: Vec<String> = files
                .unknown
                .iter()
                .filter(|name| is_copy(name))
                .cloned()
                .collect();
            (was_loaded, copies)
        };
        names.push(format!("{id}{SUFFIX}"));
        let mut existed = was_loaded;
        for name in names {
            let path = self.dir.join(&name);
            if path.exists() {
                destroy(&path)?;
                existed = true;
            }
            self.files.lock().unknown.remove(&name);
        }
        if existed {
            files::sync(&self.dir)?;
        }
        Ok(existed)
    }
}

fn create_folder(dir: &Path) -> io::Result<()> {
    let mut builder = fs::DirBuilder::new();
    std::os::unix::fs::DirBuilderExt::mode(&mut builder, 0o700);
    builder.recursive(true).create(dir)
}

/// Reads a file, and classifies it by name and content.
fn read(path: &Path, name: &str) -> io::Result<Content> {
    let (id, suffix) = name.split_at(name.find('.').unwrap_or(name.len()));
    if id.parse::<KeyId>().is_err() {
        return Ok(Content::Unknown(
            "its name does not begin with the id of a key",
        ));
    }
    if suffix.ends_with(TEMPORARY_SUFFIX) {
        return Ok(Content::Leftover);
    }
    if suffix != SUFFIX {
        return Ok(Content::Unknown("its suffix is not recognized"));
    }
    let bytes = fs::read(path)?;
    let key = Key::from_bytes(&bytes).filter(|key| key.id().as_str() == id);
    Ok(match key {
        Some(key) => Content::Key(key),
        // The key was zeroed, but its file wasn't removed.
        None if bytes.iter().all(|byte| *byte == 0) => Content::Leftover,
        None => Content::Unknown("its content does not match the key id in its name"),
    })
}

/// Overwrites a file with zeros and removes it.
///
/// # Errors
///
/// Fails if the file can't be written or removed.
pub fn destroy(path: &Path) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).open(path)?;
    let bytes = usize::try_from(file.metadata()?.len()).unwrap_or(0);
    file.seek(SeekFrom::Start(0))?;
    file.write_all(&vec![0; bytes])?;
    file.sync_all()?;
    fs::remove_file(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let entries = fs::read_dir(dir.join("keys")).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<_> = names.collect();
        names.sort();
        names
    }

    #[test]
    fn keys_are_stored_and_destroyed() {
        let dir = tempfile::tempdir().unwrap();
        let store = KeyStore::open(dir.path()).unwrap();
        let (first, second) = (Key::generate(), Key::generate());
        let (first_id, second_id) = (first.id().clone(), second.id().clone());
        let bytes = first.bytes().to_vec();
        store.put(first).unwrap();
        store.put(second).unwrap();
        store.put(Key::from_bytes(&bytes).unwrap()).unwrap();
        assert_eq!(store.list().len(), 2);
        drop(store);
        // Simulate crashes while creating one key and while destroying another.
        let zeros = "0".repeat(32);
        let keys = dir.path().join("keys");
        fs::write(keys.join(format!("{zeros}.1.tmp")), [1; 32]).unwrap();
        fs::write(keys.join(format!("{zeros}.key")), [0; 32]).unwrap();
        assert!(
            KeyStore::read_key(dir.path(), &zeros.parse().unwrap())
                .unwrap()
                .is_none()
        );
        let read = KeyStore::read_key(dir.path(), &first_id).unwrap().unwrap();
        assert_eq!(read.bytes(), bytes);
        assert_eq!(names(dir.path()).len(), 4, "nothing was removed");
        let store = KeyStore::open(dir.path()).unwrap();
        assert_eq!(names(dir.path()).len(), 2);
        assert_eq!(store.get(&first_id).unwrap().bytes(), bytes);
        assert!(store.destroy(&first_id).unwrap());
        assert!(!store.destroy(&first_id).unwrap());
        assert!(store.get(&first_id).is_none());
        drop(store);
        let store = KeyStore::open(dir.path()).unwrap();
        assert_eq!(store.list(), [second_id]);
        assert_eq!(names(dir.path()).len(), 1);
    }

    #[test]
    fn unknown_files_stay_as_they_are() {
        let dir = tempfile::tempdir().unwrap();
        let key = Key::generate();
        let (id, bytes) = (key.id().clone(), key.bytes().to_vec());
        let keys = dir.path().join("keys");
        fs::create_dir_all(keys.join("lost+found")).unwrap();
        let of_newer_release = format!("{id}.key");
        for name in [
            "notes.txt",
            "x.tmp",
            &of_newer_release,
            &format!("{id}.key2"),
        ] {
            fs::write(keys.join(name), "another format").unwrap();
        }
        let before = names(dir.path());
        let store = KeyStore::open(dir.path()).unwrap();
        assert!(store.get(&id).is_none());
        assert_eq!(names(dir.path()), before);

        // Another node sends the key. The file that had its name is moved aside.
        store.put(key).unwrap();
        assert_eq!(fs::read(keys.join(&of_newer_release)).unwrap(), bytes);
        let texts = names(dir.path()).into_iter().filter(|name| {
            fs::read(keys.join(name)).is_ok_and(|content| content == b"another format")
        });
        assert_eq!(texts.count(), 4);

        // Erasing a subject must leave no copy of its key.
        assert!(store.destroy(&id).unwrap());
        assert_eq!(names(dir.path()), ["lost+found", "notes.txt", "x.tmp"]);
    }
}
