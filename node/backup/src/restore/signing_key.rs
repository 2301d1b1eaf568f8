//! Gives the restored node the key that signs checkpoints.

use std::io;
use std::path::Path;

use snakepit_evidence::checkpoint::{Checkpoint, SigningKey};
use snakepit_report::{Notes, tell};
use snakepit_storage::restore::RestoreSource;

use super::owner::FileOwner;
use crate::keys::SIGNING_KEY;

/// Whether a file has the key that has signed a backup. `None` if the source has no signature.
pub(super) fn has_signed(key: &Path, source: &RestoreSource) -> Option<bool> {
    let RestoreSource::Backup(backup) = source else {
        return None;
    };
    let note = Some(&backup.manifest().checkpoint).filter(|note| !note.is_empty())?;
    let key = SigningKey::load(key);
    Some(key.is_ok_and(|key| Checkpoint::open(note, &key.verifying()).is_ok()))
}

/// Copy the key from a folder with keys to the file that the settings name, unless this exists.
pub(super) fn provide(
    keys: Option<&Path>,
    source: &RestoreSource,
    target: &Path,
    owner: Option<FileOwner>,
    notes: Notes,
) -> io::Result<()> {
    if target.as_os_str().is_empty() {
        return Ok(());
    }
    let shown = target.display();
    let Some(copy) = keys
        .map(|keys| keys.join(SIGNING_KEY))
        .filter(|copy| copy.exists())
    else {
        if !target.exists() {
            tell!(
                notes,
                "warning: the node cannot start without {shown}, the checkpoint signing key\nhint: copy it there, or create a new one with `snakepit log keygen`"
            );
        }
        return Ok(());
    };
    if !target.exists() {
        let copied = SigningKey::load(&copy).and_then(|key| key.save(target));
        copied.map_err(|error| {
            io::Error::other(format!(
                "cannot copy {} to {shown}: {error}",
                copy.display()
            ))
        })?;
        tell!(notes, "the checkpoint signing key was copied to {shown}");
        owner.inspect(|owner| owner.give(target, notes));
    }
    if has_signed(target, source) == Some(false) {
        tell!(
            notes,
            "warning: {shown} is not the key that signed this backup\nhint: to keep using the old key, put it there before you start the node"
        );
    }
    Ok(())
}
