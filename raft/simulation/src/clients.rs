//! Clients that read and write a few registers through random nodes, and repeat requests with an unknown outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join;
use simulated_raft::simulation::{Bug, is_planted, sleep, spawn};
use simulated_raft::{Consistency, Instant, ProposeError};
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{
    Answer, Body, Command, CreateSession, DeleteSession, Limits, Origin, RegisterVariable,
    RejectionKind, RowsExt as _, SetVariable, SetVariables, Value,
};

use crate::checks::Key;
use crate::transfers;
use crate::world::World;

const CLIENTS: u64 = 5;
const REGISTERS: u64 = 3;
/// Number of operations of all clients together.
const OPERATIONS: u64 = 540;
/// Clients that move amounts between accounts, and the number of transfers of each.
const TRANSFER_CLIENTS: u64 = 3;
const TRANSFERS: u64 = 40;
pub const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// Reads use the lease during this number of operations, and then not for twice as long.
const LEASE_OPERATIONS: u64 = 60;
const PAUSE: Duration = Duration::from_millis(40);
/// One of this number of answers is lost.
const LOST_ANSWER_RATE: u64 = 32;
/// Maximum time until its request is repeated. Other clients can delete its session meanwhile.
const LOST_ANSWER_PAUSE_MAX: Duration = Duration::from_millis(200);
/// The permanent session, which contains the registers.
pub const SESSION: &str = "s";
/// A session that is repeatedly created and deleted.
const TEMPORARY_SESSION: &str = "t";
const TTL_MS: u64 = 30 * 24 * 3_600_000;
/// Size of a large value.
pub const LARGE_VALUE_BYTES: usize = 20 << 10;
/// One of this number of writes has a large value.
const LARGE_VALUE_RATE: u64 = 8;
/// Maximum time until the last large value is written.
const LARGE_VALUE_TIMEOUT: Duration = Duration::from_secs(60);

fn key(number: u64) -> Key {
    format!("r{number}")
}

/// Propose a command through random nodes, with the same request id for each attempt. Returns `None` if the outcome is
/// still unknown after many attempts.
pub async fn propose(
    world: &World,
    request_id: &str,
    body: Body,
) -> Option<Result<Answer, String>> {
    propose_as(world, "", request_id, body).await
}

/// Like [`propose`], on behalf of a principal.
pub async fn propose_as(
    world: &World,
    principal: &str,
    request_id: &str,
    body: Body,
) -> Option<Result<Answer, String>> {
    let mut is_repeat = false;
    for _ in 0..200 {
        let nodes = world.running_ids();
        let Some(node) = nodes.get(world.random(nodes.len() as u64) as usize) else {
            sleep(PAUSE).await;
            continue;
        };
        let origin = Origin {
            request_id: request_id.to_owned(),
            is_repeat: is_repeat && !is_planted(Bug::ForgetEnds),
            ..Origin::default()
        };
        let mut command = Command {
            origin,
            body: body.clone(),
        };
        principal.clone_into(&mut command.origin.principal.name);
        let (state, true_ms) = world
            .machines()
            .get(node)
            .map(|machine| (machine.state.clone(), machine.clocks.true_ms()))?;
        world.checks.record_request(request_id, true_ms);
        let limits = Limits::default();
        if state
            .read(|rows| prepare(rows, &limits, &mut command, Time::Any))
            .is_err()
        {
            sleep(PAUSE).await;
            continue;
        }
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let proposed = world.call(*node, move |group| async move {
            group.propose(command, deadline).await
        });
        let Some(proposed) = proposed.await else {
            is_repeat = true;
            continue;
        };
        let is_refused_without_space = match &proposed {
            Ok(proposed) => {
                let rejection = proposed.outcome.as_ref().err();
                rejection.is_some_and(|rejection| rejection.kind == RejectionKind::Exhausted)
            }
            Err(error) => matches!(error, ProposeError::Exhausted(_)),
        };
        if is_refused_without_space && body.is_allowed_when_full() {
            let violation = format!("{request_id} needs no space, but full disks refuse it");
            world.checks.violate(violation);
        }
        match proposed {
            // The answer is lost on its way to the client. Other faults rarely cause this.
            Ok(_) if world.random(LOST_ANSWER_RATE) == 0 => {
                is_repeat = true;
                world.pause(LOST_ANSWER_PAUSE_MAX).await;
            }
            Ok(proposed) => match proposed.outcome {
                // The node did not know the variable or its current rules yet.
                Err(rejection) if rejection.kind == RejectionKind::Outdated => {}
                Err(rejection) if rejection.kind == RejectionKind::Lost => return None,
                outcome => return Some(outcome.map_err(|rejection| rejection.to_string())),
            },
            // Another node may have accepted the first attempt.
            Err(ProposeError::TooLarge(_)) if is_repeat => return None,
            Err(ProposeError::TooLarge(error)) => return Some(Err(error)),
            Err(error) => {
                is_repeat |= matches!(error, ProposeError::Unknown(_));
                sleep(PAUSE).await;
            }
        }
    }
    None
}

pub fn create(session_id: &str) -> Body {
    Body::CreateSession(CreateSession {
        session_id: session_id.into(),
        metadata: BTreeMap::new(),
        ttl_ms: TTL_MS,
        config: Default::default(),
        subject: String::new(),
    })
}

fn register(session_id: &str, name: String, value: String) -> Body {
    Body::RegisterVariable(RegisterVariable {
        session_id: session_id.into(),
        name,
        type_name: "string".into(),
        value: Value::String(value),
        constraints_json: String::new(),
        metadata: BTreeMap::new(),
        access_json: String::new(),
    })
}

pub async fn create_registers(world: &World) -> Result<(), String> {
    let no_outcome = || "the first writes have no outcome".to_owned();
    propose(world, "session", create(SESSION))
        .await
        .ok_or_else(no_outcome)??;
    for number in 0..REGISTERS {
        let id = format!("register-{number}");
        propose(world, &id, register(SESSION, key(number), String::new()))
            .await
            .ok_or_else(no_outcome)??;
    }
    transfers::create_accounts(world).await
}

/// The number of active clients.
pub struct Clients(Arc<AtomicU64>);

impl Clients {
    pub fn are_done(&self) -> bool {
        self.0.load(Ordering::Relaxed) == 0
    }
}

pub fn start(world: &World) -> Clients {
    let active = Arc::new(AtomicU64::new(CLIENTS + TRANSFER_CLIENTS));
    let remaining = Arc::new(AtomicU64::new(OPERATIONS));
    for number in 0..CLIENTS {
        let (world, active, remaining) = (world.clone(), active.clone(), remaining.clone());
        spawn(async move {
            let decrement = |count: u64| count.checked_sub(1);
            while let Ok(count) =
                remaining.try_update(Ordering::Relaxed, Ordering::Relaxed, decrement)
            {
                run_operation(&world, number, count).await;
                world.pause(PAUSE).await;
            }
            active.fetch_sub(1, Ordering::Relaxed);
        });
    }
    for number in 0..TRANSFER_CLIENTS {
        let (world, active) = (world.clone(), active.clone());
        spawn(async move {
            for count in 0..TRANSFERS {
                transfers::transfer(&world, format!("transfer-{number}-{count}")).await;
                world.pause(PAUSE).await;
            }
            active.fetch_sub(1, Ordering::Relaxed);
        });
    }
    Clients(active)
}

async fn run_operation(world: &World, client: u64, count: u64) {
    let key = key(world.random(REGISTERS));
    let version_min = world.checks.version_min(&key);
    match world.random(4) {
        0 => {
            let consistency = match count / LEASE_OPERATIONS % 3 {
                0 => Consistency::Lease,
                _ => Consistency::Linearizable,
            };
            if let Some((version, value)) = read(world, &key, consistency).await {
                world
                    .checks
                    .check_value(&key, version, &value, version_min, "a read");
            }
        }
        1 => use_temporary_session(world, format!("{client}-{count}")).await,
        kind => {
            let expected = if kind == 2 { version_min } else { 0 };
            let mut value = format!("{client}-{count}");
            if world.random(LARGE_VALUE_RATE) == 0 {
                value = large(&value);
            }
            write(world, &key, version_min, expected, value).await;
        }
    }
}

/// Create, delete or change the temporary session. No write may take effect again after the session was deleted and
/// created anew.
async fn use_temporary_session(world: &World, value: String) {
    let (body, is_write) = match world.random(4) {
        0 => (create(TEMPORARY_SESSION), false),
        1 => {
            let session_id = TEMPORARY_SESSION.into();
            let force = true;
            (
                Body::DeleteSession(DeleteSession { session_id, force }),
                false,
            )
        }
        _ => (register(TEMPORARY_SESSION, "v".into(), value.clone()), true),
    };
    let outcome = propose(world, &value, body).await;
    match outcome {
        Some(outcome) if is_write => world.checks.record_temporary_write(value, outcome.is_ok()),
        Some(_) => world.checks.count_operation(),
        None => {}
    }
}

async fn write(world: &World, key: &Key, version_min: u64, expected_version: u64, value: String) {
    let update = SetVariable {
        identifier: key.clone(),
        value: Ok(Value::String(value.clone())),
        rules_position: 0,
        expected_version,
    };
    let body = Body::SetVariables(SetVariables {
        session_id: SESSION.into(),
        atomic: true,
        updates: vec![update],
        metadata: BTreeMap::new(),
    });
    match propose(world, &value, body).await {
        Some(Ok(Answer::VariablesSet { refused, .. })) if refused.contains_key(key) => {
            world.checks.check_refused(key, &value);
        }
        Some(Ok(Answer::VariablesSet { versions, .. })) => {
            let version = versions.get(key).copied().unwrap_or(0);
            if version <= version_min {
                let violation =
                    format!("a write of {key} gets version {version} after version {version_min}");
                world.checks.violate(violation);
            }
            world
                .checks
                .check_value(key, version, &value, version_min, "a write");
        }
        Some(Ok(other)) => world
            .checks
            .violate(format!("a write has an unexpected outcome: {other:?}")),
        Some(Err(_)) => world.checks.check_refused(key, &value),
        None => {}
    }
}

fn large(value: &str) -> String {
    format!("{value}{}", "-".repeat(LARGE_VALUE_BYTES))
}

/// Delete something while the disks are full, together with a write. Only the write may be refused.
pub async fn delete_while_full(world: &World) -> Result<(), String> {
    let leader = world.leader();
    let follower = world
        .running_ids()
        .into_iter()
        .find(|id| Some(*id) != leader);
    let Some(follower) = follower else {
        return Ok(());
    };
    let deadline = Instant::now() + ATTEMPT_TIMEOUT;
    // Checks count written values. This one may be written each time, so it is empty.
    let write = register(SESSION, "full".into(), String::new());
    let delete = Body::DeleteSession(DeleteSession {
        session_id: "missing".into(),
        force: true,
    });
    let [write, delete] = [write, delete].map(|body| Command {
        origin: Origin::default(),
        body,
    });
    let deleted = world.call(follower, move |group| async move {
        let (write, delete) = (
            group.propose(write, deadline),
            group.propose(delete, deadline),
        );
        join(write, delete).await.1
    });
    match deleted.await {
        Some(Err(ProposeError::Exhausted(reason))) => Err(format!(
            "a deletion was refused together with a write: {reason}"
        )),
        _ => Ok(()),
    }
}

/// Write a large value through a machine that allows it. The others must accept it.
pub async fn write_large_value(world: &World, number: u64) -> Result<(), String> {
    let nodes = world.running_ids();
    let node = nodes.into_iter().find(|id| id % 2 == 1);
    let node = node.ok_or("no machine allows large values")?;
    let command = Command {
        origin: Origin::default(),
        body: register(SESSION, "large".into(), large(&number.to_string())),
    };
    let began = Instant::now();
    loop {
        lead(world, node).await?;
        let (command, deadline) = (command.clone(), Instant::now() + ATTEMPT_TIMEOUT);
        let proposed = world.call(node, move |group| async move {
            group.propose(command, deadline).await
        });
        match proposed.await {
            Some(Ok(_)) => return Ok(()),
            // Another machine leads again, perhaps with a lower limit. Or this one last heard from the others when their
            // disks were full.
            Some(Err(
                ProposeError::NoLeader { .. }
                | ProposeError::TooLarge(_)
                | ProposeError::Exhausted(_),
            )) if began.elapsed() < LARGE_VALUE_TIMEOUT => {
                sleep(PAUSE).await;
            }
            other => return Err(format!("a large value was not written: {other:?}")),
        }
    }
}

/// Transfer leadership to a machine.
async fn lead(world: &World, node: u64) -> Result<(), String> {
    world
        .eventually("a machine with a high limit leads", || {
            let (world, leader) = (world.clone(), world.leader());
            if let Some(leader) = leader.filter(|leader| *leader != node) {
                spawn(async move {
                    let transfer = world.call(leader, move |group| async move {
                        group.transfer_leader(Some(node)).await
                    });
                    transfer.await;
                });
            }
            leader == Some(node)
        })
        .await
}

/// Read the version and value of a register from a random node.
async fn read(world: &World, key: &Key, consistency: Consistency) -> Option<(u64, String)> {
    let nodes = world.running_ids();
    let node = *nodes.get(world.random(nodes.len() as u64) as usize)?;
    read_from(world, node, key, consistency).await
}

async fn read_from(
    world: &World,
    node: u64,
    key: &Key,
    consistency: Consistency,
) -> Option<(u64, String)> {
    let deadline = Instant::now() + ATTEMPT_TIMEOUT;
    let state = world
        .machines()
        .get(&node)
        .map(|machine| machine.state.clone())?;
    let barrier = world.call(node, move |group| async move {
        group.barrier(consistency, deadline).await
    });
    barrier.await?.ok()?;
    let row = state
        .read(|rows| rows.variable_named(SESSION, key))
        .ok()??;
    match &row.value {
        Value::String(value) => Some((row.version, value.clone())),
        _ => None,
    }
}

/// Read all registers on all nodes, and check the logs.
pub async fn check_registers(world: &World) -> Result<(), String> {
    for node in world.running_ids() {
        for number in 0..REGISTERS {
            let key = key(number);
            let version_min = world.checks.version_min(&key);
            let read = read_from(world, node, &key, Consistency::Linearizable).await;
            let (version, value) =
                read.ok_or_else(|| format!("node {node} does not respond to reads"))?;
            world
                .checks
                .check_value(&key, version, &value, version_min, "the last read");
        }
        transfers::check(world, node).await?;
        let state = world
            .machines()
            .get(&node)
            .map(|machine| machine.state.clone());
        let state = state.ok_or("a node does not exist")?;
        world.checks.check_no_loss(&state);
        world.checks.check_log(&state);
    }
    Ok(())
}
