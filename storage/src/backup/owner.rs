//! Decides who may write to a backup folder: only the cluster that continues its latest backup.
//!
//! There is no lock, so writers check again after every listing. A writer that is refused changes nothing.

use std::io::{self, ErrorKind};

use super::run::is_unreadable;
use super::{Manifest, Run};
use crate::tree::{Frontier, STORED_LEVELS};

/// How far a writer may go to replace the cluster that made the latest backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Takeover {
    /// Only if a restore has replaced that cluster, and saw all its uploads.
    Never,
    /// Also if the writer was restored after that cluster's last upload, and that cluster is down.
    IfAbandoned,
    /// Always, unless it is an unrelated cluster, or has replaced the writer.
    Forced,
}

fn refuse<T>(message: String) -> io::Result<T> {
    Err(io::Error::new(ErrorKind::AlreadyExists, message))
}

impl Run<'_> {
    /// Check that a cluster with `size` events may write to the folder. Returns whether it takes the folder over.
    ///
    /// # Errors
    ///
    /// `AlreadyExists` if it may not.
    pub fn check_owner(&self, size: u64, takeover: Takeover) -> io::Result<bool> {
        self.check_related(size)?;
        let own = self.origin.history.clone().unwrap_or_default();
        let is_own = |file: &Manifest| file.history.as_ref().is_some_and(|it| it.id() == own.id());
        let replaces = |file: &Manifest| {
            let mut other = file.history.iter();
            other.all(|other| own.ranked().replaces(&other.ranked()))
        };
        let manifests = self.folder.in_order();
        let Some(mut head) = manifests.last().copied() else {
            return Ok(false);
        };
        if replaces(head) {
            // A late file of the replaced cluster doesn't undo a takeover.
            head = manifests.into_iter().rfind(|it| is_own(it)).unwrap_or(head);
        }
        let has_head = head.position <= size && self.continues(head)?;
        if has_head && (is_own(head) || replaces(head)) {
            return Ok(false);
        }
        if takeover == Takeover::Forced {
            return Ok(true);
        }
        let (dir, position) = (self.folder.store.locate(""), head.position);
        let force = format!("`snakepit backup '{dir}' --take-over`");
        if is_own(head) {
            return refuse(format!(
                "the log has forked: the backup in {dir} ends with event {position}, which this cluster does not have, so its disks were rolled back or cloned; hint: to recover the later writes, stop this cluster and restore from there; for a clone, use another place and another key directory; to continue without those writes, run {force}"
            ));
        }
        let in_use = |reason: &str| {
            refuse(format!(
                "the backup in {dir} belongs to another history of this cluster, which {reason}; hint: use another place and another key directory for this cluster, or stop the other one and run {force}"
            ))
        };
        let Some(restore) = self.original.last_restore(size)? else {
            return in_use("was restored from this one");
        };
        let was_seen = position <= restore.position + restore.left_out;
        let mut other = head.history.iter();
        let is_ancestor = other.all(|other| own.beginnings.iter().any(|it| it.id == other.id()));
        // Clocks may differ, so they decide only if the restore itself can't have read the head.
        let was_source = is_ancestor && was_seen && (has_head || position > restore.position);
        if !was_source && head.time > self.original.time(restore.rank) {
            return in_use("has written there since this one was restored");
        }
        match takeover {
            _ if was_seen && replaces(head) => Ok(false),
            Takeover::IfAbandoned if self.original.is_running(head) => in_use("is still running"),
            Takeover::IfAbandoned => Ok(true),
            _ => refuse(format!(
                "the backup in {dir} ends with event {position} of a history that this cluster has not replaced, and that may still be running; hint: give this cluster its own archive.url, or, if the old cluster is gone, take over this one with `snakepit backup '{dir}'`"
            )),
        }
    }

    /// Whether the cluster's log continues a backup, as far as the cluster can tell.
    ///
    /// If it has lost its own event at that position, it compares the last Merkle tree before it that it still has. It
    /// can't simply give up, because a backup also ends among lost events after an older copy has replaced the archive.
    fn continues(&self, head: &Manifest) -> io::Result<bool> {
        if let Some(has) = self.has(head)? {
            return Ok(has);
        }
        let size = head.position >> STORED_LEVELS << STORED_LEVELS;
        let peaks = head.chain()?.tree.peaks()[..size.count_ones() as usize].to_vec();
        let Some(tree) = Frontier::of(size, peaks).filter(|_| size > 0) else {
            return Ok(true);
        };
        match self.original.root(size) {
            Err(error) if is_unreadable(&error) => Ok(true),
            root => Ok(root? == tree.root()),
        }
    }

    /// Refuse the writers that no flag admits: other clusters, test copies, and replaced nodes.
    fn check_related(&self, size: u64) -> io::Result<()> {
        let (dir, cluster_id) = (self.folder.store.locate(""), &self.origin.cluster_id);
        let latest = self.folder.latest();
        if let Some(latest) = latest.filter(|latest| latest.cluster_id != *cluster_id) {
            return refuse(format!(
                "{dir} has backups of cluster {}, not of {cluster_id}; hint: use a separate directory for each cluster",
                latest.cluster_id
            ));
        }
        let own = self.origin.history.clone().unwrap_or_default();
        // The two logs may begin alike, but the old one has the removed values.
        let mut removals = self.folder.manifests().map(|manifest| {
            let history = manifest.history.as_ref();
            history.map_or(&[][..], |history| &history.removals)
        });
        match removals.find(|other| *other != own.removals) {
            None => {}
            Some(other) if other.len() < own.removals.len() => {
                return refuse(format!(
                    "{dir} has backups from before old history was removed from this cluster; hint: use a new directory or prefix, and delete this one when you no longer need that history"
                ));
            }
            Some(_) => {
                return refuse(format!(
                    "{dir} has backups of a log from which history was removed that this cluster may still have; hint: stop these nodes if a restore has replaced them; otherwise use a new directory"
                ));
            }
        }
        if self.last_common(size, |_| true)?.is_none() {
            let foundings = self.folder.foundings();
            if (latest.is_some() || !foundings.is_empty()) && !foundings.contains(own.founding()) {
                return refuse(format!(
                    "{dir} has backups of another cluster with the id {cluster_id}: the two have no event in common; hint: if you recreated this cluster after losing it, `snakepit restore` recovers the old one; otherwise use a new directory"
                ));
            }
        }
        let line = latest.map(|latest| latest.history.as_ref().map(|history| &history.line));
        if own.is_copy && line.is_some_and(|line| line != Some(&own.line)) {
            return refuse(format!(
                "this cluster is a test copy, and {dir} has backups of another cluster; hint: use a new directory"
            ));
        }
        let mut histories = self.folder.histories();
        match histories.find(|other| other.ranked().replaces(&own.ranked())) {
            None => Ok(()),
            Some(other) => refuse(format!(
                "{dir} has backups of history {}, a restored cluster that has replaced this one; hint: stop these old nodes; if the restore was a mistake, use a new directory",
                other.id()
            )),
        }
    }
}
