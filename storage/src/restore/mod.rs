//! Replays the events of a cluster into the data directory of one new node, with which a cluster begins. Other nodes join
//! it later. This serves backups, lost majorities, and data of the first release.
//!
//! Until the last step, no node can start with the directory, and the next restore removes what an interrupted one has
//! left.

mod comparison;
mod conflicts;
mod founding;
mod from_base;
mod later;
mod report;
mod rewrite;
mod source;
mod stopped_nodes;

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;

use snakepit_machine::{
    Body, Cause, EndRollout, Event, PauseJobs, Payload, REMOVALS_SINCE, Removal, RemovePool,
    RolloutOutcome, RowsExt as _, SAFE_DEFAULTS_SINCE, automatic_version, json, stored,
};

pub use self::founding::{Founding, Step};
use self::from_base::Damage;
use self::later::Later;
pub use self::report::{Kept, KeptJobs, KeptSession, Removed, Rewrite};
pub use self::source::{Moment, RestoreSource};
pub use self::stopped_nodes::StoppedNodes;
use crate::backup::last_restore;
use crate::codec::StoredEvent;
use crate::codec::base::Header;
use crate::error::{damaged, invalid_input, rows_error};
use crate::identity::{DataLock, Identity, now_ms};
pub use crate::lineage::restores_before;
use crate::log_store::LogStore;
use crate::records::{EntryPayload, NodeAddress};
use crate::removal::{Rules, Scope};
use crate::replay::decode;
use crate::state_store::StateStore;
use crate::traits::StateStorage as _;

/// Number of events that are written at once.
const BATCH_EVENTS: usize = 1_024;

/// What `snakepit job show` says about the ready jobs of a restored cluster.
const PAUSE_REASON: &str = "the cluster was restored, and the job may have run in the old one; hint: cancel the jobs that must not run again, and then use snakepit job resume";

/// The node with which the restored cluster begins.
#[derive(Clone, Debug)]
pub struct FirstNode {
    /// Its data directory, which must be empty.
    pub dir: PathBuf,
    /// Id of the cluster.
    pub cluster_id: String,
    /// Id of the node; 0 if its settings name none.
    pub id: u64,
    /// Its addresses. The restore adds the incarnation.
    pub address: NodeAddress,
    /// The highest version of the state machine that it may use.
    pub machine_version: u32,
}

/// How a restored cluster relates to the old one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Purpose {
    /// It takes the place of the old one, if it has the same id.
    #[default]
    Replace,
    /// It replaces nothing, but may continue the backups.
    Beside,
    /// It is only for tests.
    Copy,
}

/// What to restore.
#[derive(Clone, Debug, Default)]
pub struct RestoreOptions {
    /// Leave out everything after this moment.
    pub until: Option<Moment>,
    /// Remove the pools of the cluster, so that no worker of it starts here.
    pub without_pools: bool,
    /// What the restored cluster is for.
    pub purpose: Purpose,
    /// Subjects that are known to be erased, by the ids of their keys.
    pub erased: BTreeMap<String, String>,
    /// Begin at a base of the backup, and leave earlier events there. The restored cluster then depends on the backup. Events
    /// that stopped nodes have dropped stay in their archive.
    pub leaves_events: bool,
    /// Remove old history. Then all events are copied, whatever `leaves_events` says.
    pub remove: Option<Scope>,
}

/// Called after each step. It can stop the restore with an error.
pub type OnStep<'a> = &'a mut dyn FnMut(Step, &StateStore) -> io::Result<()>;

/// What was restored.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Restored {
    /// Number of events.
    pub events: u64,
    /// Time of the last one, milliseconds since 1970.
    pub time_ms: u64,
    /// Number of sessions.
    pub sessions: u64,
    /// Number of open jobs. If there are any, jobs are paused on all nodes.
    pub open_jobs: u64,
    /// Number of declared schedules. If there are any, jobs are paused too.
    pub schedules: u64,
    /// Position of the base at which the replay began; 0 if it began with the first event.
    pub base: u64,
    /// The events up to this position were not copied, and are read from the backup.
    pub in_archive: u64,
    /// Position of the last event that the backup lacks; 0 if there is none. Without `gaps`, it lacks all earlier ones too.
    pub lost: u64,
    /// The first and the last position of each range of events whose files are missing or damaged.
    pub gaps: Vec<(u64, u64)>,
    /// Number of later events that were left out.
    pub left_out: u64,
    /// If the requested time is in the period that an earlier restore has skipped: the number of events that this one has
    /// left out. The source lacks them, and some may be from before the requested time.
    pub left_out_before: u64,
    /// Whether acknowledged writes may be missing, because too few data directories were given, or because the source is
    /// a backup, which can't know of later writes.
    pub may_lack_writes: bool,
    /// The data directories whose Raft logs have lost writes.
    pub shortened_logs: Vec<PathBuf>,
    /// Whether the restored cluster takes the place of the old one.
    pub replaces: bool,
    /// The subjects that were erased after the restored moment, and are erased again.
    pub erased: Vec<String>,
    /// The users that were added, changed or removed after the restored moment. They are as at the end of the source.
    pub users: Vec<String>,
    /// Why some later erasures and changes of users may be unknown.
    pub unread: Vec<String>,
    /// The subjects whose keys were not found. Set by the caller, who provides the keys.
    pub without_keys: Vec<String>,
    /// The names of the pools that `without_pools` has removed.
    pub removed_pools: Vec<String>,
    /// What was removed, if that was requested.
    pub rewrite: Option<Rewrite>,
    /// All removals of old history, including those that the source has had.
    pub removals: Vec<Removal>,
}

/// Restore a cluster.
///
/// # Errors
///
/// `InvalidInput` if the new directory is not empty or the moment does not exist; `InvalidData` if an event is damaged or
/// missing, and no base follows it; `Unsupported` if another release has to finish its work first.
pub fn restore(
    source: &RestoreSource,
    node: &FirstNode,
    options: RestoreOptions,
    on_step: OnStep<'_>,
) -> io::Result<Restored> {
    if let RestoreSource::Nodes(nodes) = source {
        nodes.check_commits()?;
        nodes.check_target(&node.dir)?;
    }
    if let Some(scope) = &options.remove {
        version_for_rules(node, Rules::CURRENT)?;
        rewrite::check(source, scope)?;
    }
    let _lock = DataLock::acquire(&node.dir)?;
    let mut damage = Damage::default();
    let mut reason = None;
    loop {
        match attempt(source, node, &options, (&mut damage, reason), on_step) {
            Err(error) if options.remove.is_none() && damage.allows_retry() => {
                reason = Some(error.to_string())
            }
            result => return result,
        }
    }
}

/// Restore into a locked directory. `reason` is why the attempt before this one has failed.
fn attempt(
    source: &RestoreSource,
    node: &FirstNode,
    options: &RestoreOptions,
    (damage, reason): (&mut Damage, Option<String>),
    on_step: OnStep<'_>,
) -> io::Result<Restored> {
    let last = match options.until {
        Some(moment) => source.position_at(moment)?,
        None => source.position(),
    };
    let earlier = source.history()?.unwrap_or_default().removals;
    rewrite::check_cuts(&earlier, last)?;
    let identity = Identity::begin_restore(&node.dir, node.id, &node.cluster_id)?;
    let state = StateStore::open(&node.dir)?;
    on_step(reason.map_or(Step::Opened, Step::Damaged), &state)?;
    let mut replay = |state: &StateStore, on_step: OnStep<'_>| {
        replay(source, options, (last, damage), &earlier, state, on_step)
    };
    let (mut restored, mut base, mut later) = match &options.remove {
        None => replay(&state, on_step)?,
        Some(scope) => rewrite::with_scratch(&node.dir, |old| {
            let replayed = replay(old, on_step);
            let (mut restored, _, later) = replayed.map_err(rewrite::needs_all_events)?;
            let rewrite = rewrite::rewrite((old, &state), scope, &restored.removals, on_step)?;
            restored.removals.extend(rewrite.record.clone());
            restored.rewrite = Some(rewrite);
            Ok((restored, None, later))
        })?,
    };
    let mut machine_version = automatic_version(node.machine_version);
    for removal in &restored.removals {
        machine_version = machine_version.max(version_for_rules(node, removal.rules)?);
    }
    on_step(Step::LogApplied, &state)?;
    let head = state.head();
    (restored.events, restored.time_ms) = (head.position, head.time_ms);
    restored.sessions = head.sessions;
    restored.open_jobs = count_open_jobs(&state)?;
    if options.without_pools {
        let pools = state.with_view(|view| view.list_pools())?.into_iter();
        restored.removed_pools = pools.map(|pool| pool.name).collect();
    } else {
        restored.schedules = count_schedules(&state)?;
    }
    restored.left_out = source.position() - last;
    if let Some(Moment::TimeMs(time_ms)) = options.until {
        let earlier = last_restore(restored.events, |position| {
            Ok(decode(&state.event(position)?)?)
        });
        let earlier = earlier
            .ok()
            .flatten()
            .filter(|it| !(1..=time_ms).contains(&it.rank));
        restored.left_out_before = earlier.map_or(0, |it| it.left_out);
    }
    if matches!(source, RestoreSource::Backup(_)) {
        restored.may_lack_writes = restored.left_out == 0;
    }
    restored.unread = std::mem::take(&mut later.unread);
    let first = first_event(source, node, options, &identity, &restored)?;
    restored.replaces = !first.line.is_empty();
    let mut events = vec![Payload::ClusterRestored(first)];
    events.extend(later.events(&state, &mut restored)?);
    let founding = Founding {
        id: identity.node_id,
        address: NodeAddress {
            incarnation: identity.incarnation.clone(),
            ..node.address.clone()
        },
        machine_version,
        random: uuid::Uuid::new_v4().as_u64_pair().1,
        commands: first_commands(&restored, &state)?,
    };
    let log = LogStore::open(&node.dir)?;
    founding.write(&state, &log, |step| {
        if step == Step::Founded {
            append(&state, identity.node_id, std::mem::take(&mut events))?;
            if let Some(base) = base.take() {
                state.continue_history(base.chain.position, base.history)?;
            }
            state.history()?;
        }
        on_step(step, &state)
    })?;
    log.flush()?;
    Identity::finish_restore(&node.dir)?;
    Ok(restored)
}

/// Fill an empty state with the source, up to the position `last`. Also returns the base at which it began.
fn replay(
    source: &RestoreSource,
    options: &RestoreOptions,
    (last, damage): (u64, &mut Damage),
    removals: &[Removal],
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<(Restored, Option<Header>, Later)> {
    let (mut restored, mut base) = (Restored::default(), None);
    restored.removals = removals.to_vec();
    let leaves_events = options.leaves_events && options.remove.is_none();
    if let RestoreSource::Nodes(nodes) = source
        && leaves_events
        && last == nodes.position()
    {
        base = from_base::load_node(nodes, state, on_step)?;
        restored.base = state.head().position;
    }
    if let RestoreSource::Backup(backup) = source {
        base = from_base::load(backup, last, leaves_events, damage, state, on_step)?;
        (restored.base, restored.lost) = (state.head().position, backup.first() - 1);
    }
    if state.dropped() > 0 {
        restored.gaps = std::mem::take(&mut damage.gaps);
        if restored.lost == 0 || !restored.gaps.is_empty() {
            restored.in_archive = state.dropped();
            restored.lost = restored.gaps.last().map_or(0, |gap| gap.1);
        }
    }
    load(source, last, removals, damage, state, on_step)?;
    let later = Later::find(source, state, options, on_step)?;
    if let RestoreSource::Nodes(nodes) = source {
        nodes.check_history(state)?;
        restored.may_lack_writes = apply_log(nodes, options.until, state)?;
        restored.shortened_logs = nodes.shortened_logs();
    }
    Ok((restored, base, later))
}

/// The version of the state machine that can replay a log after a removal by these rules. Fails unless the node may use it.
fn version_for_rules(node: &FirstNode, rules: u32) -> io::Result<u32> {
    let version = match rules {
        0 => REMOVALS_SINCE,
        _ => SAFE_DEFAULTS_SINCE,
    };
    if node.machine_version >= version {
        return Ok(version);
    }
    Err(invalid_input(format_args!(
        "a cluster with removed events uses version {version} of the state machine, but the node may only use version {}; \
         hint: raise raft.machine_version_max",
        node.machine_version
    )))
}

/// Replay events up to a position.
fn load(
    source: &RestoreSource,
    last: u64,
    removals: &[Removal],
    damage: &mut Damage,
    state: &StateStore,
    on_step: OnStep<'_>,
) -> io::Result<()> {
    while state.head().position < last {
        let position = state.head().position;
        let missing = usize::try_from(last - position).unwrap_or(usize::MAX);
        let events = source.events(position + 1, missing.min(BATCH_EVENTS));
        if let (Err(error), RestoreSource::Backup(backup)) = (&events, source) {
            damage.note(backup, position + 1, last, error);
        }
        let events = events?;
        if events.is_empty() {
            return Err(damaged(format_args!("event {} is missing", position + 1)));
        }
        rewrite::check_covered(&events, removals)?;
        state.load(events)?;
        on_step(Step::Loaded(state.head().position), state)?;
    }
    Ok(())
}

/// Apply the entries of the Raft log that no node had applied, up to a moment. Returns whether acknowledged writes
/// before this moment may be missing.
fn apply_log(nodes: &StoppedNodes, until: Option<Moment>, state: &StateStore) -> io::Result<bool> {
    let until_ms = match until {
        None => u64::MAX,
        Some(Moment::TimeMs(time_ms)) if state.head().position == nodes.position() => time_ms,
        Some(_) => return Ok(false),
    };
    let has_majority = match nodes.has_majority() {
        // An earlier moment is the way to restore directories whose logs cannot be read.
        Err(_) if until.is_some() => return Ok(true),
        result => result?,
    };
    let mut is_over = false;
    nodes.visit_log(|mut entries| {
        entries.retain(|entry| {
            if let EntryPayload::Proposal(proposal) = &entry.payload {
                is_over |= proposal.time_ms > until_ms;
            }
            !is_over
        });
        match entries.is_empty() {
            true => Ok(()),
            false => state.apply(entries).map(drop),
        }
    })?;
    // Later entries prove nothing: they may be those of a leader that was cut off.
    Ok(!has_majority)
}

/// The event that begins the new history.
fn first_event(
    source: &RestoreSource,
    node: &FirstNode,
    options: &RestoreOptions,
    identity: &Identity,
    restored: &Restored,
) -> io::Result<stored::ClusterRestored> {
    let mut event = stored::ClusterRestored {
        source: source.cluster_id().to_owned(),
        position: restored.events,
        left_out: restored.left_out,
        incarnation: identity.incarnation.clone(),
        rank: now_ms(),
        removals: restored.removals.clone(),
        ..Default::default()
    };
    let old = source.history()?;
    event.is_copy = options.purpose == Purpose::Copy || old.as_ref().is_some_and(|old| old.is_copy);
    if options.purpose == Purpose::Replace
        && node.cluster_id == source.cluster_id()
        && let Some(old) = old
    {
        // The clock only orders restores that know nothing of each other.
        let known = old.rank.max(source.highest_rank());
        (event.line, event.rank) = (old.line, now_ms().max(known.saturating_add(1)));
    }
    Ok(event)
}

/// Add events to the last applied entry. No command could give a user two tokens with the ends that they had.
fn append(state: &StateStore, node: u64, payloads: Vec<Payload>) -> io::Result<()> {
    let head = state.head();
    let entry = head.applied.unwrap_or_default();
    let revision = state.rows().head().map_err(rows_error)?.revision;
    let mut hash = head.chain_head;
    let events = payloads.into_iter().zip(1..).map(|(payload, number)| {
        let event = Event {
            position: head.position + number,
            session_id: String::new(),
            revision: revision + number,
            raft_index: entry.index,
            raft_term: entry.term,
            time_ms: head.time_ms,
            principal: Default::default(),
            cause: Cause {
                node,
                ..Cause::default()
            },
            answer: None,
            payload,
        };
        let stored = StoredEvent::new(event.position, snakepit_proto::events::encode(event), &hash);
        hash = stored.hash;
        stored
    });
    state.load(events.collect())
}

/// The first commands of the restored cluster.
fn first_commands(restored: &Restored, state: &StateStore) -> io::Result<Vec<Body>> {
    let mut commands = Vec::new();
    // Nobody waits for these rollouts, and the old cluster may have dropped them.
    for (pool, releases) in &state.rows().releases().map_err(rows_error)?.pools {
        commands.extend(releases.candidate.iter().map(|candidate| {
            Body::EndRollout(EndRollout {
                pool: pool.clone(),
                rollout: candidate.rollout.clone(),
                outcome: RolloutOutcome::Cancelled,
                reason: "the cluster was restored".into(),
            })
        }));
    }
    let pools = restored.removed_pools.iter().cloned();
    commands.extend(pools.map(|name| Body::RemovePool(RemovePool { name })));
    // The old cluster may have run them since, and a copy must have no effects outside.
    if restored.open_jobs > 0 || restored.schedules > 0 {
        commands.push(Body::PauseJobs(PauseJobs {
            node: 0,
            paused: true,
            reason: PAUSE_REASON.into(),
        }));
    }
    Ok(commands)
}

fn count_open_jobs(state: &StateStore) -> io::Result<u64> {
    state.with_view(|view| {
        let tools = view.tools_with_jobs()?;
        let counts =
            tools.map(|tool| tool.map(|(_, jobs)| jobs.waiting + jobs.ready + jobs.running));
        counts.sum()
    })
}

fn count_schedules(state: &StateStore) -> io::Result<u64> {
    let pools = state.with_view(|view| view.list_pools())?;
    let counts = pools.iter().filter_map(|pool| {
        let settings = json::read(&pool.definition_json).ok()?;
        Some(settings["schedules"].as_object()?.len() as u64)
    });
    Ok(counts.sum())
}
