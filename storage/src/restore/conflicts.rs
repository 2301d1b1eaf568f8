//! Finds data directories whose commits conflict. That happens when a quorum has lost writes and then continued, and a restore
//! from both sides would silently drop those of one.

use std::fmt::Display;
use std::io;
use std::path::Path;

use crate::error::invalid_input;
use crate::log_store::StoppedLog;
use crate::records::EntryId;

/// What a stopped node has committed.
pub(super) struct Commits<'a> {
    dir: &'a Path,
    log: Option<&'a StoppedLog>,
    /// The last entry that is known to be committed.
    pub last: Option<EntryId>,
    applied: Option<EntryId>,
    events: u64,
    /// Whether the node has stopped because its cluster had lost its last commit.
    is_diverged: bool,
}

impl<'a> Commits<'a> {
    pub(super) fn new(
        dir: &'a Path,
        log: Option<&'a StoppedLog>,
        applied: Option<EntryId>,
        events: u64,
        is_diverged: bool,
    ) -> Self {
        Self {
            dir,
            log,
            last: log.and_then(StoppedLog::committed).max(applied),
            applied,
            events,
            is_diverged,
        }
    }

    /// Whether the log ends in a later term than a commit, and has replaced it.
    pub(super) fn log_overrules(&self, commit: EntryId) -> bool {
        let last = self.log.and_then(StoppedLog::last);
        last.is_some_and(|last| last.term > commit.term && self.excludes(last, commit))
    }

    /// Whether this node's entries up to `own` rule out another entry.
    fn excludes(&self, own: EntryId, other: EntryId) -> bool {
        let near = |id: EntryId| self.log?.entry_near(id.index);
        // After a heal, the state's entries may not be those of the log.
        let is_logged = other.index < own.index && near(own) == Some(own);
        own.conflicts_with(other)
            || (is_logged && near(other).is_some_and(|id| id.conflicts_with(other)))
    }

    /// How this node's commits show that it lacks some of another node's.
    fn contradicts(&self, other: &Self) -> Option<String> {
        let (own, theirs) = (self.last?, other.last?);
        if self.excludes(own, theirs) {
            return Some(format!("one has committed {theirs}, the other {own}"));
        }
        // A purge removes that evidence, but what the other node found when it stopped still holds.
        let has_theirs = || self.log.and_then(|log| log.entry_near(theirs.index)) == Some(theirs);
        if other.is_diverged && !self.is_diverged && own > theirs && !has_theirs() {
            return Some(format!(
                "one has stopped because the cluster had lost {theirs}"
            ));
        }
        let (events, more) = (self.events, other.events);
        (self.applied > other.applied && events < more)
            .then(|| format!("one has {more} events, the other only {events} at a later entry"))
    }
}

/// Check that one history can contain the commits of all nodes.
pub(super) fn check(nodes: &[Commits<'_>]) -> io::Result<()> {
    let mut nodes = Vec::from_iter(nodes);
    nodes.sort_by_key(|node| node.last);
    while let Some(latest) = nodes.pop() {
        let conflicts = nodes.iter().filter_map(|node| {
            let evidence = latest
                .contradicts(node)
                .or_else(|| node.contradicts(latest))?;
            Some((node.dir, evidence))
        });
        let (dirs, evidence): (Vec<_>, Vec<_>) = conflicts.unzip();
        if let Some(evidence) = evidence.last() {
            return Err(error(&dirs, latest.dir, evidence));
        }
    }
    Ok(())
}

/// The error for directories with writes that `latest` lacks.
pub(super) fn error(dirs: &[&Path], latest: &Path, evidence: impl Display) -> io::Error {
    let dirs = Vec::from_iter(dirs.iter().map(|dir| dir.display().to_string())).join(" and ");
    let latest = latest.display();
    invalid_input(format_args!(
        "the commits in {dirs} conflict with those in {latest}: {evidence}; hint: choose one history: to keep the writes \
         that {latest} has lost, restore from only {dirs}; to keep what it has accepted since, leave out {dirs}"
    ))
}
