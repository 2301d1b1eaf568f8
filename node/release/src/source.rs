//! Decides which files of a project are packed. The log keeps them forever, so secrets must stay out.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use snakepit_evidence::{Error, Result, failed};

use crate::archive::{FILES_MAX, File, Files, MANIFEST, OWN_FOLDER, SOURCE_BYTES_MAX};
use crate::{credentials, programs};

/// Names that are left out without a word.
const CLUTTER: [&str; 7] = [
    ".git",
    ".snakepit",
    OWN_FOLDER,
    ".venv",
    "__pycache__",
    "node_modules",
    ".DS_Store",
];
/// A folder with one of these is a Python environment or a cache.
const CACHE_MARKERS: [&str; 3] = ["pyvenv.cfg", "conda-meta", "CACHEDIR.TAG"];
/// The entries that identify a local cluster, and a node's data directory.
const CLUSTER_MARKERS: [[&str; 2]; 2] = [["cluster.json", "lock"], ["identity.json", "state"]];
/// Ignored folders whose Python files nobody misses.
const BUILD_FOLDERS: [&str; 6] = ["build", "_build", "dist", "site-packages", ".tox", ".eggs"];
/// Limits for the search of each ignored folder, which may be a large data set.
const IGNORED_SEARCHED_MAX: usize = 2_000;
const IGNORED_SHOWN_MAX: usize = 10;
/// The last parts of paths.
const CREDENTIALS: [&str; 14] = [
    ".ssh",
    ".aws",
    ".gnupg",
    ".netrc",
    ".npmrc",
    ".pgpass",
    ".pypirc",
    ".git-credentials",
    ".kube/config",
    ".docker/config.json",
    "secrets.toml",
    "secrets.yaml",
    "secrets.yml",
    "secrets.json",
];
const KEY_ENDINGS: [&str; 5] = [".key", ".p12", ".pfx", ".jks", ".ppk"];
const EXAMPLE_ENDINGS: [&str; 3] = ["example", "sample", "template"];
/// Larger files are not searched for private keys.
const KEY_FILE_BYTES_MAX: u64 = 1 << 20;
const LARGEST_SHOWN: usize = 5;

/// What a project's bundle contains. Paths are relative to the project, and sorted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// The files, and their sizes in bytes.
    pub files: Vec<(String, u64)>,
    /// What was left out but may be missed, and why.
    pub left_out: Vec<(String, &'static str)>,
}

impl Listing {
    pub(crate) fn too_large(&self, limit: &str) -> Error {
        let mut files: Vec<_> = self.files.iter().collect();
        files.sort_by_key(|(_, size)| Reverse(*size));
        let line = |(path, size): &(String, u64)| format!("\n{:>9} KiB  {path}", size >> 10);
        let largest: String = files.into_iter().take(LARGEST_SHOWN).map(line).collect();
        failed!("the project exceeds the limit of {limit}; its largest files are:{largest}")
            .hint("add files to .gitignore; models and data sets belong on a hub or a volume")
    }
}

/// The files that would be packed. Fails if one of them has a URL with credentials for a dependency.
pub fn list(dir: &Path) -> Result<Listing> {
    let dir = &dir.canonicalize().map_err(Error::file("read", dir))?;
    let (tracked, unignored) = (tracked(dir), unignored(dir));
    let mut walk = ignore::WalkBuilder::new(dir);
    walk.standard_filters(false);
    let skipped = Arc::new(Mutex::new(Vec::new()));
    let found = skipped.clone();
    walk.filter_entry(move |entry| {
        let (path, name) = (entry.path(), entry.file_name().to_string_lossy());
        let note = |path: &Path, reason: &'static str| {
            if let Ok(mut found) = found.lock() {
                found.push((path.to_owned(), reason));
            }
        };
        if is_clutter(path, &name) {
            if tracked.contains(path) {
                note(path, "is generated, although Git tracks it");
            }
        } else if !tracked.contains(path) && !unignored.contains(path) {
            for module in modules(path) {
                note(&module, "is ignored by Git");
            }
        } else if let Some(reason) = secrecy(path, &name.to_ascii_lowercase()) {
            note(path, reason);
        } else {
            return true;
        }
        false
    });
    let (mut files, mut links, mut left_out) = (BTreeMap::new(), Vec::new(), Vec::new());
    for entry in walk.build() {
        let unreadable = |error| failed!("cannot read the project: {error}");
        let entry = entry.map_err(unreadable)?;
        let metadata = entry.metadata().map_err(unreadable)?;
        if metadata.is_file() {
            credentials::check_file(entry.path())?;
            files.insert(relative(dir, entry.path())?, metadata.len());
        } else if metadata.is_symlink() {
            links.push(entry.into_path());
        }
    }
    // A link becomes a copy of the packed files that it points to.
    let mut copies = Vec::new();
    for link in links {
        let (name, count) = (relative(dir, &link)?, copies.len());
        let target = link.canonicalize().ok();
        if let Some(target) = target.and_then(|target| relative(dir, &target).ok()) {
            credentials::check_file(&link)?;
            copies.extend(files.iter().filter_map(|(path, size)| {
                let rest = path.strip_prefix(&target)?;
                (rest.is_empty() || rest.starts_with('/')).then(|| (format!("{name}{rest}"), *size))
            }));
        }
        if copies.len() == count {
            left_out.push((name, "links to something that is not packed"));
        }
    }
    files.extend(copies);
    for (path, reason) in skipped.lock().map_err(Error::failed)?.iter() {
        left_out.push((relative(dir, path)?, *reason));
    }
    left_out.sort();
    let files = files.into_iter().collect();
    Ok(Listing { files, left_out })
}

/// The files that Git tracks, and their folders. Ignore rules don't apply to them.
fn tracked(dir: &Path) -> BTreeSet<PathBuf> {
    let mut git = programs::command("git");
    git.current_dir(dir)
        .args(["ls-files", "-z", "--recurse-submodules"]);
    let output = git
        .as_std_mut()
        .output()
        .map(|output| output.stdout)
        .unwrap_or_default();
    let names = String::from_utf8_lossy(&output);
    let paths = names
        .split_terminator('\0')
        .flat_map(|name| Path::new(name).ancestors());
    paths.map(|path| dir.join(path)).collect()
}

/// The files and folders that no ignore rule matches.
fn unignored(dir: &Path) -> BTreeSet<PathBuf> {
    // The `.gitignore` files of parent folders only count up to the root of a repository.
    let is_in_git = dir.ancestors().any(|folder| folder.join(".git").exists());
    let mut walk = ignore::WalkBuilder::new(dir);
    walk.hidden(false).ignore(false).git_global(false);
    walk.require_git(is_in_git).parents(is_in_git);
    walk.filter_entry(|it| !is_clutter(it.path(), &it.file_name().to_string_lossy()));
    walk.build()
        .flatten()
        .map(ignore::DirEntry::into_path)
        .collect()
}

/// The first Python files at or below an ignored path, outside environments and build folders.
fn modules(path: &Path) -> Vec<PathBuf> {
    fn is_source(path: &Path) -> bool {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        !BUILD_FOLDERS.contains(&&*name) && !is_clutter(path, &name)
    }
    if path.is_symlink() || !is_source(path) {
        return Vec::new();
    }
    let mut walk = ignore::WalkBuilder::new(path);
    walk.standard_filters(false)
        .filter_entry(|it| is_source(it.path()));
    let entries = walk.build().take(IGNORED_SEARCHED_MAX).flatten();
    let paths = entries.map(ignore::DirEntry::into_path);
    let modules = paths.filter(|it| it.to_str().is_some_and(|it| it.ends_with(".py")));
    modules.take(IGNORED_SHOWN_MAX).collect()
}

/// Read the listed files.
pub(crate) fn read(dir: &Path, listing: &Listing) -> Result<Files> {
    let size: u64 = listing.files.iter().map(|(_, size)| size).sum();
    if size > SOURCE_BYTES_MAX {
        return Err(listing.too_large(&format!("{} MiB", SOURCE_BYTES_MAX >> 20)));
    } else if listing.files.len() > FILES_MAX {
        return Err(listing.too_large(&format!("{FILES_MAX} files")));
    } else if !listing.files.iter().any(|(path, _)| path == MANIFEST) {
        return Err(failed!("{MANIFEST} is missing, or would not be packed")
            .hint("check that it has no private key, and that no .gitignore excludes it"));
    }
    let files = listing.files.iter().map(|(name, _)| {
        let path = dir.join(name);
        let file = File {
            bytes: fs::read(&path).map_err(Error::file("read", &path))?,
            is_executable: path.metadata().is_ok_and(|it| it.mode() & 0o100 != 0),
        };
        Ok((name.clone(), file))
    });
    files.collect()
}

fn relative(dir: &Path, path: &Path) -> Result<String> {
    let text = path.strip_prefix(dir).ok().and_then(Path::to_str);
    text.map(str::to_owned).ok_or_else(|| {
        failed!("the name {} is not UTF-8", path.display()).hint("rename it, or ignore it in Git")
    })
}

fn is_clutter(path: &Path, name: &str) -> bool {
    CLUTTER.contains(&name)
        || name.ends_with(".egg-info")
        || CACHE_MARKERS.iter().any(|it| path.join(it).exists())
}

/// Why a file or folder must not enter the log.
fn secrecy(path: &Path, name: &str) -> Option<&'static str> {
    let has = |names: &[&str; 2]| names.iter().all(|name| path.join(name).exists());
    let ends_with = |endings: &[&str]| endings.iter().any(|ending| name.ends_with(ending));
    let is_events = name.starts_with("events-") && name.ends_with(".segment");
    if (name.starts_with(".env") || name.ends_with(".env")) && !ends_with(&EXAMPLE_ENDINGS) {
        Some("may contain secrets")
    } else if CREDENTIALS
        .iter()
        .any(|it| path.with_file_name(name).ends_with(it))
        || (name == "credentials.json" && has_secret_field(path))
    {
        Some("contains credentials")
    } else if ends_with(&KEY_ENDINGS) || has_private_key(path) {
        Some("contains a private key")
    } else if is_events || CLUSTER_MARKERS.iter().any(has) {
        Some("contains a cluster's data")
    } else {
        None
    }
}

fn has_secret_field(path: &Path) -> bool {
    let text = path
        .is_file()
        .then(|| fs::read_to_string(path).unwrap_or_default());
    text.is_some_and(|it| it.contains("\"private_key\"") || it.contains("\"client_secret\""))
}

/// Finds keys in PEM format, also inside JSON or code. A header without a key doesn't count.
fn has_private_key(path: &Path) -> bool {
    let is_small = |file: fs::Metadata| file.is_file() && file.len() <= KEY_FILE_BYTES_MAX;
    if !path.metadata().is_ok_and(is_small) {
        return false;
    }
    let text = fs::read_to_string(path).unwrap_or_default();
    text.split("-----BEGIN ").skip(1).any(|block| {
        let mut parts = block.split("-----");
        let (label, body) = (parts.next().unwrap_or(""), parts.next().unwrap_or(""));
        let mut words = body.split(|it: char| !it.is_ascii_alphanumeric() && !"+/".contains(it));
        label.contains("PRIVATE KEY") && words.any(|word| word.len() >= 60)
    })
}
