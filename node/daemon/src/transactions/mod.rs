//! Runs atomic tools with optimistic concurrency control.
//!
//! The worker buffers a tool's reads and writes, and returns them with the result. Nothing is written before the
//! commit, so the tool can safely run again after a conflict or a lost worker. Correctness rests on the commit alone,
//! where the state machine validates the reads. Queues, leases and pipelines only reduce wasted runs.
//!
//! | Module | Purpose |
//! |---|---|
//! | `run` | Runs a call, and reruns it after conflicts |
//! | `commit` | Builds the commit of a call or a job attempt, and commits a call |
//! | `queue` | Queues conflicting calls per session |
//! | `leases` | Lets the queues of different nodes take turns |
//! | `pipeline` | Sends several queued calls to one worker at once |
//! | `flow_control` | Sizes pipelines, and closes queues that no longer help |

mod commit;
mod flow_control;
mod leases;
mod pipeline;
mod queue;
mod run;

use std::sync::Arc;

pub(crate) use self::commit::{Changes, permanent_rejection, rejected_response};
use self::leases::AdvisoryLeases;
use self::queue::SessionQueues;
pub(crate) use self::queue::{QueuePermit, is_fast_enough_to_queue};
pub(crate) use self::run::{PREFETCH_CONFLICTS_MAX, backoff_after_conflict};
use crate::dispatch::Dispatcher;
use crate::dispatch::journal::CallJournal;
use crate::jobs::Jobs;
use crate::replica::Replica;
use crate::tools::Catalog;

/// Runs calls to completion, including the commit of an atomic tool.
pub(crate) struct Transactions {
    replica: Arc<Replica>,
    catalog: Arc<Catalog>,
    journal: Arc<CallJournal>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) dispatcher: Arc<Dispatcher>,
    pub(crate) queues: SessionQueues,
    leases: AdvisoryLeases,
}

impl Transactions {
    pub(crate) fn new(dispatcher: Arc<Dispatcher>, jobs: Arc<Jobs>) -> Arc<Self> {
        Arc::new(Self {
            replica: dispatcher.catalog.replica.clone(),
            catalog: dispatcher.catalog.clone(),
            journal: dispatcher.journal.clone(),
            jobs,
            dispatcher,
            queues: SessionQueues::default(),
            leases: AdvisoryLeases::default(),
        })
    }
}
