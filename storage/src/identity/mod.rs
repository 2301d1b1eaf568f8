//! The identity of a data directory, and the layout of its files.
//!
//! ```text
//! <data>/identity.json        cluster, node, incarnation, format
//! <data>/lock                 locked while a process has the directory open
//! <data>/raft/                RocksDB: the Raft log
//! <data>/raft.synced          the last synced write of the Raft log
//! <data>/raft.reinstated      lets the next start accept a log that has lost writes
//! <data>/state/current.json   number of the current generation of the state
//! <data>/state/<generation>/  RocksDB: events and rows
//! <data>/snapshots/<id>/      complete snapshots
//! <data>/archive/             segments of archived events, or a link to their folder
//! <data>/scratch/             RocksDB: the rows of a replay, while the leader verifies a base
//! <data>/keys/                keys of subjects
//! <data>/tools.json           cache: the tools that the node's pools last had
//! <data>/fleets.pb            cache: the tools that the workers of each fleet last had
//! <data>/checked.json         how far the running check of the stored events has come
//! <data>/restoring.json       instead of identity.json until a restore is complete
//! ```

mod error;
mod lock;

use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use snakepit_proto::files::{Readers, file_error, parent, replace_through, sync, sync_parent};

pub use self::error::IdentityError;
pub use self::lock::DataLock;

/// Version of the data directory layout that this build reads and writes.
pub const FORMAT_VERSION: u32 = 2;
/// The first version. Only a restore reads it.
pub(crate) const FIRST_FORMAT_VERSION: u32 = 1;

/// The reason why the directory of a removed node is retired. `identity.json` has only this text, so it never changes.
pub const REMOVED: &str = "the node was removed from its cluster";
/// How the reason begins if a restored cluster has retired a directory. It never changes either.
const REPLACED: &str = "a restored cluster has replaced this one";
/// How the reason begins if the cluster has lost commits that a directory has. It never changes either.
const DIVERGED: &str = "it has committed writes that the other nodes have lost";

/// Maximum length of a cluster id, in bytes.
pub const CLUSTER_ID_BYTES_MAX: usize = 128;

/// Paths in a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DataDir {
    root: PathBuf,
}

impl DataDir {
    /// The data directory at a path, which may not exist yet.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    /// The folder for temporary rows.
    pub(crate) fn scratch(&self) -> PathBuf {
        self.root.join("scratch")
    }

    /// The directory itself.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// The Raft log.
    pub fn raft(&self) -> PathBuf {
        self.root.join("raft")
    }

    /// The file that shows whether the Raft log has lost writes.
    pub(crate) fn sync_mark(&self) -> PathBuf {
        self.root.join("raft.synced")
    }

    /// The file that lets the next start accept a loss.
    pub fn reinstated(&self) -> PathBuf {
        self.root.join("raft.reinstated")
    }

    /// The generations of the state.
    pub fn state(&self) -> PathBuf {
        self.root.join("state")
    }

    /// The snapshots.
    pub fn snapshots(&self) -> PathBuf {
        self.root.join("snapshots")
    }

    /// Archived events: a folder, or a link to one.
    pub fn archive(&self) -> PathBuf {
        self.root.join("archive")
    }

    /// The keys of subjects.
    pub fn keys(&self) -> PathBuf {
        self.root.join("keys")
    }

    /// The file with the [`Identity`].
    pub fn identity(&self) -> PathBuf {
        self.root.join("identity.json")
    }

    /// The file with the identity until a restore is complete.
    pub(crate) fn unfinished(&self) -> PathBuf {
        self.root.join("restoring.json")
    }

    /// The lock file.
    pub fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }
}

/// The cluster and the node that a data directory belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Version of the directory layout.
    pub format_version: u32,
    /// The cluster.
    pub cluster_id: String,
    /// The node.
    pub node_id: u64,
    /// Creation time of the directory, milliseconds since 1970.
    pub created_ms: u64,
    /// Random id of this directory, 32 hexadecimal digits, recorded in the cluster's membership. A new directory gets
    /// a new id, so it cannot vote in place of a lost one.
    pub incarnation: String,
    /// Number of node starts with this directory. Of two copies, the one with fewer starts is refused.
    pub starts: u64,
    /// Why no node may start with this directory; empty if nodes may.
    pub retired: String,
    /// The id in the node's settings, if the cluster has given the node another one; otherwise 0.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub configured_id: u64,
    /// The highest rank of a restored cluster that has stopped this node; 0 if there is none. If the node was reinstated,
    /// this cluster does not stop it again.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub replaced_by: u64,
}

pub(crate) fn is_zero(number: &u64) -> bool {
    *number == 0
}

impl Identity {
    /// Read the identity of a data directory and check it, or create one in an empty directory. Each call counts as a
    /// start. `node_id` is 0 if the settings name none. `cluster_id` is only necessary in an empty directory. Take a [`DataLock`] first.
    ///
    /// # Errors
    ///
    /// Refuses directories of other clusters or nodes, retired ones, and unknown layouts.
    pub fn open_or_create(
        dir: &Path,
        node_id: u64,
        cluster_id: Option<&str>,
    ) -> Result<Self, IdentityError> {
        let data = DataDir::new(dir);
        make_dir(dir)?;
        if let Some(mut identity) = Self::read(dir)? {
            identity.check(dir, node_id, cluster_id)?;
            identity.starts += 1;
            write_json(&data.identity(), &identity)?;
            return Ok(identity);
        }
        if data.unfinished().exists() {
            let dir = dir.display().to_string();
            return Err(IdentityError::Unfinished { dir });
        }
        if data.raft().exists() || data.state().exists() {
            return Err(unreadable(dir, "the file is missing"));
        }
        let mut identity = Self::new(node_id, cluster_id.unwrap_or_default())?;
        identity.starts = 1;
        write_json(&data.identity(), &identity)?;
        Ok(identity)
    }

    /// The identity of a new directory.
    pub fn new(node_id: u64, cluster_id: &str) -> Result<Self, IdentityError> {
        // A line break would damage signed checkpoints, which have one line for the id.
        let is_valid = (1..=CLUSTER_ID_BYTES_MAX).contains(&cluster_id.len())
            && !cluster_id.contains(char::is_control);
        if !is_valid {
            return Err(IdentityError::NoClusterId(cluster_id.to_owned()));
        }
        Ok(Self {
            format_version: FORMAT_VERSION,
            cluster_id: cluster_id.to_owned(),
            // Without an id, the node uses the first one until a cluster gives it another.
            node_id: node_id.max(1),
            created_ms: now_ms(),
            incarnation: uuid::Uuid::new_v4().simple().to_string(),
            ..Self::default()
        })
    }

    /// Retire a directory: no node can start with it any more.
    pub fn retire(dir: &Path, reason: &str) -> Result<(), IdentityError> {
        assert!(
            !reason.is_empty(),
            "an empty reason would reinstate the directory"
        );
        Self::change(dir, |identity| identity.retired = reason.to_owned())
    }

    /// Undo [`Self::retire`].
    pub(crate) fn reinstate(dir: &Path) -> Result<(), IdentityError> {
        Self::change(dir, |identity| identity.retired.clear())
    }

    /// Retire a directory because a restored cluster with this rank answers at the address of a member.
    pub fn retire_replaced(dir: &Path, rank: u64, address: &str) -> Result<(), IdentityError> {
        Self::change(dir, |identity| {
            identity.retired = format!("{REPLACED}, and answers at {address}");
            identity.replaced_by = rank;
        })
    }

    /// Retire a directory because the cluster contradicts its commits. This can't be undone.
    pub fn retire_diverged(dir: &Path, conflict: &str) -> Result<(), IdentityError> {
        Self::retire(dir, &format!("{DIVERGED} ({conflict})"))
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.retired.starts_with(DIVERGED)
    }

    /// Fails after [`Self::retire_diverged`].
    pub(crate) fn check_not_diverged(&self, dir: &Path) -> Result<(), IdentityError> {
        match self.is_diverged() {
            true => Err(IdentityError::Diverged {
                dir: dir.display().to_string(),
                node: self.node_id,
                reason: self.retired.clone(),
            }),
            false => Ok(()),
        }
    }

    /// The incarnation of a directory, also during a restore; empty if it has none.
    pub(crate) fn incarnation_in(data: &DataDir) -> io::Result<String> {
        let finished = read_if_exists(&data.identity())?;
        let bytes = finished.or(read_if_exists(&data.unfinished())?);
        let identity = bytes.and_then(|bytes| serde_json::from_slice::<Self>(&bytes).ok());
        Ok(identity.unwrap_or_default().incarnation)
    }

    /// Give an empty directory the id that a cluster has chosen for it. `configured_id` is the one in the settings.
    pub fn take_id(dir: &Path, id: u64, configured_id: u64) -> Result<(), IdentityError> {
        Self::change(dir, |identity| {
            (identity.node_id, identity.configured_id) = (id, configured_id);
        })
    }

    /// Create the identity of a directory that a cluster already knows.
    pub fn create(&self, dir: &Path) -> Result<(), IdentityError> {
        make_dir(dir)?;
        Ok(write_json(&DataDir::new(dir).identity(), self)?)
    }

    fn change(dir: &Path, change: impl FnOnce(&mut Self)) -> Result<(), IdentityError> {
        let identity = Self::read(dir)?;
        let mut identity = identity.ok_or_else(|| unreadable(dir, "the file is missing"))?;
        change(&mut identity);
        Ok(write_json(&DataDir::new(dir).identity(), &identity)?)
    }

    /// The identity of a data directory, or `None` if it has none.
    pub fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        Self::read_from(dir, FORMAT_VERSION)
    }

    /// Like [`Self::read`], for directories of all releases. Those of the first one have no incarnation.
    pub(crate) fn read_any(dir: &Path) -> Result<Option<Self>, IdentityError> {
        Self::read_from(dir, FIRST_FORMAT_VERSION)
    }

    /// Read an identity whose format is not older than `oldest`.
    fn read_from(dir: &Path, oldest: u32) -> Result<Option<Self>, IdentityError> {
        let path = DataDir::new(dir).identity();
        let Some(bytes) = read_if_exists(&path)? else {
            return Ok(None);
        };
        let mut json: serde_json::Value =
            serde_json::from_slice(&bytes).map_err(|error| unreadable(dir, error))?;
        // Check the version first: the other fields depend on it.
        let version = json
            .get("format_version")
            .and_then(serde_json::Value::as_u64);
        let version = version.ok_or_else(|| unreadable(dir, "it has no format_version"))?;
        let version = u32::try_from(version).unwrap_or(u32::MAX);
        if !(oldest..=FORMAT_VERSION).contains(&version) {
            return Err(IdentityError::UnknownFormat {
                dir: dir.display().to_string(),
                version,
            });
        }
        if version == FIRST_FORMAT_VERSION {
            json["incarnation"] = "".into();
            json["starts"] = 0.into();
            json["retired"] = "".into();
        }
        serde_json::from_value(json)
            .map(Some)
            .map_err(|error| unreadable(dir, error))
    }

    fn check(&self, dir: &Path, node_id: u64, cluster: Option<&str>) -> Result<(), IdentityError> {
        self.check_not_diverged(dir)?;
        let dir = dir.display().to_string();
        if let Some(configured) = cluster
            && configured != self.cluster_id
        {
            let (actual, configured) = (self.cluster_id.clone(), configured.to_owned());
            return Err(IdentityError::OtherCluster {
                dir,
                actual,
                configured,
            });
        }
        if ![0, self.node_id, self.configured_id].contains(&node_id) {
            return Err(IdentityError::OtherNode {
                dir,
                actual: self.node_id,
                configured: node_id,
            });
        }
        if !self.retired.is_empty() {
            let (node, reason) = (self.node_id, self.retired.clone());
            if reason == REMOVED {
                return Err(IdentityError::Removed { dir });
            }
            if reason.starts_with(REPLACED) {
                return Err(IdentityError::Replaced { dir, reason });
            }
            return Err(IdentityError::Retired { dir, node, reason });
        }
        Ok(())
    }
}

fn unreadable(dir: &Path, reason: impl std::fmt::Display) -> IdentityError {
    IdentityError::Unreadable {
        dir: dir.display().to_string(),
        reason: reason.to_string(),
    }
}

pub(crate) fn now_ms() -> u64 {
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Deny other users access to a data directory, which contains all values. Volumes of containers belong to root, so the
/// node cannot change their permissions. There, the folders in the directory are private, as [`make_dir`] creates them.
/// Kubernetes gives its group access to them again at each start.
pub(crate) fn make_private(path: &Path) -> io::Result<()> {
    let metadata = fs::metadata(path).map_err(file_error("read the permissions of", path))?;
    if metadata.mode() & 0o077 == 0 {
        return Ok(());
    }
    match fs::set_permissions(path, fs::Permissions::from_mode(0o700)) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => return Ok(()),
        result => {
            result.map_err(file_error("change the permissions of", path))?;
            tracing::warn!(path = %path.display(), "other users had access to the data directory; only its owner has access now");
            return Ok(());
        }
    }
    for entry in fs::read_dir(path).map_err(file_error("read", path))? {
        let folder = entry?.path();
        // Folders of other users, such as `lost+found`, stay as they are.
        if folder.is_dir() && !folder.is_symlink() {
            let _ = fs::set_permissions(&folder, fs::Permissions::from_mode(0o700));
        }
    }
    tracing::info!(path = %path.display(), "the data directory belongs to another user; only the folders in it are private");
    Ok(())
}

/// Create a directory and its parents for this user only. Each new name is synced, because a power failure could
/// otherwise remove the directory with its files.
pub(crate) fn make_dir(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }
    make_dir(parent(path))?;
    match fs::DirBuilder::new().mode(0o700).create(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            return Err(file_error("create directory", path)(error));
        }
        _ => {}
    }
    sync_parent(path)
}

/// Read a file; `None` if it does not exist.
pub(crate) fn read_if_exists(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match fs::read(path) {
        Ok(bytes) => Ok(Some(bytes)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(file_error("read", path)(error)),
    }
}

/// Replace a JSON file atomically: after a crash it has either the old or the new content.
pub fn write_json<T: Serialize>(path: &Path, value: &T) -> io::Result<()> {
    let mut bytes = serde_json::to_vec_pretty(value)?;
    bytes.push(b'\n');
    replace_file(path, &bytes, Readers::Usual)
}

/// Replace a file of a data directory atomically and durably.
pub(crate) fn replace_file(path: &Path, bytes: &[u8], readers: Readers<'_>) -> io::Result<()> {
    // Only one process writes here, so a file with this name is left from a crash.
    let temporary = path.with_added_extension("tmp");
    let _ = fs::remove_file(&temporary);
    replace_through(&temporary, path, bytes, readers)?;
    sync_parent(path)
}

/// Store archived events in another folder: `archive` becomes a link to `target`. Does nothing if `target` is empty.
///
/// # Errors
///
/// `AlreadyExists` if `archive` is a folder that is not empty, or a link to a different folder.
pub fn link_archive(data: &Path, target: &Path) -> io::Result<()> {
    if target.as_os_str().is_empty() {
        return Ok(());
    }
    make_dir(target)?;
    let target = target.canonicalize().map_err(file_error("find", target))?;
    let link = DataDir::new(data).archive();
    match fs::symlink_metadata(&link) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(file_error("read", &link)(error)),
        Ok(_) if link.canonicalize().is_ok_and(|current| current == target) => return Ok(()),
        // `remove_dir` fails if the folder is not empty.
        Ok(metadata) if metadata.is_dir() && fs::remove_dir(&link).is_ok() => {}
        Ok(_) => {
            let message = format!(
                "{} is in use, but audit.archive_dir is {}; hint: stop the node, move all files to the new folder, and remove the old one",
                link.display(),
                target.display()
            );
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, message));
        }
    }
    std::os::unix::fs::symlink(&target, &link).map_err(file_error("create", &link))?;
    sync(data)
}
