//! The manifest of a snapshot: its files and its state.

use std::fs;
use std::io;
use std::path::{Component, Path};

use serde::{Deserialize, Serialize};
use snakepit_proto::files::file_error;
use snakepit_proto::hex;

use crate::error::{CodecError, damaged, invalid_input};
use crate::head::StateSummary;
use crate::identity::write_json;
use crate::records::{AppliedState, EntryId, MembershipRecord, SnapshotRef};

/// Name of the manifest in a snapshot's folder.
pub const MANIFEST_NAME: &str = "manifest.json";

/// The manifest format that this build reads and writes.
const FORMAT_VERSION: u32 = 1;

/// Maximum length of a snapshot id, in bytes.
pub const ID_BYTES_MAX: usize = 128;

/// Maximum number of files in a snapshot.
const FILES_MAX: usize = 100_000;

/// The manifest of a snapshot. It is written last, so its folder is complete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotManifest {
    /// Format of the manifest.
    pub format_version: u32,
    /// The id of the snapshot.
    pub id: String,
    /// The last applied entry.
    pub last: Option<EntryId>,
    /// The entry that set the membership.
    pub membership_id: Option<EntryId>,
    /// The membership.
    pub membership: MembershipRecord,
    /// The highest state machine version of all applied entries.
    pub machine_version: u32,
    /// Position of the last event.
    pub position: u64,
    /// Hash of the last event, hexadecimal.
    pub chain_head: String,
    /// All files except the manifest.
    pub files: Vec<SnapshotFile>,
}

/// One file of a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFile {
    /// Its name in the snapshot's folder, without a path.
    pub name: String,
    /// Its size in bytes.
    pub bytes: u64,
    /// BLAKE3 hash of its content, hexadecimal.
    pub blake3: String,
}

impl SnapshotManifest {
    pub(crate) fn new(id: &str, summary: &StateSummary, files: Vec<SnapshotFile>) -> Self {
        Self {
            format_version: FORMAT_VERSION,
            id: id.to_owned(),
            last: summary.applied.last,
            membership_id: summary.applied.membership_id,
            membership: summary.applied.membership.clone(),
            machine_version: summary.applied.machine_version,
            position: summary.chain.position,
            chain_head: hex(&summary.chain.hash),
            files,
        }
    }

    /// Read the manifest in a snapshot's folder.
    ///
    /// # Errors
    ///
    /// `NotFound` if the snapshot is incomplete, `InvalidData` if it is damaged, `Unsupported` if its format is
    /// unknown.
    pub fn read(folder: &Path) -> io::Result<Self> {
        let path = folder.join(MANIFEST_NAME);
        Self::decode(&fs::read(&path).map_err(file_error("read", &path))?)
    }

    /// Write the manifest into a folder whose other files are complete, and sync both.
    pub fn write(&self, folder: &Path) -> io::Result<()> {
        write_json(&folder.join(MANIFEST_NAME), self)
    }

    /// Encode the manifest as JSON, for sending it.
    pub fn encode(&self) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(self)?)
    }

    /// Decode a manifest, and check its version, its id and its files.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let invalid =
            |reason: String| damaged(format_args!("snapshot manifest is damaged: {reason}"));
        let json: serde_json::Value =
            serde_json::from_slice(bytes).map_err(|error| invalid(error.to_string()))?;
        let version = json
            .get("format_version")
            .and_then(serde_json::Value::as_u64)
            .unwrap_or(0);
        if version != u64::from(FORMAT_VERSION) {
            let version = u32::try_from(version).unwrap_or(u32::MAX);
            let what = "snapshot manifest";
            return Err(CodecError::unknown_version(what, version, FORMAT_VERSION).into());
        }
        let manifest: Self =
            serde_json::from_value(json).map_err(|error| invalid(error.to_string()))?;
        check_id(&manifest.id)?;
        if manifest.files.len() > FILES_MAX {
            return Err(invalid(format!(
                "it has {} files, the limit is {FILES_MAX}",
                manifest.files.len()
            )));
        }
        for file in &manifest.files {
            check_name(&file.name)?;
        }
        Ok(manifest)
    }

    /// The applied state that the snapshot contains.
    pub fn state(&self) -> AppliedState {
        AppliedState {
            last: self.last,
            membership_id: self.membership_id,
            membership: self.membership.clone(),
            machine_version: self.machine_version,
        }
    }

    /// Total size of all files, in bytes.
    pub fn bytes(&self) -> u64 {
        self.files
            .iter()
            .fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// The snapshot, which is in this folder.
    pub fn reference(&self, folder: &Path) -> SnapshotRef {
        SnapshotRef {
            id: self.id.clone(),
            path: folder.to_owned(),
            state: self.state(),
        }
    }
}

/// Refuse ids that are not plain folder names.
pub(crate) fn check_id(id: &str) -> io::Result<()> {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !id.is_empty() && id.len() <= ID_BYTES_MAX && id.bytes().all(plain) {
        return Ok(());
    }
    Err(invalid_input(format_args!(
        "{id:?} is not a valid snapshot id: use only letters, digits, - and _"
    )))
}

/// Refuse names that lead out of the folder or could replace the manifest.
pub(super) fn check_name(name: &str) -> io::Result<()> {
    let mut parts = Path::new(name).components();
    let plain = matches!(
        (parts.next(), parts.next()),
        (Some(Component::Normal(part)), None) if part == name
    );
    if plain && !name.starts_with(MANIFEST_NAME) {
        return Ok(());
    }
    Err(invalid_input(format_args!(
        "{name:?} is not a valid name for a file of a snapshot"
    )))
}
