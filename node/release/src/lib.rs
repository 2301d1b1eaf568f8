//! Packs a project as a release, and installs releases.
//!
//! A release travels as a bundle: a reproducible archive of the source, the locked dependencies and the pool's settings.

mod archive;
mod cache;
mod credentials;
mod disk;
mod environment;
mod lock;
mod programs;
mod resolve;
mod runtime;
mod source;
mod versions;

use std::path::Path;

use sha2::{Digest as _, Sha256};
use snakepit_evidence::{Error, Result, failed};

use crate::archive::Archive;

pub use crate::cache::{Cache, Installed};
pub use crate::resolve::Target;
pub use crate::runtime::Runtime;
pub use crate::source::{Listing, list};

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
}

/// What a bundle contains besides the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contents {
    /// The settings of the pool.
    pub settings_json: String,
    /// The locked dependencies, as a requirements file.
    pub lock: String,
}

/// Lock the dependencies of the project in `dir`, and pack it. The same input always gives the same bytes.
pub async fn pack(dir: &Path, settings_json: &str, target: &Target) -> Result<Bundle> {
    let dir = &dir.canonicalize().map_err(Error::file("read", dir))?;
    let listing = list(dir)?;
    let source = source::read(dir, &listing)?;
    let (lock, git) = tokio::join!(resolve::lock(dir, &source, target), git_state(dir));
    let contents = Contents {
        settings_json: settings_json.to_owned(),
        lock: lock?,
    };
    let bytes = Archive { source, contents }.encode()?;
    if bytes.len() > BYTES_MAX {
        return Err(listing.too_large(&format!("{} MiB compressed", BYTES_MAX >> 20)));
    }
    let (git_commit, is_dirty) = git.unwrap_or_default();
    Ok(Bundle {
        bytes,
        listing,
        git_commit,
        is_dirty,
    })
}

async fn git_state(dir: &Path) -> Option<(String, bool)> {
    let mut git = programs::command("git");
    git.current_dir(dir).env("GIT_OPTIONAL_LOCKS", "0");
    git.args(["status", "--porcelain=v2", "--branch", "-unormal", "."]);
    let status = programs::run(git).await.ok()?;
    let mut lines = status.lines();
    let commit = lines.next()?.strip_prefix("# branch.oid ")?;
    let is_dirty = lines.any(|line| !line.starts_with('#'));
    (commit != "(initial)").then(|| (commit.to_owned(), is_dirty))
}

/// The digest of a bundle.
pub fn digest(bytes: &[u8]) -> Digest {
    Sha256::digest(bytes).into()
}

/// Validate a whole bundle without writing anything. Blocks.
pub fn inspect(bytes: &[u8]) -> Result<Contents> {
    Ok(Archive::decode(bytes)?.contents)
}

/// Write the source into `dir`, which must be empty or absent. The lock and the settings go into its subfolder
/// `.snakepit-release`. Blocks.
pub fn unpack(bytes: &[u8], dir: &Path) -> Result {
    let archive = Archive::decode(bytes)?;
    if dir.read_dir().is_ok_and(|mut names| names.next().is_some()) {
        return Err(failed!("{} is not empty", dir.display()).hint("choose another directory"));
    }
    let mut files = archive.into_files().into_iter();
    files.try_for_each(|(path, file)| file.write(dir, &path))
}

/// A short name for a list of values.
fn fingerprint<T: AsRef<[u8]>>(parts: impl IntoIterator<Item = T>) -> String {
    let mut hasher = Sha256::new();
    for part in parts {
        hasher.update(digest(part.as_ref()));
    }
    snakepit_proto::hex(&hasher.finalize()[..16])
}
