//! Connects the real job runner of a node to its pool.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use simulated_raft::simulation::timeout;
use simulated_raft::{Attempt, Ending, PoolOffer, ReadyJob, Start, Stop, ToolOffer, Workers};
use snakepit_machine::wording::{suspect_group, with_suspect_group};
use snakepit_machine::{
    Body, Commit, CommitJobs, EndAttempt, JobPlace, JobRows as _, JobRules, Rate,
};
use snakepit_pool::model::{Code, FOREVER, RESERVATION_TIMEOUT, Tool, Work};
use snakepit_pool::{CallError, JobRoom, JobTerms, JobTool};
use snakepit_proto::capacity::JobCapacity;
use tokio::sync::oneshot;

use super::node::Node;
use super::preference::Fit;
use crate::clients::propose;
use crate::world::{World, lock};

/// What the test knows about a job.
#[derive(Clone)]
pub(super) struct Job {
    pub user: &'static str,
    pub name: String,
    pub work: Work,
    pub timeout: Duration,
    /// It must not begin earlier.
    pub due: Instant,
    /// The only code that accepts it.
    pub needs: Option<Code>,
    /// Whether the schemas show that. Otherwise, other code must try it.
    pub is_predictable: bool,
    /// Whether each run raises. Its retries then come from its code, and only the new one has any.
    pub raises: bool,
    /// The code that has rejected it.
    pub tried: BTreeSet<Code>,
    /// The code and the start of each run.
    pub runs: Vec<(Code, Instant)>,
    /// The node and the key of its latest attempt.
    pub attempt: Option<(Arc<Node>, u64)>,
}

impl Job {
    pub(super) fn new(user: &'static str, number: usize, work: Work, due: Instant) -> Self {
        Self {
            user,
            name: number.to_string(),
            work,
            timeout: FOREVER,
            due,
            needs: None,
            is_predictable: false,
            raises: false,
            tried: BTreeSet::new(),
            runs: Vec::new(),
            attempt: None,
        }
    }

    fn fit(&self, code: Code) -> Fit {
        Fit {
            is_repeatable: !self.raises || code == Code::New,
            was_tried: self.tried.contains(&code),
            mismatches: self.is_predictable && self.needs.is_some_and(|it| it != code),
            dropped_fields: 0,
        }
    }

    pub(super) fn id(&self) -> String {
        format!("{}@{}", self.name, self.user)
    }
}

/// The submitted jobs, by id.
pub(super) type Jobs = Arc<Mutex<BTreeMap<String, Job>>>;

pub(super) struct NodeWorkers {
    pub world: World,
    pub node: Arc<Node>,
    pub jobs: Jobs,
    /// Whether the tools return streams.
    pub streams: bool,
}

pub(super) struct Reservation {
    node: Arc<Node>,
    key: u64,
    job: Job,
    code: Code,
    terms: JobTerms,
    granted: oneshot::Receiver<()>,
}

impl simulated_raft::Reservation for Reservation {
    async fn granted(&mut self) -> bool {
        let granted = timeout(RESERVATION_TIMEOUT, &mut self.granted).await;
        let is_granted = matches!(granted, Ok(Ok(())));
        // The first node always has workers.
        if !is_granted && self.node.id == 1 {
            self.node
                .update(|pool| pool.empty_worker(self.job.id(), self.job.work, self.terms));
        }
        is_granted
    }

    fn free_slot(&mut self) {
        self.node
            .update(|pool| pool.free_slot(self.key, self.job.id(), self.job.work, self.terms));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.node.update(|pool| pool.release(self.key));
    }
}

impl NodeWorkers {
    /// The job, the code that would run it, and its terms there. `None` if that version has gone.
    fn terms(&self, ready: &ReadyJob) -> Option<(Job, Code, JobTerms)> {
        let versions = self.node.read(|pool| pool.versions());
        let (version, code) = versions.into_iter().find(|it| it.0 == ready.version)?;
        let job = lock(&self.jobs)[&ready.row.id()].clone();
        let terms = JobTerms {
            timeout: job.timeout,
            is_repeatable: job.fit(code).is_repeatable,
            is_exclusive: job.work.tool == Tool::Exclusive || !ready.may_start_late(),
            was_lost: ready.row.losses > 0,
            has_failed: ready.row.failures > 0,
            group_max: ready
                .row
                .ending
                .as_ref()
                .and_then(|it| suspect_group(&it.reason)),
            version,
        };
        Some((job, code, terms))
    }

    /// The versions here, and on the other nodes at their last poll.
    fn known_versions(&self) -> BTreeSet<(u64, Code)> {
        let own = self.node.read(|pool| pool.versions()).into_iter();
        own.chain(lock(&self.node.peer_versions).clone()).collect()
    }

    fn is_ready(&self, id: &str) -> bool {
        let (name, user) = id.split_once('@').unwrap_or_default();
        let row = self.world.machines()[&self.node.id]
            .state
            .read(|rows| rows.open_job(user, name));
        matches!(row, Ok(Some(row)) if row.place == JobPlace::Ready)
    }
}

impl Workers for NodeWorkers {
    type Reservation = Reservation;
    /// The outcome.
    type End = &'static str;

    fn offers(&self) -> Vec<PoolOffer> {
        self.node
            .update(|pool| pool.check_awaited_suspect(|id| self.is_ready(id)));
        let tool = |tool: JobTool| ToolOffer {
            is_default: true,
            running_max: u32::from(tool.name == "Exclusive"),
            rate: Rate::new(tool.durable.rate_runs, tool.durable.rate_window_ms),
            streams: self.streams,
            is_last_resort: tool.is_last_resort,
            name: tool.name,
        };
        let offer = |room: JobRoom| PoolOffer {
            name: "default".into(),
            version: room.version,
            slots: room.slots as u32,
            tools: room.tools.into_iter().map(tool).collect(),
        };
        self.node
            .read(|pool| pool.job_rooms())
            .into_iter()
            .map(offer)
            .collect()
    }

    fn view(&self, version: u64, _: &str) -> u64 {
        let known = Vec::from_iter(self.known_versions().iter().map(|it| it.0));
        BuildHasherDefault::<DefaultHasher>::default().hash_one((version, known))
    }

    async fn capacity(&self, _: &str, version: u64) -> JobCapacity {
        loop {
            if let Some(capacity) = self.node.read(|pool| pool.job_capacity(version)) {
                return capacity;
            }
            self.node.job_left.notified().await;
        }
    }

    fn has_free_slot(&self, _: &str) -> bool {
        self.node.read(|pool| pool.has_free_job_slot())
    }

    fn reserve(&self, ready: &ReadyJob) -> Option<Reservation> {
        let ((job, code, terms), node) = (self.terms(ready)?, self.node.clone());
        let (key, granted) = node.update(|pool| pool.reserve(job.id(), job.work, terms));
        Some(Reservation {
            node,
            key,
            job,
            code,
            terms,
            granted,
        })
    }

    async fn rules(&self, ready: &ReadyJob) -> Start {
        let Some((job, code, terms)) = self.terms(ready) else {
            return Start::Skip;
        };
        let others = self.known_versions().into_iter().map(|it| job.fit(it.1));
        if job.fit(code).declines(others, ready.row.is_retry()) {
            return Start::Unsuited(self.view(ready.version, ""));
        }
        let rules = JobRules {
            repeatable: terms.is_repeatable,
            retries: if job.raises && terms.is_repeatable {
                2
            } else {
                0
            },
            timeout_ms: terms.timeout.as_millis() as u64,
            running_max: (job.work.tool == Tool::Exclusive).into(),
            ..JobRules::default()
        };
        Start::Claim { rules, next_ms: 0 }
    }

    async fn run(&self, _: &Attempt, reservation: &mut Reservation) -> Result<&'static str, Stop> {
        let &mut Reservation {
            key,
            code,
            terms,
            ref job,
            ref node,
            ..
        } = reservation;
        let (id, is_rejected) = (&job.id(), job.needs.is_some_and(|it| it != code));
        if is_rejected {
            node.update(|pool| pool.reject(key));
        }
        let (started, answer) = node.update(|pool| pool.run_job(key, id.clone(), job.work, terms));
        if let Some(job) = lock(&self.jobs).get_mut(id) {
            job.attempt = Some((node.clone(), key));
            match is_rejected {
                true => _ = job.tried.insert(code),
                false => job.runs.push((code, node.clock.now())),
            }
        }
        let answer = answer.await.expect("every attempt is answered");
        let begun = node.read(|pool| pool.begun(key));
        assert!(
            begun.is_none_or(|time| time >= job.due),
            "{id} has begun early"
        );
        let reason = || with_suspect_group(started.next_group_max(), "its worker has died");
        match answer {
            Ok(_) if is_rejected => {
                let tried = lock(&self.jobs)[id].tried.clone();
                let has_other_code = self
                    .known_versions()
                    .iter()
                    .any(|it| !tried.contains(&it.1));
                Ok(if has_other_code {
                    EndAttempt::LATER
                } else {
                    "raised"
                })
            }
            Ok(_) if job.raises => Ok("raised"),
            Ok(_) => {
                assert!(begun.is_some(), "{id} has succeeded without running");
                Ok("ok")
            }
            Err(error) if !error.maybe_done() => {
                assert!(begun.is_none(), "{id} has begun, but: {error}");
                Err(match error {
                    CallError::QueueTimeout { .. } => Stop::Returned(String::new()),
                    _ => Stop::Postponed(String::new()),
                })
            }
            Err(CallError::DeadlineExceeded { .. }) => {
                let ran = begun.map(|time| node.clock.now() - time);
                assert!(
                    ran >= Some(job.timeout * 9 / 10),
                    "{id} has timed out after {ran:?}"
                );
                Ok("raised")
            }
            Err(_) if started.is_loss_excused() => Err(Stop::Interrupted(reason())),
            Err(_) => Err(Stop::Lost(reason())),
        }
    }

    async fn end(&self, attempt: &Attempt, outcome: &mut &'static str) -> Ending {
        let body = Body::CommitJobs(CommitJobs {
            commit: Commit {
                session_id: attempt.job.session_id.clone(),
                ..Commit::default()
            },
            submit: Vec::new(),
            end: Some(EndAttempt {
                call_id: attempt.call_id.clone(),
                outcome: (*outcome).into(),
                retry_after_ms: Some(0),
                ..EndAttempt::default()
            }),
        });
        let proposed = propose(&self.world, &attempt.call_id, body).await;
        assert!(
            matches!(proposed, Some(Ok(_))),
            "the end of a job gets {proposed:?}"
        );
        Ending::Done
    }
}
