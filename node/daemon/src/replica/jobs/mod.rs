//! Writes and reads jobs, for all protocols and for the router.
//!
//! | Module | |
//! |---|---|
//! | `rights` | whose a job is, and who sees its values |
//! | `submit` | checks new jobs, and proposes them |
//! | `cron` | the times of cron jobs |
//! | `cancel` | ends open jobs |
//! | `read` | reads a job from its row and its events |
//! | `ends` | tells waiting requests when a job has ended |
//! | `retry` | submits an ended job again |
//! | `wait` | waits for the end of a job, and makes the response of a call from it |

mod cancel;
pub(crate) mod cron;
pub(super) mod effects;
mod ends;
mod read;
mod retry;
mod rights;
mod submit;
mod wait;

pub(super) use self::ends::JobEnds;
pub(crate) use self::read::job_state;
pub(crate) use self::submit::{MarkedSubmit, submit_of};
pub(crate) use self::wait::response_of;
