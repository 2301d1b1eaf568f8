//! Workers whose tools are tasks, and which record what they run.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use snakepit_machine::{Body, Commit, CommitJobs, EndAttempt, JobRules, SubmitJob};
use snakepit_proto::capacity::JobCapacity;
use snakepit_raft::{
    Attempt, Ending, Group, PoolOffer, ReadyJob, Reservation, Runner, Start, Stop, ToolOffer,
    Workers,
};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;

use crate::cluster::*;

/// A timeout of nodes that no test reaches.
pub const NEVER: Duration = Duration::from_secs(3_600);

/// What the tools of all nodes have done. A job does what the beginning of its name says.
#[derive(Default)]
pub struct Tools {
    begun: Mutex<Vec<String>>,
    running: Mutex<BTreeSet<String>>,
    /// Jobs whose tool began while it was still running elsewhere.
    overlaps: Mutex<Vec<String>>,
    pub running_peak: AtomicUsize,
    pub looks_at_pools: AtomicUsize,
    /// Lets the jobs named `hold…` end.
    pub release: CancellationToken,
}

impl Tools {
    pub fn start(
        self: &Arc<Self>,
        cluster: &Cluster,
        id: u64,
        slots: u32,
        timeout: Duration,
    ) -> Runner {
        let workers = Node {
            tools: self.clone(),
            group: cluster.group(id),
            slots,
            free: Arc::new(Semaphore::new(slots as usize)),
        };
        let _in_node = cluster.runtime(id).enter();
        cluster.group(id).run_jobs(Arc::new(workers), timeout)
    }

    /// The names of the jobs, in the order in which their tools began.
    pub fn begun(&self) -> Vec<String> {
        assert_eq!(*self.overlaps.lock().unwrap(), [""; 0]);
        self.begun.lock().unwrap().clone()
    }

    pub fn starts(&self, name: &str) -> usize {
        self.begun().iter().filter(|begun| *begun == name).count()
    }

    pub fn runs(&self, name: &str) -> bool {
        self.running.lock().unwrap().contains(name)
    }

    fn begin<'a>(&'a self, name: &'a str) -> Running<'a> {
        let mut running = self.running.lock().unwrap();
        if !running.insert(name.into()) {
            self.overlaps.lock().unwrap().push(name.into());
        }
        self.running_peak.fetch_max(running.len(), Ordering::SeqCst);
        self.begun.lock().unwrap().push(name.into());
        Running(self, name)
    }
}

struct Running<'a>(&'a Tools, &'a str);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.running.lock().unwrap().remove(self.1);
    }
}

struct Node {
    tools: Arc<Tools>,
    group: Group,
    slots: u32,
    free: Arc<Semaphore>,
}

struct Slot(Option<OwnedSemaphorePermit>);

impl Reservation for Slot {
    async fn granted(&mut self) -> bool {
        self.0.is_some()
    }

    fn free_slot(&mut self) {}
}

fn running_max(tool: &str) -> u32 {
    u32::from(tool == "limited")
}

impl Workers for Node {
    type Reservation = Slot;
    type End = ();

    fn offers(&self) -> Vec<PoolOffer> {
        self.tools.looks_at_pools.fetch_add(1, Ordering::SeqCst);
        let tool = |name: &str| ToolOffer {
            name: name.into(),
            is_default: true,
            running_max: running_max(name),
            ..ToolOffer::default()
        };
        vec![PoolOffer {
            name: "default".into(),
            version: 0,
            slots: self.slots,
            tools: ["tool", "other", "limited"].map(tool).into(),
        }]
    }

    async fn capacity(&self, _: &str, _: u64) -> JobCapacity {
        drop(self.free.acquire().await);
        JobCapacity {
            shares: 32 * self.free.available_permits() as u32,
            ..JobCapacity::default()
        }
    }

    fn has_free_slot(&self, _: &str) -> bool {
        self.free.available_permits() > 0
    }

    fn reserve(&self, _: &ReadyJob) -> Option<Slot> {
        Some(Slot(self.free.clone().try_acquire_owned().ok()))
    }

    async fn rules(&self, job: &ReadyJob) -> Start {
        let rules = JobRules {
            repeatable: job.row.options.idempotent == Some(true),
            timeout_ms: 60_000,
            running_max: running_max(&job.row.tool).into(),
            ..JobRules::default()
        };
        match job.name.as_str() {
            "forbidden" => Start::Cancel("its user is gone".into()),
            "erased" => Start::Fail("its key is gone".into()),
            _ => Start::Claim { rules, next_ms: 0 },
        }
    }

    async fn run(&self, attempt: &Attempt, slot: &mut Slot) -> Result<(), Stop> {
        let _slot = slot.0.take();
        let name = attempt.job.name.as_str();
        assert_eq!(attempt.job.row.attempt_id(), Some(&*attempt.call_id));
        let _running = self.tools.begin(name);
        match name {
            _ if name.starts_with("hold") => self.tools.release.cancelled().await,
            _ if name.starts_with("nap") => tokio::time::sleep(Duration::from_millis(20)).await,
            _ if name.starts_with("crash") => return Err(Stop::Lost("its worker has died".into())),
            "bystander" if self.tools.starts(name) <= 6 => {
                return Err(Stop::Interrupted("its worker has died".into()));
            }
            "late-slot" if self.tools.starts(name) == 1 => {
                return Err(Stop::Returned("no slot".into()));
            }
            "blocked" => return Err(Stop::Blocked("no node has its key".into())),
            "refused" if self.tools.starts(name) == 1 => {
                return Err(Stop::Postponed("full".into()));
            }
            _ => {}
        }
        Ok(())
    }

    async fn end(&self, attempt: &Attempt, (): &mut ()) -> Ending {
        if attempt.job.name == "conflict" && attempt.runs < 2 {
            return Ending::RunAgain;
        }
        let end = EndAttempt {
            call_id: attempt.call_id.clone(),
            outcome: "ok".into(),
            ..EndAttempt::default()
        };
        let end = command("", commit_jobs(Vec::new(), Some(end)));
        match self.group.propose(end, deadline()).await {
            Ok(_) => Ending::Done,
            Err(_) => Ending::Retry,
        }
    }
}

pub fn commit_jobs(submit: Vec<SubmitJob>, end: Option<EndAttempt>) -> Body {
    let commit = Commit {
        session_id: "s".into(),
        ..Commit::default()
    };
    Body::CommitJobs(CommitJobs {
        commit,
        submit,
        end,
    })
}
