//! Declared schedules. Each round jumps to just before a full minute. Then a fault and an operator's action race with the
//! runs that become due, and `law` checks the log.
//!
//! Every node proposes the real plans, and late, as if all of them were deposed leaders. No workers exist, so a run stays
//! open until the operator cancels it. `--bug IgnoreSeen` drops the conditions of their commits.

mod law;

use std::time::Duration;

use futures_util::future::join;
use simulated_raft::simulation::{Bug, is_planted, sleep, spawn};
use simulated_raft::{Consistency, Instant};
use snakepit_machine::prepare::{Time, prepare};
use snakepit_machine::{
    Body, ChangeAction, Command, Commit, EndRollout, HASH_BYTES, Limits, Origin, PutReleasePart,
    RemovePool, RolloutOutcome, RowsExt as _, StageRelease, StopJobs, StoppedJob, Value,
    VariableChange,
};
use snakepit_schedule::{Tick, plan, session};

use self::law::{History, MINUTE_MS};
use crate::world::{Report, World, start_cluster};
use crate::{clients, faults, suspicions, transfers};

const POOL: &str = "shop";
const NAMES: [&str; 3] = ["payroll", "report", "sync"];
const ROUNDS: u64 = 20;
const TICK_MAX: Duration = Duration::from_millis(500);
/// Faults and actions begin within this time, and the full minute is in its middle.
const WINDOW: Duration = Duration::from_secs(4);

pub async fn run(seed: u64) -> Result<Report, String> {
    let began = Instant::now();
    let world = start_cluster(seed, false).await?;
    for id in world.running_ids() {
        spawn(run_ticker(world.clone(), id));
    }
    let mut operator = Operator {
        world: world.clone(),
        releases: Vec::new(),
        requests: 0,
    };
    operator
        .propose(session::create(POOL, "seed", Limits::default().ttl_max_ms))
        .await?;
    operator.deploy().await?;
    let mut history = settle(&world).await?;
    for _ in 0..ROUNDS {
        for name in history.open_runs() {
            if world.random(4) > 0 {
                operator.cancel(name).await?;
            }
        }
        outage(&world).await?;
        let (fault, action) = join(cause_fault(&world), operator.act()).await;
        fault.and(action)?;
        history = settle(&world).await?;
    }
    let head = world.machines()[&1].state.head();
    Ok(Report {
        operations: operator.requests,
        jobs: history.run_count(),
        faults: 2 * ROUNDS,
        end: (head.chain_head, began.elapsed()),
    })
}

fn plan_on(world: &World, id: u64, now_ms: u64) -> Vec<Command> {
    let (state, limits) = (world.machines()[&id].state.clone(), Limits::default());
    let tick = Tick {
        now_ms,
        ttl_ms: limits.ttl_max_ms,
        seed: "another seed",
    };
    state.read(|rows| {
        let pool = rows.pool(POOL).ok().flatten();
        let bodies =
            pool.and_then(|pool| plan(rows, &pool, tick, &|_| Some(false), &|_| false).ok());
        let commands = bodies.into_iter().flatten().filter_map(|planned| {
            let mut body = planned.body;
            if is_planted(Bug::IgnoreSeen)
                && let Body::CommitJobs(run) = &mut body
            {
                run.commit.seen.clear();
            }
            let origin = Origin::default();
            let mut command = Command { origin, body };
            prepare(rows, &limits, &mut command, Time::Any).ok()?;
            Some(command)
        });
        commands.collect()
    })
}

async fn run_ticker(world: World, id: u64) {
    loop {
        world.pause(TICK_MAX).await;
        let own = world.clone();
        let tick = world.call(id, move |group| async move {
            let deadline = Instant::now() + WINDOW;
            let barrier = group
                .barrier(Consistency::Linearizable, deadline)
                .await
                .ok()?;
            for command in plan_on(&own, id, barrier.time_ms) {
                own.pause(TICK_MAX).await;
                group.propose(command, deadline).await.ok()?;
            }
            Some(())
        });
        tick.await;
    }
}

/// Wait until nothing that is due now is left to do, and check the log. A real rollout also lasts longer than a tick.
async fn settle(world: &World) -> Result<History, String> {
    let now_ms = world.machines()[&1].clocks.true_ms();
    let is_settled = || world.is_consistent() && plan_on(world, 1, now_ms).is_empty();
    world
        .eventually("the schedules are up to date", is_settled)
        .await?;
    let state = world.machines()[&1].state.clone();
    let history = History::check(&state)?;
    history.check_none_lost(now_ms)?;
    Ok(history)
}

/// Stop all machines until just before a full minute: usually the next one, but sometimes days later.
async fn outage(world: &World) -> Result<(), String> {
    let ids = world.running_ids();
    ids.iter().for_each(|id| world.cut_power(*id));
    sleep(Duration::from_millis(5)).await;
    let target_ms = world.machines()[&1].clocks.true_ms() + WINDOW.as_millis() as u64 / 2;
    let minutes = [1, 1, 1, 2, 7, 5_000][world.random(6) as usize];
    world.extend_outage(Duration::from_millis(
        minutes * MINUTE_MS - target_ms % MINUTE_MS,
    ));
    for id in ids {
        world.start(id).await?;
    }
    Ok(())
}

async fn cause_fault(world: &World) -> Result<(), String> {
    world.pause(WINDOW).await;
    match world.random(4) {
        0 => suspicions::kill_leader(world).await?,
        1 => faults::cut_links(world).await,
        2 => faults::wrong_clock(world).await,
        _ => faults::transfer_leadership(world).await,
    }
    Ok(())
}

struct Operator {
    world: World,
    /// The settings of all releases so far.
    releases: Vec<String>,
    requests: u64,
}

impl Operator {
    async fn act(&mut self) -> Result<(), String> {
        self.world.pause(WINDOW).await;
        match self.world.random(12) {
            0..3 => self.deploy().await,
            3..6 => {
                self.roll_out(self.world.random(self.releases.len() as u64) as usize)
                    .await
            }
            6..9 => self.pause_or_resume().await,
            9 => {
                self.propose(Body::RemovePool(RemovePool { name: POOL.into() }))
                    .await
            }
            _ => Ok(()),
        }
    }

    async fn deploy(&mut self) -> Result<(), String> {
        let random = |below| self.world.random(below);
        let entries = NAMES.iter().filter(|_| random(5) > 0).map(|name| {
            let (tool, minutes) = (random(2), [1, 1, 1, 2, 5][random(5) as usize]);
            format!(r#""{name}":{{"tool":"tool{tool}","cron":"*/{minutes} * * * *"}}"#)
        });
        let entries = Vec::from_iter(entries).join(",");
        self.releases
            .push(format!(r#"{{"schedules":{{{entries}}}}}"#));
        self.roll_out(self.releases.len() - 1).await
    }

    async fn roll_out(&mut self, release: usize) -> Result<(), String> {
        let (pool, rollout) = (POOL.to_owned(), self.requests.to_string());
        let stage = StageRelease {
            pool: pool.clone(),
            rollout: rollout.clone(),
            digest: vec![release as u8; HASH_BYTES],
            size: 1,
            definition_json: self.releases[release].clone(),
            ..StageRelease::default()
        };
        let part = PutReleasePart {
            pool: pool.clone(),
            rollout: rollout.clone(),
            offset: 0,
            data: vec![0],
        };
        let end = EndRollout {
            pool,
            rollout,
            outcome: RolloutOutcome::Deployed,
            reason: String::new(),
        };
        self.propose(Body::StageRelease(stage)).await?;
        self.propose(Body::PutReleasePart(part)).await?;
        self.propose(Body::EndRollout(end)).await
    }

    async fn pause_or_resume(&mut self) -> Result<(), String> {
        let name = NAMES[self.world.random(2) as usize];
        let action = ChangeAction::Set {
            value: Ok(Value::Boolean(self.world.random(2) == 0)),
            type_name: String::new(),
        };
        let change = transfers::set(session::pause_variable(name), 0);
        let commit = Commit {
            session_id: session::id(POOL),
            changes: vec![VariableChange { action, ..change }],
            ..Commit::default()
        };
        self.propose(Body::Commit(commit)).await
    }

    async fn cancel(&mut self, name: String) -> Result<(), String> {
        let stop = StopJobs {
            session_id: session::id(POOL),
            jobs: vec![StoppedJob {
                name,
                ..StoppedJob::default()
            }],
            ..StopJobs::default()
        };
        self.propose(Body::StopJobs(stop)).await
    }

    async fn propose(&mut self, body: Body) -> Result<(), String> {
        self.requests += 1;
        let request_id = format!("operator-{}", self.requests);
        let outcome = clients::propose(&self.world, &request_id, body).await;
        outcome
            .ok_or("the operator's request has no answer")?
            .map(drop)
    }
}
