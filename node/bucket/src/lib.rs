//! Backups in S3-compatible storage. Wherever a path names a backup, these functions also accept an `s3://` URL.

mod bucket;
mod credentials;
mod nesting;
mod url;

use std::io;
use std::path::Path;
use std::sync::Arc;

use snakepit_storage::file_store::{Opener, Store, local};
use snakepit_storage::{Backup, backup};

use self::bucket::{Bucket, Timeouts};
pub use self::nesting::{check_not_nested, has_events, real_path};
use self::url::BucketUrl;

/// Whether a path is the URL of a bucket.
pub fn is_url(path: &Path) -> bool {
    path.to_string_lossy().starts_with(url::SCHEME)
}

/// Check the form of a URL, without sending a request. The error does not repeat it, because it may contain a secret.
pub fn check_url(url: &str) -> io::Result<()> {
    BucketUrl::parse(url).map(drop)
}

/// The files in a bucket, or in a folder. This sends no request. Failures are reported soon, as a node needs it.
///
/// # Errors
///
/// `InvalidInput` if the URL is invalid, or the environment has no credentials.
pub fn open(path: &Path) -> io::Result<Store> {
    open_with(path, Timeouts::NODE)
}

/// Like [`open`], but requests are retried for minutes during an outage.
pub fn open_for_command(path: &Path) -> io::Result<Store> {
    open_with(path, Timeouts::COMMAND)
}

fn open_with(path: &Path, timeouts: Timeouts) -> io::Result<Store> {
    match is_url(path) {
        true => connect(BucketUrl::parse(&path.to_string_lossy())?, timeouts),
        false => Ok(local(path)),
    }
}

/// [`open`], for a node that reads dropped events.
pub fn opener() -> Opener {
    Arc::new(open)
}

/// Whether a path leads to a backup or to one of its manifests. A bucket can hold nothing else.
pub fn is_backup(path: &Path) -> bool {
    is_url(path) || backup::is_backup(path)
}

/// Whether a backup's path names one manifest, and not the whole folder.
pub fn is_manifest(path: &Path) -> bool {
    match BucketUrl::parse(&path.to_string_lossy()) {
        Ok(mut url) => url.take_manifest().is_some(),
        Err(_) => !path.is_dir(),
    }
}

/// Like [`Backup::open`], also in a bucket. For commands.
pub fn open_backup(path: &Path) -> io::Result<Backup> {
    if !is_url(path) {
        return Backup::open(path);
    }
    let mut url = BucketUrl::parse(&path.to_string_lossy())?;
    let manifest = url.take_manifest();
    Backup::open_in(&connect(url, Timeouts::COMMAND)?, manifest.as_deref())
}

fn connect(url: BucketUrl, timeouts: Timeouts) -> io::Result<Store> {
    let environment = Arc::new(|name: &str| std::env::var(name).ok());
    Ok(Arc::new(Bucket::new(url, environment, timeouts)?))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.into())
}

#[cfg(test)]
mod tests;
