//! Manifests: each describes a file with events, and says which events come before them.

use std::io::{self, Write as _};
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::{unreadable, unusable};
use crate::codec::meta::ChainMeta;
use crate::error::CodecError;
use crate::file_store::Store;
use crate::identity::is_zero;
use crate::lineage::History;
use crate::state_store::LogHead;
use crate::tree::{Frontier, Hash};

/// The format of most manifests.
const FIRST_FORMAT_VERSION: u32 = 1;
/// The format for logs with removed events. It has the same fields, and only keeps earlier releases away.
const FORMAT_VERSION: u32 = 2;

/// Size of the largest file that can be a manifest, in bytes.
pub(super) const BYTES_MAX: u64 = 1 << 20;

/// Name of the field that protects all others.
const CHECKSUM: &str = "checksum";

/// The manifest of a backup. Hashes are hexadecimal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Its own name in the folder.
    #[serde(skip)]
    pub name: String,
    /// Format of the manifest.
    pub format_version: u32,
    /// The release that wrote it.
    pub release: String,
    /// Id of the cluster.
    pub cluster_id: String,
    /// The moment of the backup in UTC, for example `2026-12-22T02:00:07.120Z`.
    pub time: String,
    /// Position of the last event, and number of events up to here.
    pub position: u64,
    /// Time of the last event, milliseconds since 1970.
    pub last_event_ms: u64,
    /// Chain hash of the last event.
    pub chain_hash: String,
    /// Root of the Merkle tree of all events up to here.
    pub root: String,
    /// Roots of the perfect subtrees that form this tree, the largest first.
    pub peaks: Vec<String>,
    /// The signed checkpoint of this tree; empty without a signing key, or if the tree needs lost events.
    pub checkpoint: String,
    /// Position of the first event in the file.
    pub first: u64,
    /// Name of the file with the events.
    pub file: String,
    /// Size of the file in bytes.
    pub bytes: u64,
    /// SHA-256 of the file.
    pub sha256: String,
    /// Name of the manifest with the events before `first`. `None` if there are none, or if they were lost.
    pub previous: Option<String>,
    /// Chain hash of the event before `first`. This links the files, so their names do not matter.
    #[serde(default)]
    pub previous_hash: String,
    /// Number of the run in its folder, if this is the last manifest of the run; otherwise 0.
    #[serde(default)]
    pub sequence: u64,
    /// The history of the cluster, if it has said which one it has.
    #[serde(default)]
    pub history: Option<History>,
    /// The addresses of its nodes for clients.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The next run first rereads the files after this position.
    #[serde(default)]
    pub reread: u64,
    /// The seconds between the uploads of the leader that wrote it; 0 if `snakepit backup` did.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub interval_s: u64,
    /// Whether the leader deletes it and its file, once a larger file has these events.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_tail: bool,
}

/// The position and the chain hash of an event. Files that have the same end have the same events.
pub(super) type End = (u64, String);

impl Manifest {
    /// The tree and the hash chain of all events up to here.
    ///
    /// # Errors
    ///
    /// If a hash is damaged.
    pub fn head(&self) -> io::Result<LogHead> {
        Ok(log_head(&self.chain()?))
    }

    pub(super) fn end(&self) -> End {
        (self.position, self.chain_hash.clone())
    }

    /// The end of the events before those of the file.
    pub(super) fn start(&self) -> End {
        (self.first - 1, self.previous_hash.clone())
    }

    pub(super) fn chain(&self) -> io::Result<ChainMeta> {
        let unusable = |reason: &str| unusable(&self.name, reason);
        let hash = |text: &String| match blake3::Hash::from_hex(text) {
            Ok(hash) => Ok(Hash::from(hash)),
            Err(_) => Err(unusable("a hash is damaged")),
        };
        let peaks: io::Result<_> = self.peaks.iter().map(hash).collect();
        let tree = Frontier::of(self.position, peaks?);
        let root = hash(&self.root)?;
        let tree = tree.filter(|tree| tree.root() == root);
        Ok(ChainMeta {
            position: self.position,
            hash: hash(&self.chain_hash)?,
            tree: tree.ok_or_else(|| unusable("its tree is damaged"))?,
        })
    }

    /// Read a manifest. `None` if it is incomplete, because the run that wrote it was interrupted.
    pub(super) fn read(store: &Store, name: &str, size: u64) -> io::Result<Option<Self>> {
        let path = store.locate(name);
        if size > BYTES_MAX {
            return Err(unusable(&path, "it is too large for a manifest"));
        }
        let mut bytes = vec![0; size as usize];
        let file = store.open(name, size);
        let read = file.and_then(|file| file.read_range(&mut bytes, 0));
        read.map_err(unreadable(&path))?;
        let mut json: serde_json::Value = match serde_json::from_slice(&bytes) {
            Err(error) if error.is_eof() => return Ok(None),
            json => json.map_err(|error| unusable(&path, error))?,
        };
        // Manifests of earlier releases have no checksum.
        let recorded = json
            .as_object_mut()
            .and_then(|fields| fields.remove(CHECKSUM));
        if recorded.is_some_and(|recorded| recorded != checksum(&mut json)) {
            return Err(unusable(&path, "its content has changed"));
        }
        let version = json["format_version"].as_u64();
        let version = version.ok_or_else(|| unusable(&path, "it has no format_version"))?;
        if !(FIRST_FORMAT_VERSION.into()..=FORMAT_VERSION.into()).contains(&version) {
            let version = u32::try_from(version).unwrap_or(u32::MAX);
            return Err(CodecError::unknown_version(path, version, FORMAT_VERSION).into());
        }
        let manifest = serde_json::from_value(json).map_err(|error| unusable(&path, error))?;
        let manifest = Self {
            name: name.to_owned(),
            ..manifest
        };
        let previous = manifest.previous.as_deref();
        let are_plain = is_plain(&manifest.file) && previous.is_none_or(is_plain);
        if !are_plain {
            return Err(unusable(&path, "it names a file in another folder"));
        }
        if !(1..=manifest.position).contains(&manifest.first) {
            return Err(unusable(&path, "its content has changed"));
        }
        manifest.chain()?;
        Ok(Some(manifest))
    }

    /// Write the manifest. Its name must be new.
    pub(super) fn write(&self, store: &Store) -> io::Result<()> {
        let mut json = serde_json::to_value(self)?;
        json[CHECKSUM] = checksum(&mut json).into();
        let json = serde_json::to_string_pretty(&json)? + "\n";
        let mut file = store.create(&self.name)?;
        file.write_all(json.as_bytes())?;
        file.finish()
    }
}

/// The oldest format for the manifests of a history.
pub(super) fn format_version(history: Option<&History>) -> u32 {
    match history.is_some_and(|history| !history.removals.is_empty()) {
        true => FORMAT_VERSION,
        false => FIRST_FORMAT_VERSION,
    }
}

/// The checksum of all other fields of a manifest, also of those that only later releases know.
fn checksum(json: &mut serde_json::Value) -> String {
    json.sort_all_objects();
    format!("{:08x}", crc32c::crc32c(json.to_string().as_bytes()))
}

/// The chain after a manifest, or before the first event.
pub(super) fn chain_after(manifest: Option<&Manifest>) -> io::Result<ChainMeta> {
    manifest.map_or_else(|| Ok(ChainMeta::default()), Manifest::chain)
}

pub(super) fn log_head(chain: &ChainMeta) -> LogHead {
    LogHead {
        size: chain.position,
        root: chain.tree.root(),
        peaks: chain.tree.peaks().to_vec(),
        chain_hash: chain.hash,
    }
}

/// Whether a name leads to a file in the same folder.
fn is_plain(name: &str) -> bool {
    Path::new(name).file_name() == Some(name.as_ref())
}

/// The position in the name of a manifest. `None` if it is another file.
pub(super) fn position_in_name(name: &str) -> Option<u64> {
    let (_, rest) = name.strip_suffix(".json")?.split_once("Z-")?;
    rest.split_once('-')?.0.parse().ok()
}
