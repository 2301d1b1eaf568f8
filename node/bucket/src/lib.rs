//! Backups in S3-compatible storage. Wherever a path names a backup, these functions also accept an `s3://` URL.

mod bucket;
mod credentials;
mod url;

use std::io;
use std::path::Path;
use std::sync::Arc;

use snakepit_storage::file_store::{Opener, Store, local};
use snakepit_storage::{Backup, backup};

use self::bucket::Bucket;
use self::credentials::Credentials;
use self::url::BucketUrl;

/// Whether a path is the URL of a bucket.
pub fn is_url(path: &Path) -> bool {
    path.to_string_lossy().starts_with(url::SCHEME)
}

/// Check the form of a URL, without sending a request. The error does not repeat it, because it may contain a secret.
pub fn check_url(url: &str) -> io::Result<()> {
    BucketUrl::parse(url).map(drop)
}

/// The files in a bucket, or in a folder. This sends no request.
///
/// # Errors
///
/// `InvalidInput` if the URL is invalid, or the environment has no credentials.
pub fn open(path: &Path) -> io::Result<Store> {
    match is_url(path) {
        true => connect(BucketUrl::parse(&path.to_string_lossy())?),
        false => Ok(local(path)),
    }
}

/// [`open`], for a store that reads dropped events.
pub fn opener() -> Opener {
    Arc::new(open)
}

/// Whether a path leads to a backup or to one of its manifests. A bucket can hold nothing else.
pub fn is_backup(path: &Path) -> bool {
    is_url(path) || backup::is_backup(path)
}

/// Like [`Backup::open`], also in a bucket.
pub fn open_backup(path: &Path) -> io::Result<Backup> {
    if !is_url(path) {
        return Backup::open(path);
    }
    let mut url = BucketUrl::parse(&path.to_string_lossy())?;
    let manifest = url.take_manifest();
    Backup::open_in(&connect(url)?, manifest.as_deref())
}

fn connect(url: BucketUrl) -> io::Result<Store> {
    let credentials = Credentials::find(|name| std::env::var(name).ok())?;
    Ok(Arc::new(Bucket::new(url, credentials)?))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message.into())
}

#[cfg(test)]
mod tests;
