//! Replays the events of a cluster into the data directory of one new node, with which a cluster begins. Other nodes join
//! it later. This serves backups, lost majorities, and data of the first release.
//!
//! Until the last step, no node can start with the directory, and the next restore removes what an interrupted one has
//! left.

mod founding;
mod later_removals;
mod source;
mod stopped_nodes;

use std::io;
use std::path::PathBuf;

use snakepit_machine::{Body, EraseSubject, RemovePool, RemoveUser, RestoreCluster, RowsExt as _};

pub use self::founding::{Founding, Step, restores_before};
pub use self::source::{Moment, Source};
pub use self::stopped_nodes::StoppedNodes;

use self::later_removals::LaterRemovals;
use crate::error::{damaged, invalid_input, rows_error};
use crate::identity::{DataLock, Identity};
use crate::log_store::LogStore;
use crate::records::NodeAddress;
use crate::state_store::StateStore;
use crate::traits::StateStorage as _;

/// Number of events that are written at once.
const BATCH_EVENTS: usize = 1_024;

/// The node with which the restored cluster begins.
#[derive(Clone, Debug)]
pub struct FirstNode {
    /// Its data directory, which must be empty.
    pub dir: PathBuf,
    /// Id of the cluster.
    pub cluster_id: String,
    /// Id of the node.
    pub id: u64,
    /// Its addresses. The restore adds the incarnation.
    pub address: NodeAddress,
    /// The highest version of the state machine that it may use.
    pub machine_version: u32,
}

/// What to restore.
#[derive(Clone, Copy, Debug, Default)]
pub struct RestoreOptions {
    /// Leave out everything after this moment.
    pub until: Option<Moment>,
    /// Remove the pools of the cluster, so that no worker of it starts here.
    pub without_pools: bool,
}

/// Called after each step. It can stop the restore with an error.
pub type OnStep<'a> = &'a mut dyn FnMut(Step, &StateStore) -> io::Result<()>;

/// What was restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// Number of events.
    pub events: u64,
    /// Time of the last one, milliseconds since 1970.
    pub time_ms: u64,
    /// Number of sessions.
    pub sessions: u64,
    /// Number of later events that were left out.
    pub left_out: u64,
    /// Whether acknowledged writes may be missing, because too few data directories were given.
    pub may_lack_writes: bool,
    /// Why the last entries of the Raft log could not be searched for erased subjects and removed users.
    pub unread_log: Option<String>,
}

/// Restore a cluster.
///
/// # Errors
///
/// `InvalidInput` if the new directory is not empty or the moment does not exist; `InvalidData` if an event is damaged or
/// missing; `Unsupported` if another release has to finish its work first.
pub fn restore(
    source: &Source,
    node: &FirstNode,
    options: RestoreOptions,
    on_step: OnStep<'_>,
) -> io::Result<Restored> {
    check_version(node)?;
    let _lock = DataLock::acquire(&node.dir)?;
    let last = match options.until {
        Some(moment) => source.position_at(moment)?,
        None => source.position(),
    };
    let may_lack_writes = match source {
        Source::Nodes(nodes) if options.until.is_none() => !nodes.has_majority()?,
        _ => false,
    };
    let identity = Identity::begin_restore(&node.dir, node.id, &node.cluster_id)?;
    let state = StateStore::open(&node.dir)?;
    on_step(Step::Opened, &state)?;
    load(source, last, &state, on_step)?;
    if let Source::Nodes(nodes) = source {
        nodes.check_history(&state)?;
        if options.until.is_none() {
            nodes.visit_log(|entries| state.apply(entries).map(drop))?;
        }
    }
    on_step(Step::LogApplied, &state)?;
    let head = state.head();
    let mut restored = Restored {
        events: head.position,
        time_ms: head.time_ms,
        sessions: head.sessions,
        left_out: source.position() - last,
        may_lack_writes,
        unread_log: None,
    };
    let founding = Founding {
        id: node.id,
        address: NodeAddress {
            incarnation: identity.incarnation,
            ..node.address.clone()
        },
        machine_version: node.machine_version,
        commands: first_commands(source, options, &state, &mut restored)?,
    };
    let log = LogStore::open(&node.dir)?;
    founding.write(&state, &log, |step| on_step(step, &state))?;
    Identity::finish_restore(&node.dir)?;
    Ok(restored)
}

fn check_version(node: &FirstNode) -> io::Result<()> {
    let needed = Body::RestoreCluster(RestoreCluster::default()).since();
    if node.machine_version >= needed {
        return Ok(());
    }
    Err(invalid_input(format_args!(
        "a restored cluster uses version {needed} of the state machine, but the node may only use version {}; \
         hint: raise raft.machine_version_max",
        node.machine_version
    )))
}

/// Replay events up to a position.
fn load(source: &Source, last: u64, state: &StateStore, on_step: OnStep<'_>) -> io::Result<()> {
    while state.head().position < last {
        let position = state.head().position;
        let missing = usize::try_from(last - position).unwrap_or(usize::MAX);
        let events = source.events(position + 1, missing.min(BATCH_EVENTS))?;
        if events.is_empty() {
            return Err(damaged(format_args!("event {} is missing", position + 1)));
        }
        state.load(events)?;
        on_step(Step::Loaded(state.head().position), state)?;
    }
    Ok(())
}

/// The first commands of the restored cluster: say that it was restored, repeat later removals, and remove pools.
fn first_commands(
    source: &Source,
    options: RestoreOptions,
    state: &StateStore,
    restored: &mut Restored,
) -> io::Result<Vec<Body>> {
    let mut commands = vec![Body::RestoreCluster(RestoreCluster {
        source: source.cluster_id().to_owned(),
        left_out: restored.left_out,
    })];
    if options.until.is_some() {
        let removals = LaterRemovals::find(source, restored.events)?;
        restored.unread_log = removals.unread_log;
        for name in removals.subjects {
            // The subject may be newer than the restored events.
            if state.rows().subject(&name).map_err(rows_error)?.is_some() {
                commands.push(Body::EraseSubject(EraseSubject { name }));
            }
        }
        let users = removals.users.into_iter();
        commands.extend(users.map(|name| Body::RemoveUser(RemoveUser { name })));
    }
    if options.without_pools {
        let pools = state.with_view(|view| view.list_pools())?.into_iter();
        commands.extend(pools.map(|pool| Body::RemovePool(RemovePool { name: pool.name })));
    }
    Ok(commands)
}
