//! Keeps the temporary files of audits out of a node's disk reserve. On most servers, both are on the same disk.

use std::io;
use std::path::{Path, PathBuf};

/// The default of `limits.disk_reserve_bytes`. A command doesn't know the settings of the nodes on its machine.
const RESERVE_BYTES: u64 = 1 << 30;
/// Room for what the command and the node write between two checks.
const MARGIN_BYTES: u64 = 256 << 20;
/// The free space that temporary files leave on their disk.
pub(crate) const KEPT_FREE_BYTES: u64 = RESERVE_BYTES + MARGIN_BYTES;

/// The free bytes on the disk of a path; the largest number if they are unknown.
pub fn free_bytes(path: &Path) -> u64 {
    rustix::fs::statvfs(path).map_or(u64::MAX, |disk| disk.f_bavail.saturating_mul(disk.f_frsize))
}

/// Limits the temporary files of a command that cannot use memory instead.
#[derive(Debug)]
pub struct SpaceLimit {
    dir: PathBuf,
    kept_free_bytes: u64,
}

impl SpaceLimit {
    /// The limit for a directory or file to which the command has not written yet.
    pub fn of(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            kept_free_bytes: kept_free_bytes(free_bytes(dir)),
        }
    }

    /// Call this before each write.
    ///
    /// # Errors
    ///
    /// `StorageFull` if the files have reached the limit.
    pub fn check(&self) -> io::Result<()> {
        if free_bytes(&self.dir) >= self.kept_free_bytes {
            return Ok(());
        }
        let message = format!(
            "the temporary files in {} would leave less than {} MiB free, which a node on this disk may need; hint: set TMPDIR to a disk with more space",
            self.dir.display(),
            self.kept_free_bytes >> 20
        );
        Err(io::Error::new(io::ErrorKind::StorageFull, message))
    }
}

/// Small files must still fit on a small disk, such as a container's `/tmp`. So if the disk lacks the margin or the whole
/// reserve from the start, the command gets half of what there is of it.
fn kept_free_bytes(free_at_start: u64) -> u64 {
    match free_at_start.checked_sub(RESERVE_BYTES) {
        Some(spare) => RESERVE_BYTES + MARGIN_BYTES.min(spare / 2),
        None => free_at_start / 2,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_stays_free_and_a_small_disk_stays_usable() {
        for (free_mib, kept_mib) in [(100_000, 1_280), (1_124, 1_074), (1_024, 1_024), (48, 24)] {
            assert_eq!(kept_free_bytes(free_mib << 20), kept_mib << 20);
        }
    }

    #[test]
    fn the_error_names_the_variable() {
        let dir = tempfile::tempdir().unwrap();
        let mut limit = SpaceLimit::of(dir.path());
        limit.check().unwrap();
        limit.kept_free_bytes = u64::MAX;
        assert!(limit.check().unwrap_err().to_string().contains("TMPDIR"));
    }
}
