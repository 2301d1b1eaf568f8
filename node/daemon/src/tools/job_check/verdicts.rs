//! Decides what a change of the code means for a job, from the verdicts of both versions.

use snakepit_client::JobEffect::{
    self, AlreadyBroken, NewPath, NewTypes, NotChecked, Repeat, Retime,
};
use snakepit_proto::worker::{JobVerdict, StepSignature};

use crate::jobs::arguments::format_names;

pub(super) fn new(effect: JobEffect, reason: &str) -> JobVerdict {
    JobVerdict {
        effect: effect.name().into(),
        reason: reason.into(),
        ..JobVerdict::default()
    }
}

pub(super) fn aborted(reason: &str) -> JobVerdict {
    JobVerdict {
        is_aborted: true,
        ..new(NotChecked, reason)
    }
}

/// Whether the code can't run the job, or its replay has ended before that was known.
pub(super) fn may_break(verdict: &JobVerdict) -> bool {
    breaks(verdict) || verdict.is_aborted
}

pub(super) fn breaks(verdict: &JobVerdict) -> bool {
    JobEffect::from_name(&verdict.effect).is_some_and(JobEffect::breaks)
}

pub(super) fn needs_baseline(verdict: &JobVerdict) -> bool {
    may_break(verdict)
        || verdict.effect == Retime.name()
        || !verdict.steps.is_empty()
        || new_path(verdict, None).is_some()
}

/// The final verdict on a job that [`needs_baseline`]. `before` is the baseline's, if there is one.
pub(super) fn compare(after: &JobVerdict, before: Option<&JobVerdict>) -> JobVerdict {
    if breaks(after) && before.is_some_and(breaks) {
        new(AlreadyBroken, &after.reason)
    } else if !after.steps.is_empty() {
        compare_steps(after, before)
    } else if after.effect == Retime.name() && before.is_some_and(|it| it.timers == after.timers) {
        JobVerdict::default()
    } else {
        after.clone()
    }
}

/// The note for a job that is past calls of `changed` that the baseline doesn't make, if both answers fit.
pub(super) fn new_path(after: &JobVerdict, before: Option<&JobVerdict>) -> Option<JobVerdict> {
    let is_new = |name: &str| before.is_none_or(|it| !it.changes.contains_key(name));
    let mut calls: Vec<_> = after
        .changes
        .iter()
        .filter(|(name, both_fit)| **both_fit && is_new(name))
        .map(|(name, _)| format!("changed({name:?})"))
        .collect();
    if calls.is_empty() {
        return None;
    }
    calls.sort();
    let reason = format!(
        "it is already past {}, and both answers fit its journal; hint: to keep such jobs on the old path, let the new path call a new step right after `changed`",
        calls.join(" and ")
    );
    Some(new(NewPath, &reason))
}

/// The note for a job that began under earlier rules, if the same code may get other types in new jobs.
pub(super) fn new_types(verdict: &JobVerdict) -> Option<JobVerdict> {
    if verdict.retyped_steps.is_empty() {
        return None;
    }
    let reason = format!(
        "it began under 0.10.0 or earlier, so it reads the results of these steps from JSON, whereas new jobs get exactly what they return: {}; hint: annotate results such as enums, dates and models, and convert the columns of tables, so that all jobs get the same types",
        format_names(&verdict.retyped_steps)
    );
    Some(new(NewTypes, &reason))
}

/// A `@durable` job can't be replayed safely, so this compares what goes into the keys of its stored steps.
fn compare_steps(after: &JobVerdict, before: Option<&JobVerdict>) -> JobVerdict {
    let reason = "a @durable job can't be replayed, so only the signatures and results of its stored steps were checked; hint: keep their arguments too";
    let mut verdict = new(NotChecked, reason);
    for (name, step) in &after.steps {
        let earlier = before.and_then(|it| it.steps.get(name));
        match earlier.filter(|it| it.is_defined) {
            Some(earlier) => {
                if let Some(change) = describe_change(earlier, step) {
                    let hint = "keep its name, parameters and defaults until these jobs have ended";
                    return new(
                        Repeat,
                        &format!("the stored step {name} {change}; hint: {hint}"),
                    );
                }
            }
            None => {
                let reason = format!(
                    "there is no earlier definition to compare the stored step {name} with"
                );
                verdict = new(NotChecked, &reason);
            }
        }
    }
    verdict
}

fn describe_change(earlier: &StepSignature, step: &StepSignature) -> Option<String> {
    if !step.is_defined {
        return Some("was renamed, moved or removed".into());
    }
    if step.each_call != earlier.each_call {
        return Some("has another each_call".into());
    }
    let mut names = earlier.parameters.keys().chain(step.parameters.keys());
    names.find_map(
        |name| match (earlier.parameters.get(name), step.parameters.get(name)) {
            (Some(_), None) => Some(format!("has lost its parameter {name}")),
            (None, Some(default)) if default.is_empty() => {
                Some(format!("has a new required parameter {name}"))
            }
            (Some(old), Some(default)) if !old.is_empty() && old != default => {
                Some(format!("has another default for {name}"))
            }
            _ => None,
        },
    )
}
