//! Connects the real job runner of a node to its pool.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use simulated_raft::simulation::timeout;
use simulated_raft::{Attempt, Ending, PoolOffer, ReadyJob, Start, Stop, ToolOffer, Workers};
use snakepit_machine::{Body, Commit, CommitJobs, EndAttempt, JobRules};
use snakepit_pool::model::{RESERVATION_TIMEOUT, Tool, Work};
use snakepit_pool::{CallError, JobTerms};
use snakepit_proto::capacity::JobCapacity;
use tokio::sync::oneshot;

use super::node::Node;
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
    /// How often a node has tried to reserve a slot for it.
    pub reservations: u32,
    /// The node and the key of its latest attempt.
    pub attempt: Option<(Arc<Node>, u64)>,
}

impl Job {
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
    id: String,
    granted: oneshot::Receiver<()>,
}

impl simulated_raft::Reservation for Reservation {
    async fn granted(&mut self) -> bool {
        let granted = timeout(RESERVATION_TIMEOUT, &mut self.granted).await;
        matches!(granted, Ok(Ok(())))
    }

    fn free_slot(&mut self) {
        self.node.update(|pool| pool.free_slot(self.key, &self.id));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.node.update(|pool| pool.release(self.key));
    }
}

impl NodeWorkers {
    fn terms(&self, ready: &ReadyJob) -> (Job, JobTerms) {
        let job = lock(&self.jobs)[&ready.row.id()].clone();
        let terms = JobTerms {
            timeout: job.timeout,
            is_repeatable: true,
            is_exclusive: job.work.tool == Tool::Exclusive,
            was_lost: ready.row.losses > 0,
        };
        (job, terms)
    }
}

impl Workers for NodeWorkers {
    type Reservation = Reservation;
    /// The outcome.
    type End = &'static str;

    fn offers(&self) -> Vec<PoolOffer> {
        let (slots, tools) = self.node.read(|pool| pool.job_offer());
        let offer = |(name, _): (String, u32)| ToolOffer {
            is_default: true,
            running_max: u32::from(name == "Exclusive"),
            rate: None,
            streams: self.streams,
            name,
        };
        Vec::from_iter((slots > 0).then(|| PoolOffer {
            name: "default".into(),
            slots: slots as u32,
            tools: tools.into_iter().map(offer).collect(),
        }))
    }

    async fn capacity(&self, _: &str) -> JobCapacity {
        loop {
            if let Some(capacity) = self.node.read(|pool| pool.job_capacity()) {
                return capacity;
            }
            self.node.job_left.notified().await;
        }
    }

    fn has_free_slot(&self, _: &str) -> bool {
        self.node.read(|pool| pool.has_free_job_slot())
    }

    fn reserve(&self, ready: &ReadyJob) -> Option<Reservation> {
        let ((job, terms), id) = (self.terms(ready), ready.row.id());
        lock(&self.jobs).get_mut(&id)?.reservations += 1;
        let node = self.node.clone();
        let (key, granted) = node.update(|pool| pool.reserve(id.clone(), job.work, terms));
        Some(Reservation {
            node,
            key,
            id,
            granted,
        })
    }

    async fn rules(&self, ready: &ReadyJob) -> Start {
        let (_, terms) = self.terms(ready);
        let rules = JobRules {
            repeatable: true,
            timeout_ms: terms.timeout.as_millis() as u64,
            running_max: terms.is_exclusive.into(),
            ..JobRules::default()
        };
        Start::Claim { rules, next_ms: 0 }
    }

    async fn run(
        &self,
        attempt: &Attempt,
        reservation: &mut Reservation,
    ) -> Result<&'static str, Stop> {
        let ((job, terms), node) = (self.terms(&attempt.job), &self.node);
        let (key, id) = (reservation.key, &reservation.id);
        let (started, answer) = node.update(|pool| pool.run_job(key, id.clone(), job.work, terms));
        if let Some(job) = lock(&self.jobs).get_mut(id) {
            job.attempt = Some((node.clone(), key));
        }
        let answer = answer.await.expect("every attempt is answered");
        let begun = node.read(|pool| pool.begun(key));
        assert!(
            begun.is_none_or(|time| time >= job.due),
            "{id} has begun early"
        );
        match answer {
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
            Err(_) if started.is_loss_excused() => Err(Stop::Interrupted(String::new())),
            Err(_) => Err(Stop::Lost(String::new())),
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
