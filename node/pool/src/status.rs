//! Status, load and control of all pools.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::{cluster, peer};

use crate::call::{Elsewhere, Load, Obstacle, PoolReadiness};
use crate::child::{Child, IdleState};
use crate::code_source::CodeSource;
use crate::error::CallError;
use crate::kind::PoolKind;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::reasons::KillReason;
use crate::settings::{Affinity, PoolSettings};
use crate::state::circuit::Circuit;
use crate::state::{Standing, State, Worker};

impl Pools {
    /// The pool with this name, if it runs here.
    pub(crate) fn find(&self, name: &str) -> Option<Arc<Pool>> {
        let pools = self.all();
        pools.iter().find(|pool| pool.name == name).cloned()
    }

    /// The error for calls of a pool whose workers cannot start. None for other pools.
    pub fn no_workers_error(&self, pool: &str) -> Option<CallError> {
        self.find(pool)?.state().no_workers_error()
    }

    /// The settings of the pool that offers a tool: the one called `name`; empty: any.
    pub fn settings_for(&self, tool: &str, name: &str) -> Option<Arc<PoolSettings>> {
        Some(self.offering(tool, name).first()?.settings())
    }

    /// Who runs a pool's workers. None if the pool does not run here.
    pub fn kind(&self, pool: &str) -> Option<PoolKind> {
        Some(self.find(pool)?.kind)
    }

    /// A pool's affinity. None if the pool does not run here.
    pub fn affinity(&self, pool: &str) -> Option<Affinity> {
        Some(self.find(pool)?.settings().affinity.into())
    }

    /// How many workers of a pool are ready, and how many more are expected.
    pub fn ready_and_loading(&self, pool: &str) -> (usize, usize) {
        self.find(pool).map_or((0, 0), |pool| {
            let state = pool.state();
            (state.ready().count(), state.loading())
        })
    }

    /// Whether the pool has a worker with this id that is not draining.
    pub fn has_worker(&self, pool: &str, id: &str) -> bool {
        let is_alive = |worker: &Worker| worker.id == id && !worker.draining;
        let pool = self.find(pool);
        pool.is_some_and(|pool| pool.state().workers.iter().any(is_alive))
    }

    /// Whether a call with this id waits or runs here.
    pub fn has_call(&self, call_id: &str) -> bool {
        let has_call = |pool: &Arc<Pool>| pool.state().has_call(call_id).then_some(());
        self.find_in_any(has_call).is_some()
    }

    /// The calls of a tool that wait or run here, the oldest one first. An empty `tool` selects all.
    pub fn running_calls(&self, tool: &str) -> Vec<cluster::RunningCall> {
        let (now, mut calls) = (Instant::now(), Vec::new());
        for pool in self.all().iter() {
            let state = pool.state();
            for (worker_id, ticket) in state.calls() {
                let call = &ticket.call;
                if tool.is_empty() || call.tool() == tool {
                    let worker = state.workers.iter().find(|worker| worker.id == worker_id);
                    calls.push(cluster::RunningCall {
                        call_id: call.call_id.clone(),
                        tool: call.tool().to_owned(),
                        session_id: call.session_id().to_owned(),
                        principal: call.principal.name.clone(),
                        node_id: pool.shared.node_id,
                        pool: pool.name.clone(),
                        worker_id: worker_id.to_owned(),
                        age_ms: ms(now.saturating_duration_since(ticket.admitted)),
                        code: worker.map(|it| it.hello.code.clone()).unwrap_or_default(),
                    });
                }
            }
        }
        calls.sort_by_key(|call| std::cmp::Reverse(call.age_ms));
        calls
    }

    /// Count a retry of a lost call.
    pub fn count_retry(&self, pool: &str) {
        if let Some(pool) = self.find(pool) {
            pool.meters.retried.increment();
        }
    }

    /// All workers, including those that start or wait to start.
    pub fn workers(&self) -> Vec<cluster::Worker> {
        let now = Instant::now();
        let workers = |pool: &Arc<Pool>| {
            let children = pool.children.lock().clone();
            let places = children.iter().map(|child| place_status(pool, child, now));
            let mut workers: Vec<_> = places.collect();
            let state = pool.state();
            if pool.kind.is_external() {
                let external = state.workers.iter();
                workers.extend(external.map(|worker| external_status(&state, worker, now)));
            }
            for worker in &mut workers {
                worker.node_id = pool.shared.node_id;
                worker.pool.clone_from(&pool.name);
                if pool.kind != PoolKind::Fleet {
                    worker.concurrency = state.settings.concurrency.name().to_owned();
                }
            }
            workers
        };
        self.all().iter().flat_map(workers).collect()
    }

    /// Restart, drain or kill workers. An empty `worker_id` or `pool` selects all. Returns the ids of the
    /// affected workers. Restart and kill also replace workers that are still starting.
    pub fn control(&self, action: Control, worker_id: &str, pool: &str) -> Vec<String> {
        let is_selected = |id: &str| worker_id.is_empty() || id == worker_id;
        let mut affected = Vec::new();
        // The node cannot replace external processes. A fleet's platform replaces a worker that has drained.
        let is_controlled = |pool: &&Arc<Pool>| match pool.kind {
            PoolKind::Managed => true,
            PoolKind::Fleet => matches!(action, Control::Drain) && !worker_id.is_empty(),
            PoolKind::Offer => false,
        };
        for pool in self.named(pool).iter().filter(is_controlled) {
            affected.extend(pool.renew(|status| {
                let is_renewed = match action {
                    Control::Restart => true,
                    Control::Drain => false,
                    Control::Kill => status.connection.is_none(),
                };
                is_renewed && is_selected(&status.worker_id)
            }));
            for worker in &pool.state().workers {
                let is_new_request = match action {
                    _ if !is_selected(&worker.id) => false,
                    Control::Restart => false,
                    Control::Drain => worker.connection.drain_request.set(()).is_ok(),
                    Control::Kill => worker.connection.kill(KillReason::Asked),
                };
                if is_new_request {
                    affected.push(worker.id.clone());
                }
            }
        }
        affected
    }

    /// Refuse waiting calls, so that they run on other nodes. `free_slots` returns the number of free slots there for a
    /// pool and a tool. It is called without the lock of the pool.
    pub fn give_back(&self, free_slots: impl Fn(&str, &str) -> usize) {
        for pool in self.all().iter() {
            let mut free = HashMap::new();
            for (_, tool) in pool.state().movable() {
                if !free.contains_key(tool) {
                    free.insert(tool.to_owned(), 0);
                }
            }
            for (tool, slots) in &mut free {
                *slots = free_slots(&pool.name, tool);
            }
            if free.values().any(|slots| *slots > 0) {
                pool.update(|state| state.give_back(|tool| free.get(tool).copied().unwrap_or(0)));
            }
        }
    }

    /// Tell each pool how the tools that raise or are blocked in its workers fare on other nodes. `elsewhere` gets a pool and a tool, and is
    /// called without the lock of the pool.
    pub fn observe(&self, elsewhere: impl Fn(&str, &str) -> Elsewhere) {
        for pool in self.all().iter() {
            let tools = pool.state().troubled_tools().into_iter();
            let reports = tools.map(|tool| (tool.clone(), elsewhere(&pool.name, &tool)));
            let reports = reports.collect();
            pool.update(|state| state.observe(reports, Instant::now()));
        }
    }

    /// The capacity of each pool, as nodes report it to each other.
    pub fn capacities(&self) -> Vec<peer::PoolCapacity> {
        let now = Instant::now();
        let worker = |worker: &Worker| peer::WorkerCapacity {
            id: worker.id.clone(),
            free: count(worker.usable_slots(now)),
            tainted: worker.tainted(now),
            slots: count(worker.slots),
        };
        let capacity = |pool: &Arc<Pool>| {
            let state = pool.state();
            let source = CodeSource::of(&state.settings, pool.kind);
            let mut report = peer::PoolCapacity {
                name: source.pool,
                adapter: source.adapter,
                is_project: source.is_project,
                slots: count(state.slots()),
                free: count(state.free(now)),
                queued: count(state.queued()),
                running: count(state.running()),
                affinity: Affinity::from(state.settings.affinity).name().to_owned(),
                workers: state.ready().map(worker).collect(),
                offer: pool.kind.is_external(),
                fleet: pool.kind == PoolKind::Fleet,
                only_calls: state.takes_only_calls(),
                has_earlier_workers: state.has_earlier_workers(),
                set_aside_slots: count(state.set_aside_slots(now)),
                journal: state.settings.journal.name().to_owned(),
                loading: count(state.loading()),
                health: state.tool_health(now).collect(),
                ..Default::default()
            };
            state.report_tools(&mut report, now);
            report
        };
        self.all().iter().map(capacity).collect()
    }

    /// State and counters of each pool on this node.
    pub fn stats(&self) -> Vec<cluster::Pool> {
        let explained = |pool: &Arc<Pool>| cluster::Pool {
            starvation: self.starvation_of(pool),
            ..stats(pool)
        };
        self.all().iter().map(explained).collect()
    }

    /// Wait until each pool has a ready worker. Never returns if an adapter does not load: use a timeout, and
    /// [`Pools::readiness`] for the reason.
    pub async fn ready(&self) {
        let mut changes = self.inner.shared.changed.subscribe();
        while self
            .readiness()
            .iter()
            .any(|pool| pool.ready == 0 && pool.size > 0)
        {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// The readiness of each pool, except pools of external processes.
    pub fn readiness(&self) -> Vec<PoolReadiness> {
        let readiness = |pool: &Arc<Pool>| PoolReadiness {
            pool: pool.name.clone(),
            size: pool.settings().size,
            ready: pool.ready(),
            problem: pool.problem().map(|problem| problem.reason.clone()),
        };
        let pools = self.all();
        let own_pools = pools.iter().filter(|pool| !pool.kind.is_external());
        own_pools.map(readiness).collect()
    }
}

snakepit_machine::text_enum! {
    /// An action on workers, see [`Pools::control`]. The text is the name in requests.
    pub enum Control as name {
        /// Start a new worker. When it is ready, drain the old one.
        Restart = "restart",
        /// Drain the worker, then start a new one.
        Drain = "drain",
        /// Kill the worker's process, then start a new one.
        Kill = "kill",
    }
}

impl State {
    /// The load for a tool, if the pool offers it.
    pub(crate) fn load(&self, node: u64, tool: &str, now: Instant) -> Option<Load> {
        let (exact, free) = (self.offers(tool), self.usable_slots(tool, now));
        (exact || self.offers(ANY_TOOL)).then(|| Load {
            node,
            pool: self.settings.name.clone(),
            kind: self.kind,
            only_calls: self.takes_only_calls(),
            exact,
            slots: count(self.slots()),
            free: count(free.unwrap_or(0)),
            waiting: count(self.queued()),
            obstacle: free.err(),
        })
    }
}

/// Whether all slots of a worker are in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Busy {
    /// The worker has a free slot, according to the last report of its node.
    No,
    /// The worker had no free slot in that report, but may have one now.
    Perhaps,
    /// The worker has no free slot: it is on this node, or calls from this node use all its slots.
    Yes,
}

fn count(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn stats(pool: &Pool) -> cluster::Pool {
    let now = Instant::now();
    let problem = pool.problem();
    let start_elapsed = pool.start_elapsed();
    let children = pool.children.lock().clone();
    let [starting, waiting, backing_off] = [
        IdleState::Starting,
        IdleState::Waiting,
        IdleState::BackingOff,
    ]
    .map(|state| {
        let idle = children
            .iter()
            .filter(|child| child.status().is_idle(state));
        count(idle.count())
    });
    let state = pool.state();
    let workers = |matches: fn(&Worker, Instant) -> bool| {
        let workers = state.workers.iter().filter(|worker| matches(worker, now));
        count(workers.count())
    };
    let circuit = |(tool, circuit): (&String, &Circuit)| cluster::Circuit {
        tool: tool.clone(),
        state: circuit.phase_at(&state.settings, now).name().to_owned(),
        failures: circuit.failures,
        retry_after_ms: ms(circuit.retry_after(&state.settings, now)),
    };
    let mut tools: Vec<_> = state.specs().map(|spec| spec.name.clone()).collect();
    tools.sort_unstable();
    let code: BTreeSet<_> = state.ready().map(|worker| &worker.hello.code).collect();
    cluster::Pool {
        name: pool.name.clone(),
        definition_json: serde_json::to_string(&*state.settings).unwrap_or_default(),
        origin: match pool.kind {
            PoolKind::Offer => "offer".to_owned(),
            _ => "file".to_owned(),
        },
        node_id: pool.shared.node_id,
        placed: true,
        // Pools of external processes have size 0.
        desired: count(state.settings.size),
        ready: count(state.ready().count()),
        secondary: count(state.ready().filter(|it| it.is_secondary()).count()),
        starting,
        waiting,
        backing_off,
        draining: workers(|worker, _| worker.draining),
        tainted: workers(Worker::tainted),
        reconnecting: workers(|worker, _| worker.reconnecting),
        slots: count(state.slots()),
        running: count(state.running()),
        queued: count(state.queued()),
        calls_ok: pool.meters.ok.get(),
        calls_raised: pool.meters.raised.get(),
        calls_suspended: pool.meters.suspended.get(),
        calls_lost: pool.meters.lost.get(),
        calls_taken_back: pool.meters.taken_back.get(),
        calls_refused: pool.meters.refused.get(),
        queue_timeouts: pool.meters.queue_timeouts.get(),
        calls_retried: pool.meters.retried.get(),
        restarts: pool.meters.restarts.get(),
        circuits: state.circuits(now).map(circuit).collect(),
        problem: problem
            .as_ref()
            .map_or_else(String::new, |problem| problem.reason.clone()),
        problem_log: problem.map_or_else(String::new, |problem| problem.log.clone()),
        starting_ms: ms(start_elapsed.unwrap_or_default()),
        tools,
        code: code
            .into_iter()
            .filter(|code| !code.is_empty())
            .cloned()
            .collect(),
        generation: pool.generation.load(Ordering::Relaxed),
        ..cluster::Pool::default()
    }
}

/// The status of a child and its worker, if it has one.
fn place_status(pool: &Pool, child: &Child, now: Instant) -> cluster::Worker {
    let status = child.status().clone();
    let state = pool.state();
    let mut workers = state.workers.iter();
    let connection = status.connection.as_ref();
    let worker = connection.and_then(|it| workers.find(|worker| worker.key() == it.key));
    let idle = || cluster::Worker {
        state: status.idle_state.as_str().to_owned(),
        ..cluster::Worker::default()
    };
    let tainted_until = status.tainted_until(now);
    let problem = status.problem.as_ref();
    let current = worker.map_or_else(idle, |worker| worker_status(&state, worker, now));
    cluster::Worker {
        id: status.worker_id.clone(),
        pid: status.pid,
        uptime_ms: status.started.map_or(0, |started| ms(now - started)),
        restarts: status.restarts,
        generation: status.generation,
        tainted_ms: tainted_until.map_or(0, |until| ms(until - now)),
        problem: problem.map_or(&current.problem, |it| &it.reason).clone(),
        problem_age_ms: problem.map_or(0, |problem| ms(now - problem.occurred_at)),
        place: count(child.index),
        ..current
    }
}

/// The status of a worker that has no place.
fn external_status(pool: &State, worker: &Worker, now: Instant) -> cluster::Worker {
    let (mut status, hello) = (worker_status(pool, worker, now), &worker.hello);
    status.uptime_ms = ms(now.saturating_duration_since(worker.connected_at));
    status.concurrency.clone_from(&hello.concurrency);
    if worker.is_secondary() {
        status.secondary_of = format!("{}-", hello.worker_id);
    }
    status
}

/// What a pool knows about a connected worker.
fn worker_status(pool: &State, worker: &Worker, now: Instant) -> cluster::Worker {
    let activity = if worker.running() > 0 {
        "busy"
    } else {
        "ready"
    };
    let (state, problem) = match worker.standing(now) {
        Standing::Unusable(Obstacle::Draining) => ("draining", ""),
        Standing::Unusable(Obstacle::Reconnecting) => ("reconnecting", ""),
        Standing::Unusable(Obstacle::Silent) => (
            "silent",
            "it sends no heartbeats, so other workers get its work",
        ),
        Standing::Unusable(Obstacle::Isolating | Obstacle::Emptying) => {
            ("busy", "it is set aside for a job that may crash it")
        }
        Standing::LastResort(Obstacle::Tainted) => ("tainted", ""),
        _ if !worker.blocked_tools.is_empty() => (
            activity,
            "its event loop or its only thread is blocked, so other workers get the tools that need it",
        ),
        _ if worker.is_retiring() => (activity, "it will exit once its earlier work has ended"),
        _ => (activity, ""),
    };
    cluster::Worker {
        id: worker.id.clone(),
        state: state.to_owned(),
        problem: problem.to_owned(),
        calls: worker.calls,
        running: count(worker.running()),
        rss_bytes: worker.rss_bytes,
        python_version: worker.hello.python_version.clone(),
        sdk_version: worker.hello.sdk_version.clone(),
        gil: worker.hello.gil,
        code: worker.hello.code.clone(),
        principal: worker.principal.clone(),
        failing_tools: pool.failing_tools(worker, now),
        ..cluster::Worker::default()
    }
}
