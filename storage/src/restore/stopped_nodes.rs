//! Reads the data directories of stopped nodes of one cluster, of this release or an earlier one. Nothing in them changes.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use snakepit_machine::wording::without_hint;

use super::conflicts::{self, Commits};
use crate::codec::base::Header;
use crate::codec::payload::{self, PayloadKind};
use crate::codec::{self, StoredEvent, meta};
use crate::error::{damaged, invalid_input};
use crate::fold::check_version;
use crate::head::StateSummary;
use crate::identity::{DataDir, DataLock, FIRST_FORMAT_VERSION, Identity};
use crate::lineage::History;
use crate::log_store::StoppedLog;
use crate::loss::LogLoss;
use crate::records::{AppliedState, ApplyEntry, EntryId, EntryPayload, LogEntry, MembershipRecord};
use crate::segment::SegmentFolder;
use crate::state_store::db::StateDb;
use crate::state_store::generation::Generation;
use crate::state_store::{StateStore, events, lineage};

/// The data directories of stopped nodes. While they are open, no node can start with them.
pub struct StoppedNodes {
    /// The node with the latest state is the last one.
    nodes: Vec<StoppedNode>,
}

struct StoppedNode {
    dir: PathBuf,
    identity: Identity,
    summary: StateSummary,
    db: StateDb,
    /// A restore to an earlier moment does not need the log.
    log: io::Result<StoppedLog>,
    /// Whether the log has lost synced writes. What is left of it is used, but proves nothing.
    is_shortened: bool,
    _lock: DataLock,
}

impl StoppedNode {
    fn open(dir: &Path) -> io::Result<Self> {
        let not_found = || {
            let message = format!(
                "{} does not contain the data of a node; hint: specify a data directory, or a folder with backups",
                dir.display()
            );
            io::Error::new(ErrorKind::NotFound, message)
        };
        let data = DataDir::new(dir);
        let identity = Identity::read_any(dir)?.ok_or_else(not_found)?;
        let lock = DataLock::acquire(dir)?;
        let generation = Generation::read(&data.state())?.ok_or_else(not_found)?;
        let segments = Arc::new(SegmentFolder::open_read_only(&data.archive()));
        segments.remote().disable_timeout();
        let db = StateDb::open_read_only(&generation.path(&data.state()), segments);
        let db = db.map_err(|error| with_remedy(error, &data))?;
        let applied = match db.meta(meta::APPLIED_KEY)? {
            None => AppliedState::default(),
            Some(bytes) if identity.format_version == FIRST_FORMAT_VERSION => {
                codec::decode_first_applied(&bytes)?
            }
            Some(bytes) => codec::decode(&bytes)?,
        };
        check_version(applied.machine_version)?;
        let is_shortened = LogLoss::find(&data, || applied.last).is_ok_and(|loss| loss.is_some());
        Ok(Self {
            dir: dir.to_owned(),
            summary: db.summary_with(applied)?,
            log: match is_shortened {
                true => StoppedLog::salvage(&data),
                false => StoppedLog::open(&data),
            },
            is_shortened,
            identity,
            db,
            _lock: lock,
        })
    }

    /// `None` if the node has no events, or lacks some.
    fn history(&self) -> Option<History> {
        lineage::read(&self.db, self.summary.chain.position).ok()?
    }

    /// The last entry that the node has.
    fn last(&self) -> Option<EntryId> {
        let logged = self.log.as_ref().ok().and_then(StoppedLog::last);
        logged.max(self.summary.applied.last)
    }

    fn commits(&self) -> Commits<'_> {
        let (log, applied) = (self.log.as_ref().ok(), self.summary.applied.last);
        let (events, is_diverged) = (self.summary.chain.position, self.identity.is_diverged());
        Commits::new(&self.dir, log, applied, events, is_diverged)
    }

    /// The log; `None` if it is lost.
    fn log(&self) -> io::Result<Option<&StoppedLog>> {
        match &self.log {
            Ok(log) => Ok(Some(log)),
            Err(_) if self.is_shortened => Ok(None),
            Err(error) => {
                let message = format!(
                    "the last writes cannot be read: {error}; hint: leave this directory out, or restore to an earlier \
                     point in time with --at"
                );
                Err(io::Error::new(error.kind(), message))
            }
        }
    }

    /// Decode a log entry. Other releases than the first one can read its entries, but not its commands.
    fn decode(&self, entry: &LogEntry) -> io::Result<ApplyEntry> {
        let is_first_format = self.identity.format_version == FIRST_FORMAT_VERSION;
        let payload = match payload::check(&entry.payload)? {
            PayloadKind::Proposal if is_first_format => {
                let message = format!(
                    "{} ends with commands that were not applied, and only the release that wrote them can read them; \
                     hint: start the node with that release, stop it, and try again; or restore to an earlier point in \
                     time with --at",
                    self.dir.display()
                );
                return Err(io::Error::new(ErrorKind::Unsupported, message));
            }
            PayloadKind::Membership if is_first_format => EntryPayload::Blank,
            _ => payload::decode(&entry.payload)?,
        };
        let id = entry.id;
        Ok(ApplyEntry { id, payload })
    }

    /// Whether this is the present and complete data directory of a member. A retired one may be an old copy.
    fn is_member(&self, id: u64, membership: &MembershipRecord) -> bool {
        let known = membership.nodes.get(&id);
        self.identity.node_id == id
            && self.identity.retired.is_empty()
            && !self.is_shortened
            && known.is_some_and(|known| known.incarnation == self.identity.incarnation)
    }
}

/// The usual remedy for a damaged state needs a quorum, which those who restore don't have.
fn with_remedy(error: io::Error, data: &DataDir) -> io::Error {
    if matches!(
        error.kind(),
        ErrorKind::Unsupported | ErrorKind::PermissionDenied
    ) {
        return error;
    }
    let message = format!(
        "{}; hint: move {} aside and start that node, which then rebuilds its state from its snapshot and Raft log; or \
         leave this directory out",
        without_hint(&error.to_string()),
        data.state().display()
    );
    io::Error::new(error.kind(), message)
}

impl StoppedNodes {
    /// Open the data directories of stopped nodes.
    ///
    /// # Errors
    ///
    /// `ResourceBusy` if a node is running, `NotFound` if a directory has no data, `InvalidInput` if they belong to
    /// different clusters.
    pub fn open(dirs: &[PathBuf]) -> io::Result<Self> {
        let nodes = dirs.iter().map(|dir| StoppedNode::open(dir));
        let mut nodes = nodes.collect::<io::Result<Vec<_>>>()?;
        nodes.sort_by_key(|node| node.summary.applied.last);
        let Some((first, others)) = nodes.split_first() else {
            return Err(invalid_input("no data directory is given"));
        };
        for other in others {
            if other.identity.cluster_id != first.identity.cluster_id {
                return Err(invalid_input(format_args!(
                    "{} and {} belong to different clusters, {} and {}; hint: restore them separately",
                    first.dir.display(),
                    other.dir.display(),
                    first.identity.cluster_id,
                    other.identity.cluster_id
                )));
            }
        }
        let with_history = nodes
            .iter()
            .filter_map(|node| Some((node, node.history()?)));
        let with_history: Vec<_> = with_history.collect();
        for [(first, one), (second, other)] in with_history.array_windows() {
            if one.id() != other.id() {
                return Err(invalid_input(format_args!(
                    "{} and {} have different histories, {} and {}, because the cluster was restored or bootstrapped \
                     again; hint: specify only directories from the same history",
                    first.dir.display(),
                    second.dir.display(),
                    one.id(),
                    other.id()
                )));
            }
        }
        Ok(Self { nodes })
    }

    /// Say how to open the archive with the events that the nodes have dropped.
    #[must_use]
    pub fn with_opener(self, open: &crate::file_store::Opener) -> Self {
        for node in &self.nodes {
            node.db.segments().remote().connect("", open.clone());
        }
        self
    }

    /// Their history; `None` if they have no events.
    pub(super) fn history(&self) -> io::Result<Option<History>> {
        if let Some(history) = self.nodes.iter().rev().find_map(StoppedNode::history) {
            return Ok(Some(history));
        }
        History::of(self.position(), |position| {
            let missing = || damaged(format_args!("event {position} is missing"));
            self.events(position, 1, 0)?.pop().ok_or_else(missing)
        })
    }

    /// The highest rank of a restored cluster that has stopped one of them.
    pub(super) fn replaced_by(&self) -> u64 {
        let ranks = self.nodes.iter().map(|node| node.identity.replaced_by);
        ranks.max().unwrap_or(0)
    }

    /// The node with the latest state.
    fn latest(&self) -> &StoppedNode {
        &self.nodes[self.nodes.len() - 1]
    }

    /// Id of their cluster.
    pub fn cluster_id(&self) -> &str {
        &self.latest().identity.cluster_id
    }

    /// The members of their cluster.
    pub fn membership(&self) -> &MembershipRecord {
        &self.latest().summary.applied.membership
    }

    /// Position of the last event.
    pub(super) fn position(&self) -> u64 {
        self.latest().summary.chain.position
    }

    /// Whether a Raft log has entries that none of them has applied, as after a kill.
    pub fn have_unapplied_entries(&self) -> bool {
        let applied = self.latest().summary.applied.last;
        self.nodes.iter().any(|node| node.last() > applied)
    }

    /// Whether none of them has received anything from a cluster.
    pub fn are_empty(&self) -> bool {
        let is_empty =
            |node: &StoppedNode| node.log.is_ok() && !node.is_shortened && node.last().is_none();
        self.nodes.iter().all(is_empty)
    }

    /// The directories whose logs have lost synced writes.
    pub(super) fn shortened_logs(&self) -> Vec<PathBuf> {
        let shortened = self.nodes.iter().filter(|node| node.is_shortened);
        shortened.map(|node| node.dir.clone()).collect()
    }

    /// The directories of nodes that the latest state doesn't have as members.
    pub fn removed(&self) -> Vec<PathBuf> {
        let members = &self.latest().summary.applied.membership.nodes;
        let is_removed = |node: &&StoppedNode| {
            !members.is_empty() && !members.contains_key(&node.identity.node_id)
        };
        Vec::from_iter(
            self.nodes
                .iter()
                .filter(is_removed)
                .map(|node| node.dir.clone()),
        )
    }

    /// Check that one history can contain the commits of all nodes.
    ///
    /// # Errors
    ///
    /// `InvalidInput`, with the choices, if it can't.
    pub fn check_commits(&self) -> io::Result<()> {
        conflicts::check(&Vec::from_iter(self.nodes.iter().map(StoppedNode::commits)))
    }

    /// Check that a restore doesn't write to one of these directories.
    pub(super) fn check_target(&self, target: &Path) -> io::Result<()> {
        let real = |dir: &Path| dir.canonicalize().unwrap_or_else(|_| dir.to_owned());
        if self
            .nodes
            .iter()
            .any(|node| real(&node.dir) == real(target))
        {
            return Err(invalid_input(format_args!(
                "{} is both a source and the restored node's data directory; hint: rename it, and pass its new path as \
                 the source",
                target.display()
            )));
        }
        Ok(())
    }

    /// The nodes whose logs may continue the commits of all nodes, the latest first. The others end with entries that were
    /// replaced.
    fn continuations(&self) -> Vec<&StoppedNode> {
        let commits = self.nodes.iter().filter_map(|node| node.commits().last);
        let mut nodes = Vec::from_iter(&self.nodes);
        if let Some(commit) = commits.max() {
            nodes.retain(|node| !node.commits().log_overrules(commit));
        }
        nodes.sort_by_key(|node| (Reverse(node.last()), node.is_shortened));
        nodes
    }

    /// Addresses of the nodes for clients.
    pub fn client_addresses(&self) -> BTreeSet<String> {
        let summary = &self.latest().summary;
        let members = summary.applied.membership.nodes.values();
        let moved = summary.nodes.iter().flat_map(|row| row.nodes.values());
        let moved = moved.map(|node| node.client.clone());
        members
            .map(|node| node.client.clone())
            .chain(moved)
            .collect()
    }

    /// Read events from the latest state. If their segment is only on other nodes, read them there.
    pub(super) fn events(
        &self,
        from_position: u64,
        limit: usize,
        bytes_max: usize,
    ) -> io::Result<Vec<StoredEvent>> {
        let read = |node: &StoppedNode| events::read(&node.db, from_position, limit, bytes_max);
        let is_missing = |error: &io::Error| {
            matches!(error.kind(), ErrorKind::NotFound | ErrorKind::InvalidData)
        };
        let (latest, others) = (self.latest(), &self.nodes[..self.nodes.len() - 1]);
        match read(latest) {
            Err(error) if is_missing(&error) => {
                let mut copies = others.iter().filter_map(|node| read(node).ok());
                let copy = copies.find(|events| !events.is_empty());
                copy.ok_or(error)
            }
            events => events,
        }
    }

    /// If all nodes have dropped events, load the latest state like a base. This needs no archive. A node that has dropped
    /// none may have their last copy.
    pub(super) fn load_rows(&self, state: &StateStore) -> io::Result<Option<Header>> {
        let node = self.latest();
        let have_dropped = self.nodes.iter().all(|node| node.db.dropped() > 0);
        let history = node.history().filter(|_| have_dropped);
        history
            .map(|history| state.import_node(&node.db, history))
            .transpose()
    }

    /// Check that all nodes have the same history as the restored state, as far as it goes.
    pub(super) fn check_history(&self, state: &StateStore) -> io::Result<()> {
        let position = state.head().position;
        for node in &self.nodes {
            let chain = &node.summary.chain;
            if (state.dropped() + 1..=position).contains(&chain.position)
                && state.event(chain.position)?.hash != chain.hash
            {
                let evidence = format_args!("event {} differs", chain.position);
                return Err(conflicts::error(&[&node.dir], &self.latest().dir, evidence));
            }
        }
        Ok(())
    }

    /// Visit the log entries that the latest state lacks, in batches. The latest log has all that were committed. It may
    /// end with others, whose clients were told that the result is unknown.
    pub(super) fn visit_log(
        &self,
        mut visit: impl FnMut(Vec<ApplyEntry>) -> io::Result<()>,
    ) -> io::Result<()> {
        for node in &self.nodes {
            node.log()?;
        }
        let latest = self.latest();
        let mut applied = latest.summary.applied.last;
        for node in self.continuations() {
            let Some(log) = node.log()? else { continue };
            loop {
                let entries = match log.after(applied, node.is_shortened) {
                    // Another log may have the entries in its gap.
                    Err(_) if node.is_shortened => break,
                    entries => entries?,
                };
                let Some(last) = entries.last() else { break };
                applied = Some(last.id);
                let entries = entries.iter().map(|entry| latest.decode(entry));
                visit(entries.collect::<io::Result<_>>()?)?;
            }
            if !node.is_shortened {
                break;
            }
        }
        Ok(())
    }

    /// Whether these directories have all acknowledged writes, because a majority of the voters is among them.
    ///
    /// # Errors
    ///
    /// `Unsupported` if this release cannot read the last commands.
    pub(super) fn has_majority(&self) -> io::Result<bool> {
        let mut memberships = vec![self.latest().summary.applied.membership.clone()];
        self.visit_log(|entries| {
            for entry in entries {
                if let EntryPayload::Membership(membership) = entry.payload {
                    memberships.push(membership);
                }
            }
            Ok(())
        })?;
        let nodes = self.continuations();
        if nodes.iter().all(|node| node.is_shortened) {
            // Not even the voters may be known.
            return Ok(false);
        }
        let is_here = |id: u64, membership: &MembershipRecord| {
            nodes.iter().any(|node| node.is_member(id, membership))
        };
        Ok(memberships.iter().all(|membership| {
            membership.configs.iter().all(|voters| {
                let here = voters.iter().filter(|id| is_here(**id, membership));
                2 * here.count() > voters.len()
            })
        }))
    }
}
