//! The folder that contains a node's snapshots.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::{fs, io};

use rocksdb::DB;
use rocksdb::checkpoint::Checkpoint;
use snakepit_proto::files::{file_error, sync, sync_parent};

use super::files::{hash_file, is_immutable};
use super::manifest::{MANIFEST_NAME, SnapshotFile, SnapshotManifest, check_id};
use crate::error::rocksdb_error;
use crate::head::StateSummary;
use crate::identity::make_dir;
use crate::priority::Priority;
use crate::records::{EntryId, SnapshotRef};
use crate::sync::lock;

const BUILDING_SUFFIX: &str = ".tmp";
const STAGING_SUFFIX: &str = ".staging";

/// What to do with other complete snapshots when a new one is taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OtherSnapshots {
    /// Keep the last one, because another node may be receiving it.
    KeepLast,
    /// Delete all, because they keep deleted data on the disk.
    Delete,
}

/// The steps of an installation, in order. A test can stop after each step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InstallStep {
    /// The received files match the manifest.
    Verified,
    /// The received files are on disk.
    Synced,
    /// The new generation has all files.
    Linked,
    /// The new generation was opened and matches the manifest.
    Opened,
    /// The new generation is the current one.
    Switched,
    /// The received folder has become the current snapshot.
    Adopted,
}

impl InstallStep {
    #[cfg(test)]
    pub(crate) const ALL: [Self; 6] = [
        Self::Verified,
        Self::Synced,
        Self::Linked,
        Self::Opened,
        Self::Switched,
        Self::Adopted,
    ];
}

/// The snapshots of a node.
pub(crate) struct SnapshotFolder {
    dir: PathBuf,
    current: Arc<Mutex<Option<SnapshotRef>>>,
    /// Hashes of immutable files by name and size, so that each file is hashed only once.
    hashes: BTreeMap<(String, u64), String>,
}

impl SnapshotFolder {
    /// Open the folder and clean up after a crash. If a crash interrupted the installation of the snapshot
    /// `installed`, move it out of staging now.
    pub(crate) fn open(dir: &Path, installed: Option<&str>) -> io::Result<Self> {
        make_dir(dir)?;
        if let Some(id) = installed {
            check_id(id)?;
            let staged = dir.join(format!("{id}{STAGING_SUFFIX}"));
            if !dir.join(id).exists() && SnapshotManifest::read(&staged).is_ok() {
                fs::rename(&staged, dir.join(id)).map_err(file_error("rename", &staged))?;
                sync(dir)?;
            }
        }
        for (name, path) in folders(dir)? {
            if name.ends_with(BUILDING_SUFFIX) {
                fs::remove_dir_all(&path).map_err(file_error("remove", &path))?;
            }
        }
        let mut this = Self {
            dir: dir.to_owned(),
            current: Arc::default(),
            hashes: BTreeMap::new(),
        };
        if let Some(manifest) = this.complete_snapshots()?.pop() {
            this.make_current(manifest);
        }
        Ok(this)
    }

    pub(crate) fn current(&self) -> Option<SnapshotRef> {
        lock(&self.current).clone()
    }

    /// The current snapshot, for readers that must not wait while the next one is being hashed.
    pub(crate) fn share_current(&self) -> Arc<Mutex<Option<SnapshotRef>>> {
        Arc::clone(&self.current)
    }

    /// Move identical files of other received snapshots to the staging folder of this one. So a node that cannot keep
    /// up receives less each time.
    pub(crate) fn reuse_received(&self, manifest: &SnapshotManifest) -> io::Result<()> {
        check_id(&manifest.id)?;
        let target = self.dir.join(format!("{}{STAGING_SUFFIX}", manifest.id));
        for (name, folder) in folders(&self.dir)? {
            if !name.ends_with(STAGING_SUFFIX) || folder == target {
                continue;
            }
            make_dir(&target)?;
            for entry in &manifest.files {
                let (source_path, target_path) =
                    (folder.join(&entry.name), target.join(&entry.name));
                let is_complete =
                    fs::metadata(&source_path).is_ok_and(|metadata| metadata.len() == entry.bytes);
                if is_complete && !target_path.exists() && hash_file(&source_path)? == entry.blake3
                {
                    fs::rename(&source_path, &target_path)
                        .map_err(file_error("rename", &source_path))?;
                }
            }
        }
        Ok(())
    }

    /// Create the folder for receiving a snapshot, and delete those of other snapshots.
    pub(crate) fn staging(&self, id: &str) -> io::Result<PathBuf> {
        check_id(id)?;
        let staging_name = format!("{id}{STAGING_SUFFIX}");
        for (name, path) in folders(&self.dir)? {
            if name.ends_with(STAGING_SUFFIX) && name != staging_name {
                fs::remove_dir_all(&path).map_err(file_error("remove", &path))?;
            }
        }
        let path = self.dir.join(staging_name);
        make_dir(&path)?;
        Ok(path)
    }

    /// Create hard links to all files of the state. Nothing may be applied meanwhile.
    pub(crate) fn checkpoint(&self, db: &DB, id: &str) -> io::Result<PathBuf> {
        let path = self.dir.join(format!("{id}{BUILDING_SUFFIX}"));
        Checkpoint::new(db)
            .and_then(|checkpoint| checkpoint.create_checkpoint(&path))
            .map_err(rocksdb_error("make a checkpoint of the state"))?;
        Ok(path)
    }

    /// Turn a checkpoint into the current snapshot.
    pub(crate) fn finish(
        &mut self,
        checkpoint: PathBuf,
        id: &str,
        summary: &StateSummary,
        others: OtherSnapshots,
    ) -> io::Result<SnapshotRef> {
        let mut files = Vec::new();
        for entry in fs::read_dir(&checkpoint).map_err(file_error("list", &checkpoint))? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            files.push(self.describe_file(&entry.path(), name)?);
        }
        files.sort_by(|a, b| a.name.cmp(&b.name));
        let manifest = SnapshotManifest::new(id, summary, files);
        manifest.write(&checkpoint)?;
        fs::rename(&checkpoint, self.path(id)).map_err(file_error("rename", &checkpoint))?;
        sync(&self.dir)?;
        self.replace_current(manifest, others)
    }

    /// Make a received snapshot the current one.
    pub(crate) fn adopt(
        &mut self,
        staged: &Path,
        manifest: SnapshotManifest,
        on_step: &mut dyn FnMut(InstallStep) -> io::Result<()>,
    ) -> io::Result<SnapshotRef> {
        move_staged(staged, &self.path(&manifest.id))?;
        on_step(InstallStep::Adopted)?;
        self.replace_current(manifest, OtherSnapshots::KeepLast)
    }

    fn replace_current(
        &mut self,
        manifest: SnapshotManifest,
        others: OtherSnapshots,
    ) -> io::Result<SnapshotRef> {
        let reference = manifest.reference(&self.path(&manifest.id));
        self.make_current(manifest);
        self.delete_others(others)?;
        Ok(reference)
    }

    fn describe_file(&mut self, path: &Path, name: String) -> io::Result<SnapshotFile> {
        let bytes = fs::metadata(path)
            .map_err(file_error("read the size of", path))?
            .len();
        let key = (name, bytes);
        let blake3 = match self.hashes.get(&key) {
            Some(hash) => hash.clone(),
            None => {
                sync(path)?;
                Priority::Hashing.run(|| hash_file(path))?
            }
        };
        Ok(SnapshotFile {
            name: key.0,
            bytes,
            blake3,
        })
    }

    /// Only hashes of the current snapshot are kept: other files do not exist in the state any more.
    fn make_current(&mut self, manifest: SnapshotManifest) {
        self.hashes = manifest
            .files
            .iter()
            .filter(|file| is_immutable(&file.name))
            .map(|file| ((file.name.clone(), file.bytes), file.blake3.clone()))
            .collect();
        *lock(&self.current) = Some(manifest.reference(&self.path(&manifest.id)));
    }

    fn path(&self, id: &str) -> PathBuf {
        self.dir.join(id)
    }

    /// Manifests of the complete snapshots, the latest last.
    fn complete_snapshots(&self) -> io::Result<Vec<SnapshotManifest>> {
        let mut manifests = Vec::new();
        for (name, path) in folders(&self.dir)? {
            if name.ends_with(STAGING_SUFFIX) || name.ends_with(BUILDING_SUFFIX) {
                continue;
            }
            match SnapshotManifest::read(&path) {
                Ok(manifest) if manifest.id == name => manifests.push(manifest),
                Ok(manifest) => {
                    tracing::warn!(
                        folder = name,
                        id = manifest.id,
                        "ignoring a misnamed snapshot"
                    );
                }
                Err(error) => {
                    tracing::warn!(folder = name, %error, "ignoring an unreadable snapshot");
                }
            }
        }
        manifests.sort_by(|a, b| (a.last, &a.id).cmp(&(b.last, &b.id)));
        Ok(manifests)
    }

    fn delete_others(&self, which: OtherSnapshots) -> io::Result<()> {
        let current = self.current().map(|snapshot| snapshot.id);
        let mut others = self.complete_snapshots()?;
        others.retain(|manifest| Some(&manifest.id) != current.as_ref());
        if which == OtherSnapshots::KeepLast {
            others.pop();
        }
        others
            .iter()
            .try_for_each(|manifest| self.remove(&manifest.id))
    }

    pub(crate) fn remove_all(&mut self) -> io::Result<()> {
        *lock(&self.current) = None;
        self.hashes.clear();
        for manifest in self.complete_snapshots()? {
            self.remove(&manifest.id)?;
        }
        sync(&self.dir)
    }

    fn remove(&self, id: &str) -> io::Result<()> {
        let path = self.path(id);
        // Delete the manifest first, so that the snapshot is incomplete if the deletion is interrupted.
        let manifest_path = path.join(MANIFEST_NAME);
        fs::remove_file(&manifest_path).map_err(file_error("remove", &manifest_path))?;
        fs::remove_dir_all(&path).map_err(file_error("remove", &path))
    }
}

/// Move a received snapshot to its final path.
pub(crate) fn move_staged(staged: &Path, path: &Path) -> io::Result<()> {
    if staged == path {
        return Ok(());
    }
    if path.exists() {
        fs::remove_dir_all(path).map_err(file_error("remove", path))?;
    }
    fs::rename(staged, path).map_err(file_error("rename", staged))?;
    sync_parent(path)
}

/// A readable, unique id for a new snapshot.
pub(crate) fn new_id(last: Option<EntryId>) -> String {
    let unique = uuid::Uuid::now_v7().simple();
    match last {
        Some(id) => format!("{}-{}-{unique}", id.term, id.index),
        None => format!("empty-{unique}"),
    }
}

fn folders(dir: &Path) -> io::Result<Vec<(String, PathBuf)>> {
    let mut folders = Vec::new();
    for entry in fs::read_dir(dir).map_err(file_error("list", dir))? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            folders.push((
                entry.file_name().to_string_lossy().into_owned(),
                entry.path(),
            ));
        }
    }
    Ok(folders)
}
