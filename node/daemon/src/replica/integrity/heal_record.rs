//! `heal.json` in the data directory, which tells the next start whether to replace the state with another node's copy.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use snakepit_raft::wall_clock_ms;

/// Minimum time between heals. If the state is corrupt again sooner, healing again wouldn't help.
const HEAL_INTERVAL_MIN_MS: u64 = 10 * 60_000;
/// The format version of `heal.json`.
const VERSION: u32 = 1;

/// The contents of `heal.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealRecord {
    /// The format version, which the first release didn't write. Adding a field doesn't change it, because missing
    /// fields get defaults.
    pub version: u32,
    /// Why the state must be replaced. Empty if no heal is pending.
    pub reason: String,
    /// When the state was last replaced, in Unix milliseconds; 0 for never.
    pub healed_ms: u64,
}

impl Default for HealRecord {
    fn default() -> Self {
        Self {
            version: VERSION,
            reason: String::new(),
            healed_ms: 0,
        }
    }
}

impl HealRecord {
    fn path(data_dir: &Path) -> PathBuf {
        data_dir.join("heal.json")
    }

    /// Reads the record. Returns an empty one if the file does not exist.
    pub fn read(data_dir: &Path) -> io::Result<Self> {
        let bytes = match std::fs::read(Self::path(data_dir)) {
            Ok(bytes) => bytes,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            Err(error) => return Err(error),
        };
        let record: Self = serde_json::from_slice(&bytes)?;
        if record.version <= VERSION {
            return Ok(record);
        }
        let message = format!(
            "heal.json has format version {}, but this build supports {VERSION}; hint: run the release that wrote it, or a newer one",
            record.version
        );
        Err(io::Error::new(io::ErrorKind::Unsupported, message))
    }

    pub(crate) fn write(&self, data_dir: &Path) -> io::Result<()> {
        snakepit_storage::identity::write_json(&Self::path(data_dir), self)
    }

    /// Requests a heal on the next start. Returns `false` if the node healed in the last ten minutes, because healing
    /// again wouldn't help.
    pub fn request(data_dir: &Path, reason: &str) -> io::Result<bool> {
        let mut record = Self::read(data_dir)?;
        // Ignore a time in the future, which can only come from a wrong clock.
        let since_ms = wall_clock_ms().checked_sub(record.healed_ms);
        if since_ms.is_some_and(|since_ms| since_ms < HEAL_INTERVAL_MIN_MS) {
            return Ok(false);
        }
        reason.clone_into(&mut record.reason);
        record.write(data_dir)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_other_releases_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let read = |text: &str| {
            std::fs::write(HealRecord::path(dir.path()), text).unwrap();
            HealRecord::read(dir.path())
        };
        let record = HealRecord {
            reason: "damage".into(),
            ..HealRecord::default()
        };
        assert_eq!(read(r#"{"reason":"damage"}"#).unwrap(), record);
        let newer = r#"{"version":1,"reason":"damage","healed_ms":0,"newer":[]}"#;
        assert_eq!(read(newer).unwrap(), record);
        let error = read(r#"{"version":2}"#).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::Unsupported);
    }

    #[test]
    fn healing_is_rate_limited() {
        let dir = tempfile::tempdir().unwrap();
        let request_after = |healed_ms: u64| {
            let record = HealRecord {
                healed_ms,
                ..HealRecord::default()
            };
            record.write(dir.path()).unwrap();
            HealRecord::request(dir.path(), "it is wrong").unwrap()
        };
        let now_ms = wall_clock_ms();
        assert!(!request_after(now_ms - 1_000));
        assert!(request_after(now_ms - 2 * HEAL_INTERVAL_MIN_MS));
        assert!(request_after(0), "it was never replaced");
        assert!(
            request_after(now_ms + 1_000 * HEAL_INTERVAL_MIN_MS),
            "the clock was ahead at the last replacement"
        );
    }
}
