//! Detects changes to the source files of a project.
//!
//! It polls, which needs no kernel watches and also works on network and container mounts. It compares contents, so an
//! adapter that regenerates a module on import causes no endless reloading.

use std::collections::BTreeMap;
use std::fs;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::project::{ENV_FILE, MANIFEST};

/// How long files must stay unchanged, because editors save in several steps.
const SETTLE_TIME: Duration = Duration::from_millis(30);
/// Maximum number of such waits, so that a file that changes all the time doesn't hold back the others.
const SETTLE_ROUNDS_MAX: usize = 10;
const SKIPPED_FOLDERS: [&str; 2] = ["__pycache__", "node_modules"];
/// A folder with one of these is a Python environment or a build cache.
const MARKERS: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];

/// The inode, size and change time of each file.
type Stamps = BTreeMap<PathBuf, (u64, u64, i64, i64)>;

/// The Python files of a project, its `pyproject.toml` and its `.env`.
#[derive(Debug)]
pub struct Sources {
    dir: PathBuf,
    stamps: Stamps,
    hashes: BTreeMap<PathBuf, u64>,
}

impl Sources {
    /// Remember the current contents.
    pub fn new(dir: &Path) -> Self {
        let stamps = scan(dir);
        let files = stamps.keys();
        let hashes = files.filter_map(|path| Some((path.clone(), hash(path)?)));
        Self {
            dir: dir.to_owned(),
            hashes: hashes.collect(),
            stamps,
        }
    }

    /// The files that were added, changed or removed since the last call. Also deletes their cached bytecode: Python
    /// would keep using it after an edit that changes neither a file's size nor the second of its modification time.
    pub async fn changes(&mut self) -> Vec<PathBuf> {
        let mut stamps = scan(&self.dir);
        if stamps == self.stamps {
            return Vec::new();
        }
        for _ in 0..SETTLE_ROUNDS_MAX {
            tokio::time::sleep(SETTLE_TIME).await;
            if std::mem::replace(&mut stamps, scan(&self.dir)) == stamps {
                break;
            }
        }
        let removed = self
            .hashes
            .extract_if(.., |path, _| !stamps.contains_key(path));
        let mut changed: Vec<_> = removed.map(|(path, _)| path).collect();
        for (path, stamp) in &stamps {
            if self.stamps.get(path) != Some(stamp)
                && let Some(hash) = hash(path)
                && self.hashes.insert(path.clone(), hash) != Some(hash)
            {
                remove_bytecode(path);
                changed.push(path.clone());
            }
        }
        self.stamps = stamps;
        changed
    }
}

fn scan(dir: &Path) -> Stamps {
    let (mut stamps, mut folders) = (Stamps::new(), vec![dir.to_owned()]);
    let settings = [MANIFEST, ENV_FILE].map(|name| dir.join(name));
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let (name, path) = (entry.file_name(), entry.path());
            let name = name.to_string_lossy();
            let is_setting = settings.contains(&path) && !path.is_dir();
            if (name.starts_with('.') && !is_setting) || SKIPPED_FOLDERS.contains(&&*name) {
                continue;
            }
            // This doesn't follow links to folders, which could form a cycle.
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                if !MARKERS.iter().any(|marker| path.join(marker).exists()) {
                    folders.push(path);
                }
            } else if (name.ends_with(".py") || is_setting)
                && let Ok(file) = path.metadata()
                && file.is_file()
            {
                let stamp = (file.ino(), file.len(), file.ctime(), file.ctime_nsec());
                stamps.insert(path, stamp);
            }
        }
    }
    stamps
}

fn hash(path: &Path) -> Option<u64> {
    let mut hasher = DefaultHasher::new();
    fs::read(path).ok()?.hash(&mut hasher);
    Some(hasher.finish())
}

fn remove_bytecode(source: &Path) {
    let cache = fs::read_dir(source.with_file_name("__pycache__"));
    for entry in cache.into_iter().flatten().flatten() {
        let path = entry.path();
        if path.file_prefix() == source.file_stem() {
            let _ = fs::remove_file(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_new_contents_of_source_files_are_changes() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let write = |name: &str, text: &str| {
            fs::create_dir_all(path(name).parent().unwrap()).unwrap();
            fs::write(path(name), text).unwrap();
        };
        write("a.py", "1");
        write("b.py", "1");
        let mut sources = Sources::new(dir.path());
        for name in [
            "a.py",
            "a.py~",
            ".a.py.swp",
            ".#a.py",
            "results.json",
            "__pycache__/a.cpython-311.pyc",
            "__pycache__/ab.cpython-311.pyc",
            ".venv/x.py",
            "env/pyvenv.cfg",
            "env/lib/x.py",
            "other/pyproject.toml",
        ] {
            write(name, "1");
        }
        std::os::unix::fs::symlink(dir.path(), path("cycle")).unwrap();
        assert!(sources.changes().await.is_empty());

        write("a.py.tmp", "2");
        fs::rename(path("a.py.tmp"), path("a.py")).unwrap();
        fs::remove_file(path("b.py")).unwrap();
        write("pkg/c.py", "");
        write(MANIFEST, "");
        write(ENV_FILE, "");
        let expected = ["b.py", ENV_FILE, "a.py", "pkg/c.py", MANIFEST].map(path);
        assert_eq!(sources.changes().await, expected);
        assert!(!path("__pycache__/a.cpython-311.pyc").exists());
        assert!(path("__pycache__/ab.cpython-311.pyc").exists());
        assert!(sources.changes().await.is_empty());
    }
}
