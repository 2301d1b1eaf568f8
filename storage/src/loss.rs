//! Finds out whether the Raft log of a stopped node has lost writes that it had synced. Such a node must not vote: it could help
//! to elect a leader that lacks acknowledged writes.

use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use snakepit_machine::wording::without_hint;
use snakepit_proto::files::{file_error, sync_parent};

use crate::identity::{DataDir, Identity, now_ms};
use crate::log_store::{LogStore, StoppedLog, SyncMark};
use crate::records::{EntryId, VoteRecord};
use crate::segment::SegmentFolder;
use crate::state_store::db::StateDb;
use crate::state_store::generation::Generation;
use crate::traits::{LogStorage as _, wait_for_flush};
use crate::wal::{IntactPrefix, has_manifest};

/// What a Raft log has lost.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogLoss {
    /// RocksDB would start a new log.
    Missing,
    /// RocksDB can't open it, for this reason.
    Damaged(String),
    /// It ends or has a gap before its sync mark.
    Shortened {
        /// The sequence number of its last intact write.
        intact: u64,
        /// The sync mark.
        synced: u64,
    },
    /// It has no sync mark and no vote, but a node votes before it applies an entry.
    NoVote(EntryId),
}

impl fmt::Display for LogLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Missing => write!(f, "the folder, its file CURRENT or its MANIFEST is missing"),
            Self::Damaged(reason) => write!(f, "{reason}"),
            Self::Shortened { intact, synced } => write!(
                f,
                "it is intact only up to write {intact} of {synced}, so a `*.log` file or its MANIFEST is missing, \
                 truncated or damaged"
            ),
            Self::NoVote(applied) => write!(
                f,
                "it has no vote although the node has applied {applied}, so its files are missing"
            ),
        }
    }
}

impl LogLoss {
    pub(crate) fn unless_reached(intact: u64, synced: u64) -> Option<Self> {
        (intact < synced).then_some(Self::Shortened { intact, synced })
    }

    /// Examine the log without changing it. `applied` returns the last entry of the state.
    pub(crate) fn find(
        data: &DataDir,
        applied: impl FnOnce() -> Option<EntryId>,
    ) -> io::Result<Option<Self>> {
        let exists = has_manifest(&data.raft())?;
        let Some(synced) = SyncMark::read(data)? else {
            // A healthy log can be short or empty, for example after a snapshot. Opening it reports any other problem.
            let lacks_vote =
                !exists || StoppedLog::open(data).is_ok_and(|log| log.vote().is_none());
            return Ok(lacks_vote.then(applied).flatten().map(Self::NoVote));
        };
        if !exists {
            return Ok(Some(Self::Missing));
        }
        let loss = IntactPrefix::read(&data.raft()).and_then(|prefix| {
            match Self::unless_reached(prefix.last_write, synced) {
                None => StoppedLog::open(data).map(|_| None),
                loss => Ok(loss),
            }
        });
        loss.or_else(|error| match error.kind() {
            ErrorKind::InvalidData => {
                Ok(Some(Self::Damaged(without_hint(&error.to_string()).into())))
            }
            _ => Err(error),
        })
    }
}

/// Check that a data directory has all writes that it has acknowledged, and that its cluster hasn't lost them. This changes
/// nothing. An empty directory passes.
///
/// # Errors
///
/// What is lost, and the remedy. Also if the files cannot be read.
pub fn check(dir: &Path) -> io::Result<()> {
    let Some(identity) = Identity::read(dir)? else {
        return Ok(());
    };
    identity.check_not_diverged(dir)?;
    let data = DataDir::new(dir);
    let Some(loss) = LogLoss::find(&data, || last_applied(&data).ok()?)? else {
        return Ok(());
    };
    let (log, node) = (data.raft(), identity.node_id);
    let message = format!(
        "the Raft log in {} has lost synced writes, so node {node} must not vote or serve: {loss}; hint: put the files back \
         if you still have them; otherwise, while a quorum of the other nodes is intact, run `snakepit cluster replace \
         {node}`; without one, stop all nodes, and pass all their data directories to `snakepit restore --config FILE`, or a local \
         cluster's directory to `snakepit cluster up --dir NEW --from`; don't start an earlier release, which would hide \
         the loss",
        log.display()
    );
    Err(io::Error::new(ErrorKind::InvalidData, message))
}

/// Like [`check`], but a directory that was [reinstated](reinstate) continues without what it has lost.
///
/// # Errors
///
/// Those of [`check`].
pub fn check_before_start(dir: &Path) -> io::Result<()> {
    let data = DataDir::new(dir);
    let marker = data.reinstated();
    if let Some(identity) = Identity::read(dir)?.filter(|_| marker.exists()) {
        identity.check_not_diverged(dir)?;
        accept_loss(&data, identity.node_id)?;
        tracing::warn!(
            "after `snakepit cluster reinstate`, this node continues without the writes that its Raft log has lost"
        );
        fs::remove_file(&marker).map_err(file_error("delete", &marker))?;
        sync_parent(&marker)?;
    }
    check(dir)
}

/// Let a node start with a directory again that was retired, or whose log has lost writes. Returns that loss. The log stays as
/// it is until the start, so a restore still sees the loss. Take a [`DataLock`](crate::identity::DataLock) first.
///
/// # Errors
///
/// If the directory has commits that its cluster has lost.
pub fn reinstate(dir: &Path, identity: &Identity) -> io::Result<Option<LogLoss>> {
    identity.check_not_diverged(dir)?;
    let data = DataDir::new(dir);
    let loss = LogLoss::find(&data, || last_applied(&data).ok()?)?;
    if loss.is_some() {
        let marker = data.reinstated();
        fs::write(&marker, "").map_err(file_error("write", &marker))?;
        sync_parent(&marker)?;
    }
    Identity::reinstate(dir)?;
    Ok(loss)
}

/// Continue with the log as it was before its first gap, or else with a new one. The rest is kept under other names.
fn accept_loss(data: &DataDir, node_id: u64) -> io::Result<()> {
    let (folder, applied) = (data.raft(), last_applied(data)?);
    let extension = format!("damaged-{}", now_ms());
    let opened = IntactPrefix::read(&folder).and_then(|prefix| {
        prefix.copy_the_rest(&extension)?;
        prefix.drop_the_rest()?;
        StoppedLog::open(data)
    });
    if let Some(error) = opened.err().filter(|_| folder.exists()) {
        if error.kind() != ErrorKind::InvalidData && has_manifest(&folder)? {
            return Err(error);
        }
        let aside = folder.with_extension(extension);
        fs::rename(&folder, aside).map_err(file_error("rename", &folder))?;
    }
    let log = LogStore::open(data.root())?;
    // With an earlier vote, the node could follow a deposed leader whose entries contradict its state.
    let term = applied.map(|id| id.term);
    if let Some(term) = term.filter(|_| log.vote().is_ok_and(|it| it.map(|it| it.term) < term)) {
        let vote = VoteRecord {
            term,
            node_id,
            committed: false,
        };
        wait_for_flush(|flushed| log.save_vote(vote, flushed))?;
    }
    log.flush()
}

fn last_applied(data: &DataDir) -> io::Result<Option<EntryId>> {
    let Some(generation) = Generation::read(&data.state())? else {
        return Ok(None);
    };
    let segments = Arc::new(SegmentFolder::open_read_only(&data.archive()));
    let db = StateDb::open_read_only(&generation.path(&data.state()), segments)?;
    Ok(db.summary()?.applied.last)
}
