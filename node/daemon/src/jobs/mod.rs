//! Writes and reads jobs, for all protocols and for the router.
//!
//! | Module | |
//! |---|---|
//! | `rights` | whose a job is, and who sees its values |
//! | `submit` | checks new jobs, and proposes them |
//! | `arguments` | compares the arguments of a job with the parameters of its tool |
//! | `keys` | the idempotency keys of the jobs that a job submits |
//! | `cron` | the times of cron jobs |
//! | `cancel` | ends open jobs |
//! | `read` | reads a job from its row and its events |
//! | `past` | rebuilds the row that a job had after one of its events |
//! | `expired` | reads the jobs of expired sessions from the event log |
//! | `needed` | reads the deleted jobs on which open jobs depend from the event log |
//! | `ends` | tells waiting requests when a job has ended |
//! | `follow` | the state of a job, for the reader of its items |
//! | `retry` | submits an ended job again |
//! | `steps` | stores and reads the results of steps |
//! | `wait` | waits for the end of a job, and makes the response of a call from it |

pub(crate) mod arguments;
mod cancel;
pub(crate) mod cron;
mod ends;
mod expired;
mod follow;
mod keys;
mod needed;
mod past;
mod permissions;
mod read;
mod retry;
mod steps;
mod submit;
mod wait;

use std::sync::Arc;

pub(crate) use self::arguments::Parameters;
use self::ends::JobEnds;
pub(crate) use self::follow::FollowedJob;
pub(crate) use self::keys::hash as stable_hash;
pub(crate) use self::past::job_after;
pub(crate) use self::read::{explained_job, job_state};
pub(crate) use self::submit::{MarkedSubmit, Serial, check_arguments_size, submit_of};
pub(crate) use self::wait::response_of;
use crate::replica::Replica;

/// The jobs in the replicated data.
#[derive(Debug)]
pub(crate) struct Jobs {
    replica: Arc<Replica>,
    job_ends: Arc<JobEnds>,
}

impl Jobs {
    pub(crate) fn new(replica: Arc<Replica>) -> Arc<Self> {
        Arc::new(Self {
            replica,
            job_ends: Arc::default(),
        })
    }
}
