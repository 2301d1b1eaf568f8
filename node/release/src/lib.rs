//! Packs a project as a release, and installs releases.
//!
//! A release travels as a bundle: a reproducible archive of the source, the locked dependencies and the pool's settings.

mod archive;
mod cache;
mod credentials;
mod disk;
mod environment;
mod exports;
mod git;
mod indexes;
mod lock;
mod metadata;
mod programs;
mod resolve;
mod review;
mod selection;
mod source;
mod versions;
mod workspace;

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use snakepit_report::{Error, Result, failed};

use crate::archive::{Archive, Files, MANIFEST};
pub use crate::cache::{Cache, Installed};
pub use crate::environment::Runtime;
pub use crate::resolve::Target;
use crate::selection::{Patterns, Selection};
pub use crate::source::Listing;
use crate::workspace::SIBLINGS;

/// Written by [`unpack`]. It is not part of a bundle.
const ORIGIN: &str = ".snakepit-release/origin.json";

/// Maximum size of a bundle, which is compressed.
pub const BYTES_MAX: usize = 16 << 20;

/// The SHA-256 of a bundle, which identifies a release.
pub type Digest = [u8; 32];

/// A packed project.
#[derive(Clone, Debug)]
pub struct Bundle {
    /// The compressed archive.
    pub bytes: Vec<u8>,
    /// The source files in it.
    pub listing: Listing,
    /// The commit that is checked out. Empty outside a Git repository.
    pub git_commit: String,
    /// Whether the project differs from this commit.
    pub is_dirty: bool,
    /// Warnings about the dependencies and the settings. The listing has those about files.
    pub warnings: Vec<String>,
    /// The versions that differ from the previous release, such as `httpx 0.27.2 -> 0.28.1`.
    pub changes: Vec<String>,
}

/// Where an unpacked release came from, so that deploying it to another cluster gives the same release.
#[derive(Default, Serialize, Deserialize)]
struct Origin {
    files: Vec<String>,
    /// The fingerprint of these files.
    source: String,
    git_commit: String,
    is_dirty: bool,
}

impl Origin {
    fn read(dir: &Path) -> Option<Self> {
        // With a repository of its own, the folder has become an ordinary project.
        let json = fs::read(dir.join(ORIGIN))
            .ok()
            .filter(|_| !dir.join(".git").exists());
        serde_json::from_slice(&json?).ok()
    }
}

/// What a bundle contains besides the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The settings of the pool.
    pub settings_json: String,
    /// The locked dependencies, as a requirements file.
    pub lock: String,
}

/// The project's own files that would be packed. Fails if one of them has a URL with credentials for a dependency.
pub fn list(dir: &Path) -> Result<Listing> {
    let dir = &dir.canonicalize().map_err(Error::file("read", dir))?;
    let (mut listing, origin) = (Listing::default(), Origin::read(dir).unwrap_or_default());
    listing.add(dir, "", &Selection::read(dir)?, &origin.files)?;
    Ok(listing)
}

/// Lock the dependencies of the project in `dir`, and pack it. The same input always gives the same bytes.
pub async fn pack(dir: &Path, settings_json: &str, target: &Target) -> Result<Bundle> {
    let dir = &dir.canonicalize().map_err(Error::file("read", dir))?;
    credentials::check_settings(settings_json)?;
    let (mut listing, selection) = (list(dir)?, Selection::read(dir)?);
    let mut source = source::read(&listing, |name| dir.join(name))?;
    let (lock, warnings) = resolve::lock(dir, &source, &selection.extras, target).await?;
    let siblings = add_siblings(dir, &lock, &selection, &mut listing, &mut source)?;
    for pattern in selection
        .include
        .chunks(1)
        .filter(|it| !it[0].starts_with('!'))
    {
        let matcher = Patterns::new(pattern)?;
        if !source.keys().any(|name| matcher.matches(name, false)) {
            return Err(failed!("{MANIFEST}: `include` has {}, but no such file is packed", pattern[0])
                .hint("correct or remove the pattern, or create the file; one that may contain secrets needs its exact path"));
        }
    }
    let (git_commit, is_dirty) = match Origin::read(dir) {
        Some(origin) => {
            let is_changed = !origin.git_commit.is_empty() && origin.source != source_key(&source);
            (origin.git_commit, origin.is_dirty || is_changed)
        }
        None => git::state(dir).map_or_else(Default::default, |(commit, is_dirty)| {
            let has_dirty_sibling = siblings
                .iter()
                .any(|it| git::state(it).is_some_and(|it| it.1));
            (
                commit,
                is_dirty || has_dirty_sibling || listing.includes_untracked,
            )
        }),
    };
    let changes = review::changes(&target.previous_lock, &lock);
    let settings_json = settings_json.to_owned();
    let contents = Contents {
        settings_json,
        lock,
    };
    let bytes = Archive { source, contents }.encode()?;
    if bytes.len() > BYTES_MAX {
        return Err(listing.too_large(&format!("{} MiB compressed", BYTES_MAX >> 20)));
    }
    Ok(Bundle {
        bytes,
        listing,
        git_commit,
        is_dirty,
        warnings,
        changes,
    })
}

/// Add the path dependencies from outside the project, and return their paths. Fails if any path dependency is missing.
fn add_siblings(
    dir: &Path,
    lock: &str,
    selection: &Selection,
    listing: &mut Listing,
    source: &mut Files,
) -> Result<Vec<PathBuf>> {
    let paths = || lock::packages(lock).filter_map(lock::Package::path);
    let is_missing = |path: &str, source: &Files| lock::files_in(source, path).next().is_none();
    let root = workspace::root(dir).unwrap_or(dir);
    let locate = |name: &str| match Path::new(name).strip_prefix(SIBLINGS) {
        Ok(sibling) if !dir.join(SIBLINGS).exists() => root.join(sibling),
        _ => dir.join(name),
    };
    let mut siblings = Vec::new();
    for path in paths().filter(|it| it.starts_with(SIBLINGS) && is_missing(it, source)) {
        listing.add(&locate(path), path, selection, &[])?;
        siblings.push(locate(path));
    }
    if !siblings.is_empty() {
        *source = source::read(listing, locate)?;
    }
    match paths().find(|path| is_missing(path, source)) {
        Some(path) => Err(failed!("the path dependency {path} would not be packed")
            .hint("list it in `include` in [tool.snakepit], and not in `exclude`")),
        None => Ok(siblings),
    }
}

fn source_key(source: &Files) -> String {
    fingerprint(
        source
            .iter()
            .flat_map(|(name, file)| [name.as_bytes(), &file.bytes]),
    )
}

/// The digest of a bundle.
pub fn digest(bytes: &[u8]) -> Digest {
    Sha256::digest(bytes).into()
}

/// Validate a whole bundle without writing anything. Blocks.
pub fn inspect(bytes: &[u8]) -> Result<Contents> {
    Ok(Archive::decode(bytes)?.contents)
}

/// Write the source into `dir`, which must be empty or absent. The lock, the settings and the release's Git state go
/// into its subfolder `.snakepit-release`. Blocks.
pub fn unpack(bytes: &[u8], dir: &Path, git_commit: &str, is_dirty: bool) -> Result {
    let archive = Archive::decode(bytes)?;
    if dir.read_dir().is_ok_and(|mut names| names.next().is_some()) {
        return Err(failed!("{} is not empty", dir.display()).hint("choose another directory"));
    }
    let origin = Origin {
        files: archive.source.keys().cloned().collect(),
        source: source_key(&archive.source),
        git_commit: git_commit.to_owned(),
        is_dirty,
    };
    let mut files = archive.into_files().into_iter();
    files.try_for_each(|(path, file)| file.write(dir, &path))?;
    let (path, json) = (dir.join(ORIGIN), serde_json::to_vec(&origin));
    fs::write(&path, json.map_err(Error::failed)?).map_err(Error::file("write", &path))
}

/// A short name for a list of values.
fn fingerprint<T: AsRef<[u8]>>(parts: impl IntoIterator<Item = T>) -> String {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(digest(part.as_ref()));
    }
    snakepit_proto::hex(&hasher.finalize()[..16])
}
