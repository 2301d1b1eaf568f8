//! What the metadata of a `JobSubmitted` says about the job itself, because rows and commands can't get fields.

use crate::stored::JobSubmitted;
use crate::{JobRow, JobRows as _, Rows, RowsError, SERIAL_GUESS};

/// Marks a job that was first submitted under version 18 or later, and so follows the rules of that version. The value is
/// the position of the first submit, or empty in that event itself.
pub const FIRST_SUBMIT: &str = "snakepit.first_submit";

/// Takes the place of [`FIRST_SUBMIT`] in a cron job, whose runs get their rules from `StartSafeRun`. Workers validate the
/// arguments of a cron job only if it has this mark.
pub const CHECKED_CRON: &str = "snakepit.checked_cron";

/// Keeps [`FIRST_SUBMIT`] off a job that was submitted while a worker of 0.10.0 served its tool. Such a worker gives steps other
/// idempotency keys, so a retry on a newer worker would repeat their effects.
pub const EARLIER_WORKERS: &str = "snakepit.earlier_workers";

/// The [`first_submit`] of the job that has submitted this one. Parents that follow earlier rules leave it out.
pub const PARENT: &str = "snakepit.parent";

/// Whether a key is no metadata for the job's calls.
pub fn is_mark(key: &str) -> bool {
    [
        CHECKED_CRON,
        EARLIER_WORKERS,
        FIRST_SUBMIT,
        PARENT,
        SERIAL_GUESS,
    ]
    .contains(&key)
}

/// The position of a job's first submit, given its latest one. `None` if the job, or the current run of a cron job, began
/// before version 18 or with [`EARLIER_WORKERS`], and so keeps its earlier rules.
pub fn first_submit(
    rows: &dyn Rows,
    job: &JobRow,
    submit: &JobSubmitted,
) -> Result<Option<u64>, RowsError> {
    Ok(match marked_position(submit, job.submitted) {
        None => rows.has_safe_runs(job)?.then_some(job.submitted),
        marked => marked,
    })
}

/// The metadata that a retry keeps of the submit at `position`.
pub fn retry_mark(submit: &JobSubmitted, position: u64) -> Vec<(String, String)> {
    let first = marked_position(submit, position).map(|it| (FIRST_SUBMIT.into(), it.to_string()));
    let keep = |key: &str| Some((key.to_owned(), submit.metadata.get(key)?.clone()));
    let kept = [PARENT, CHECKED_CRON].into_iter().filter_map(keep);
    first.into_iter().chain(kept).collect()
}

fn marked_position(submit: &JobSubmitted, position: u64) -> Option<u64> {
    let mark = submit.metadata.get(FIRST_SUBMIT)?;
    Some(mark.parse().unwrap_or(position))
}
