//! Turns a workflow's journal, or the attempts of any other job, into bars on a time axis.

use snakepit_client::{EndedAs, Job};
use snakepit_proto::session::JobStep;

use super::{ROWS, journal};
use crate::html::{Activity, Bar, Block, Lane, Text, Waterfall};

/// `None` until the job has started.
pub(super) fn of_job(job: &Job) -> Option<Block> {
    let end_ms = match job.is_open() && job.attempt > 0 {
        true => snakepit_client::clock::now_ms(),
        false => job.ended_ms,
    };
    let lanes = match job.has_journal() {
        true => operations(job, end_ms),
        false => attempts(job, end_ms),
    };
    (!lanes.is_empty()).then(|| Block::Waterfall(Waterfall::new(lanes)))
}

fn operations(job: &Job, end_ms: u64) -> Vec<Lane> {
    let cuts: Vec<_> = job.steps.iter().filter(|step| step.kind == "cut").collect();
    let lane = |step: &JobStep| {
        let end_ms = match step.stored_ms {
            0 if step.dropped => next_cut_ms(&cuts, step.started_ms).unwrap_or(end_ms),
            0 => end_ms,
            stored_ms => stored_ms,
        };
        Lane {
            label: journal::number(step) + " " + journal::name(step),
            bars: tries(step, &cuts, end_ms),
            is_dropped: step.dropped,
        }
    };
    job.steps.iter().map(lane).collect()
}

fn next_cut_ms(cuts: &[&JobStep], after_ms: u64) -> Option<u64> {
    cuts.iter()
        .map(|cut| cut.started_ms)
        .find(|cut_ms| *cut_ms > after_ms)
}

/// A bar for each try of an operation, and for each backoff.
fn tries(step: &JobStep, cuts: &[&JobStep], end_ms: u64) -> Vec<Bar> {
    let mut from_ms = step.started_ms;
    if ["timer", "signal", "ask", "jobs"].contains(&&*step.kind) {
        return vec![Bar::new(Activity::Waiting, from_ms, end_ms)];
    }
    let mut bars = Vec::new();
    for (index, backoff) in step.backoffs.iter().enumerate() {
        // Only the latest backoffs are listed. Most of the time before them was spent in the others.
        let activity = match index == 0 && step.retries as usize > step.backoffs.len() {
            true => Activity::Waiting,
            false => Activity::Failed,
        };
        bars.push(Bar::new(activity, from_ms, backoff.from_ms));
        let next_ms = step.backoffs.get(index + 1).map_or(end_ms, |it| it.from_ms);
        // A retry of the job revives a step that had no tries left, and skips any other's backoff.
        from_ms = match next_cut_ms(cuts, backoff.from_ms).filter(|cut_ms| *cut_ms <= next_ms) {
            Some(cut_ms) if backoff.until_ms == backoff.from_ms => cut_ms,
            cut_ms => backoff.until_ms.min(cut_ms.unwrap_or(next_ms)),
        };
        bars.push(Bar::new(Activity::Waiting, backoff.from_ms, from_ms));
    }
    match step.outcome.as_str() {
        "" if from_ms == end_ms && !bars.is_empty() => {}
        "" | "ok" | "cancelled" => bars.push(Bar::new(Activity::Working, from_ms, end_ms)),
        _ => bars.push(Bar::new(Activity::Failed, from_ms, end_ms)),
    }
    bars
}

/// Each attempt, followed by the wait for the next one.
fn attempts(job: &Job, mut end_ms: u64) -> Vec<Lane> {
    let mut lanes = Vec::new();
    for attempt in job.history.iter().rev().take(ROWS as usize) {
        let activity = match attempt.outcome.as_str() {
            "" | "ok" | "cancelled" => Activity::Working,
            _ if EndedAs::is_wait(&attempt.ended_as) => Activity::Working,
            _ => Activity::Failed,
        };
        let ended_ms = match attempt.ended_ms {
            0 => end_ms,
            ended_ms => ended_ms,
        };
        let mut bars = vec![Bar::new(activity, attempt.started_ms, ended_ms)];
        if ended_ms < end_ms {
            bars.push(Bar::new(Activity::Waiting, ended_ms, end_ms));
        }
        lanes.push(Lane {
            label: Text::plain(format!("attempt {}", attempt.number)),
            bars,
            is_dropped: false,
        });
        end_ms = attempt.started_ms;
    }
    lanes.reverse();
    lanes
}
