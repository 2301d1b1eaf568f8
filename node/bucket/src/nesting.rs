//! Finds backups and archives that lie inside others. After a removal of history, the operator deletes the old ones with
//! everything below them.

use std::io;
use std::path::{Path, PathBuf};

use crate::url::BucketUrl;
use crate::{invalid, is_url, open};

/// Whether a folder or a prefix holds segments of an event log.
pub fn has_events(place: &Path) -> io::Result<bool> {
    let files = open(place)?.list()?;
    Ok(files.keys().any(|name| name.ends_with(".segment")))
}

/// Check that a new backup or archive would not begin inside another one. Places that can't be listed are ignored,
/// because credentials are often limited to one prefix.
///
/// # Errors
///
/// `InvalidInput` if `place` has no events yet, but a folder or prefix above it has.
pub fn check_not_nested(place: &Path) -> io::Result<()> {
    if has_events(place).unwrap_or(true) {
        return Ok(());
    }
    let mut parents = parents(place)?.into_iter();
    match parents.find(|parent| has_events(parent).unwrap_or(false)) {
        None => Ok(()),
        Some(parent) => Err(invalid(format!(
            "{} is inside {}, which holds older events, and would be deleted with them; hint: choose a place beside it",
            place.display(),
            parent.display()
        ))),
    }
}

/// The absolute path without symbolic links, even if its last parts don't exist yet.
pub fn real_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let resolve = |existing: &Path| {
        let real = existing.canonicalize().ok()?;
        let rest = path.strip_prefix(existing).ok()?;
        Some(real.components().chain(rest.components()).collect())
    };
    let real = path.ancestors().find_map(resolve);
    real.unwrap_or(path)
}

/// The folders or prefixes above a place, the nearest first.
fn parents(place: &Path) -> io::Result<Vec<PathBuf>> {
    if !is_url(place) {
        let real = real_path(place);
        return Ok(real.ancestors().skip(1).map(Path::to_owned).collect());
    }
    let mut url = BucketUrl::parse(&place.to_string_lossy())?;
    let mut parents = Vec::new();
    while let Some(parent) = url.prefix.parent() {
        url.prefix = parent;
        parents.push(url.locate("").into());
    }
    Ok(parents)
}
