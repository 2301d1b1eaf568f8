//! A model test of the whole scheduler: the real placement, pools, job runner and job log of three nodes, with fake workers.
//!
//! Ann's calls time out or are cancelled, and her jobs hang or crash their worker. Bob's work is healthy. Every call must be
//! answered, all of Bob's jobs must succeed, no timer may fire early, and `checks` must hold throughout. Workers get
//! tainted, and in fleets they have two versions, fall silent and block their event loops. Other seeds run a `backlog` or an
//! `update` instead.

mod backlog;
mod calls;
mod checks;
mod node;
#[path = "../../../../node/daemon/src/tools/placement/rules.rs"]
mod placement;
#[path = "../../../../node/daemon/src/runner/preference.rs"]
mod preference;
mod runner;
mod update;

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, try_join_all};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use simulated_raft::simulation::{sleep, spawn};
use snakepit_machine::{Body, Commit, CommitJobs, DIGEST_BYTES, JobRows as _, JobState, SubmitJob};
use snakepit_pool::PoolKind;
use snakepit_pool::model::{self, Code, FOREVER, Tool, Work};

use self::calls::Call;
use self::node::{Clock, Node};
use self::runner::{Job, Jobs, NodeWorkers};
use crate::clients::{create, propose, propose_as};
use crate::world::{self, Report, World, lock};

const fn ms(milliseconds: u64) -> Duration {
    Duration::from_millis(milliseconds)
}

/// The default of `jobs.node_timeout_ms`.
const NODE_TIMEOUT: Duration = ms(10_000);
/// By this time, the first workers have imported their tools.
const START_TIME: Duration = ms(3_500);
/// Work that takes longer starves.
const RUN_TIME_MAX: Duration = ms(600_000);

struct Cluster {
    world: World,
    nodes: Arc<[Arc<Node>]>,
    jobs: Jobs,
}

/// What a user does.
enum Action {
    Call(Call),
    Job {
        user: &'static str,
        work: Work,
        timeout: Duration,
        delay_ms: u64,
    },
    /// Something happens to the workers of a node.
    Fault(fn(&mut model::Node)),
}

/// The pool on each node.
#[derive(Clone, Copy)]
struct Layout {
    kind: PoolKind,
    codes: [&'static [Code]; 3],
    slots: u32,
    /// Whether the tools return streams.
    streams: bool,
    /// The runs per second of [`Tool::Slow`]; 0 for no limit.
    rate: u32,
}

impl Layout {
    fn managed((size, slots): (usize, u32)) -> Self {
        Self {
            kind: PoolKind::Managed,
            ..Self::fleet([&[Code::Old; 4][..size]; 3], slots)
        }
    }

    fn fleet(codes: [&'static [Code]; 3], slots: u32) -> Self {
        Self {
            kind: PoolKind::Fleet,
            codes,
            slots,
            streams: false,
            rate: 0,
        }
    }
}

/// Run one seed to its end.
pub async fn run(seed: u64) -> Result<Report, String> {
    use Code::{New, Old};
    let managed = [(1, 1), (4, 1), (1, 8), (2, 8), (1, 100), (1, 256)].map(Layout::managed);
    let fleets = [
        Layout::fleet([&[Old], &[Old], &[New]], 8),
        Layout::fleet([&[Old, New], &[Old], &[]], 100),
    ];
    let layouts = [&managed[..], &fleets].concat();
    let number = seed as usize % (layouts.len() + backlog::SCENARIOS.len() + update::SCENARIOS);
    let Some(layout) = layouts.get(number) else {
        let cluster = match backlog::SCENARIOS.get(number - layouts.len()) {
            Some(&(kind, owner)) => {
                let streams = kind == backlog::Kind::Streams;
                let cluster = Cluster::start(
                    seed,
                    Layout {
                        streams,
                        ..Layout::managed(backlog::POOL)
                    },
                )
                .await?;
                backlog::run(&cluster, kind, owner).await?;
                cluster
            }
            None => update::run(seed, number - layouts.len() - backlog::SCENARIOS.len()).await?,
        };
        return Ok(report(&cluster, 0));
    };
    let cluster = Cluster::start(seed, *layout).await?;
    let actions = workload(&mut StdRng::seed_from_u64(seed));
    let operations = actions.len() as u64;
    let perform = |(number, (time, action))| cluster.perform(number, time, action);
    let all = try_join_all(actions.into_iter().enumerate().map(perform));
    tokio::select! {
        biased;
        violation = checks::watch(&cluster.world, &cluster.nodes, &cluster.jobs) => Err(violation),
        () = sleep(RUN_TIME_MAX) => Err("work starves".to_owned()),
        result = all => result,
    }?;
    Ok(report(&cluster, operations))
}

fn report(cluster: &Cluster, operations: u64) -> Report {
    let head = cluster.world.machines()[&1].state.head();
    Report {
        operations,
        jobs: lock(&cluster.jobs).len() as u64,
        faults: 0,
        end: (head.chain_head, cluster.nodes[0].clock.elapsed()),
    }
}

/// Bursts of Bob's work, most of them next to a fault of Ann's.
fn workload(random: &mut StdRng) -> Vec<(Duration, Action)> {
    let call = |user, work, timeout, patience| {
        Action::Call(Call {
            user,
            work,
            timeout,
            patience,
        })
    };
    let job = |user, work, timeout, delay_ms| Action::Job {
        user,
        work,
        timeout,
        delay_ms,
    };
    // Makes the quick tool known as quick, so that later work is prefetched.
    let quick = Work {
        tool: Tool::Quick,
        duration: Duration::from_micros(20),
        crashes: false,
    };
    let mut actions =
        Vec::from_iter((0..150).map(|it| (ms(it), call("bob", quick, None, FOREVER))));
    for _ in 0..12 {
        let burst = ms(random.random_range(200..30_000));
        for _ in 0..random.random_range(1..30) {
            let (work, time) = (Work::healthy(random), burst + ms(random.random_range(0..4)));
            actions.push(match random.random_range(0..10) {
                0..5 => (time, call("bob", work, None, FOREVER)),
                5 => (
                    time,
                    job("bob", work, FOREVER, random.random_range(0..3_000)),
                ),
                _ => (time, job("bob", work, FOREVER, 0)),
            });
        }
        let hang = Work {
            duration: FOREVER,
            ..Work::healthy(random)
        };
        let soon = ms(random.random_range(1..1_000));
        match random.random_range(0..6) {
            0 => {
                let crash = Work {
                    duration: soon,
                    crashes: true,
                    ..hang
                };
                actions.push((burst, job("ann", crash, FOREVER, 0)));
            }
            1 => actions.push((burst, job("ann", hang, ms(2_000), 0))),
            2 => actions.extend((0..20).map(|it| {
                (
                    burst + ms(100 * it),
                    call("ann", hang, Some(ms(250)), FOREVER),
                )
            })),
            3 => actions.push((burst, call("ann", hang, None, soon))),
            4 => actions.push((burst, Action::Fault(model::Node::restart_workers))),
            _ => {}
        }
        let fault = [model::Node::taint_a_worker, model::Node::make_unresponsive]
            [random.random_range(0..2)];
        actions.push((
            burst.saturating_sub(ms(random.random_range(0..5_000))),
            Action::Fault(fault),
        ));
    }
    actions
}

impl Cluster {
    async fn start(seed: u64, layout: Layout) -> Result<Self, String> {
        let world = world::start_cluster(seed, false).await?;
        world.network.cancel_dropped_requests();
        for user in ["ann", "bob"] {
            let created = propose(&world, user, create(user)).await;
            created.ok_or("a session was not created")??;
        }
        let (clock, jobs) = (Clock::start(), Jobs::default());
        let pool = |id: u64| {
            let codes = layout.codes[id as usize - 1];
            let mut pool =
                model::Node::new(3 * seed + id, layout.kind, codes, layout.slots, clock.now());
            pool.set_rate(layout.rate);
            pool
        };
        let nodes: Arc<[_]> = (1..=3).map(|id| Node::start(id, clock, pool(id))).collect();
        for node in nodes.iter() {
            spawn(calls::poll_peers(node.clone(), nodes.clone()));
            let workers = Arc::new(NodeWorkers {
                world: world.clone(),
                node: node.clone(),
                jobs: jobs.clone(),
                streams: layout.streams,
            });
            let run =
                |group: simulated_raft::Group| async move { group.run_jobs(workers, NODE_TIMEOUT) };
            world
                .call(node.id, run)
                .await
                .ok_or("a node does not respond")?;
        }
        sleep(START_TIME).await;
        Ok(Self { world, nodes, jobs })
    }

    fn perform(
        &self,
        number: usize,
        time: Duration,
        action: Action,
    ) -> BoxFuture<'_, Result<(), String>> {
        let node = &self.nodes[number % self.nodes.len()];
        let perform = async move {
            sleep(time).await;
            match action {
                Action::Call(call) => call.run(node, &self.nodes).await,
                Action::Job {
                    user,
                    work,
                    timeout,
                    delay_ms,
                } => {
                    // The cluster's clock counts whole milliseconds.
                    let due = node.clock.now() + ms(delay_ms.saturating_sub(1));
                    let job = Job {
                        timeout,
                        ..Job::new(user, number, work, due)
                    };
                    self.run_job(job, delay_ms).await
                }
                Action::Fault(fault) => {
                    node.update(fault);
                    Ok(())
                }
            }
        };
        perform.boxed()
    }

    /// Submit jobs of one session in one command.
    async fn submit(&self, principal: &str, jobs: &[Job], delay_ms: u64) -> Result<(), String> {
        lock(&self.jobs).extend(jobs.iter().map(|job| (job.id(), job.clone())));
        let submit = |job: &Job| SubmitJob {
            name: job.name.clone(),
            key: job.name.clone(),
            tool: format!("{:?}", job.work.tool),
            digest: vec![0; DIGEST_BYTES],
            delay_ms,
            ..SubmitJob::default()
        };
        let body = Body::CommitJobs(CommitJobs {
            commit: Commit {
                session_id: jobs[0].user.into(),
                ..Commit::default()
            },
            submit: jobs.iter().map(submit).collect(),
            end: None,
        });
        propose_as(&self.world, principal, &jobs[0].id(), body)
            .await
            .ok_or("a submit is lost")??;
        Ok(())
    }

    /// Submit a job, and check its outcome.
    async fn run_job(&self, job: Job, delay_ms: u64) -> Result<(), String> {
        let id = job.id();
        self.submit(job.user, std::slice::from_ref(&job), delay_ms)
            .await?;
        let state = self.world.machines()[&1].state.clone();
        loop {
            sleep(ms(100)).await;
            let row = state.read(|rows| rows.job(job.user, &job.name));
            match row.ok().flatten().map(|row| row.state()) {
                Some(JobState::Succeeded) => return Ok(()),
                Some(JobState::Failed) if job.user == "ann" => return Ok(()),
                Some(JobState::Failed) => return Err(format!("the healthy job {id} has failed")),
                _ => {}
            }
        }
    }
}
