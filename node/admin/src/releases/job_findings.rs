//! Describes what new code would do to open jobs.

use std::fmt;

use snakepit_client::JobEffect;
use snakepit_proto::cluster::{JobCheck, JobFinding};
use snakepit_report::format::counted;
use snakepit_report::{Notes, tell};

/// How many of the open jobs a check has a verdict on.
#[derive(Clone, Copy, Debug)]
pub struct Coverage {
    /// The jobs with a verdict, good or bad.
    pub checked: u64,
    /// The jobs that needed one.
    pub total: u64,
}

impl Coverage {
    /// Count the jobs of a finished check.
    pub fn of(check: &JobCheck) -> Self {
        let (mut checked, mut unchecked) = (check.passed, 0);
        for finding in &check.findings {
            match JobEffect::from_name(&finding.effect) {
                // These jobs have passed, or have another finding too.
                Some(JobEffect::NewPath | JobEffect::NewTypes) => {}
                Some(JobEffect::NotChecked) => unchecked += finding.count,
                _ => checked += finding.count,
            }
        }
        Self {
            checked,
            total: checked + unchecked,
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let total = counted(self.total, "open job");
        write!(formatter, "checked {} of {total}", self.checked)
    }
}

/// Report each finding with its remedy. The warnings among them don't count for `--strict`.
pub fn tell_findings(check: &JobCheck, notes: Notes) {
    if check.passed > 0 {
        tell!(
            notes,
            "{} passed the check",
            counted(check.passed, "open job")
        );
    }
    for finding in &merge_unchecked(&check.findings) {
        let JobFinding {
            tool,
            example,
            cause,
            hint,
            ..
        } = finding;
        let effect = match JobEffect::from_name(&finding.effect) {
            Some(JobEffect::Block) => "would block",
            Some(JobEffect::Fail) => "would fail",
            Some(JobEffect::Repeat) => "may repeat a step",
            Some(JobEffect::Wait) => "would never run",
            Some(JobEffect::AlreadyBroken) => "would stay broken",
            Some(JobEffect::Retime) => "may wake at another time",
            Some(JobEffect::NotChecked) => "could not be checked",
            Some(JobEffect::NewPath) => "will take the new path",
            Some(JobEffect::NewTypes) => "will get other types than new jobs",
            None => &finding.effect,
        };
        let level = if finding.is_unverified {
            "warning"
        } else {
            "note"
        };
        let jobs = counted(finding.count, "job");
        tell!(
            notes,
            "{level}: {jobs} of {tool} {effect}, such as {example}: {cause}"
        );
        if !hint.is_empty() {
            tell!(notes, "hint: {hint}");
        }
    }
    if !check.findings.is_empty() {
        tell!(notes, "{}", Coverage::of(check));
    }
}

/// A cause such as a worker that doesn't start affects all tools, but deserves only one note.
fn merge_unchecked(findings: &[JobFinding]) -> Vec<JobFinding> {
    let mut merged: Vec<JobFinding> = Vec::new();
    for finding in findings {
        match merged.iter_mut().find(|it| it.cause == finding.cause) {
            Some(first) if finding.effect == JobEffect::NotChecked.name() => {
                first.count += finding.count;
                first.tool = format!("{}, {}", first.tool, finding.tool);
            }
            _ => merged.push(finding.clone()),
        }
    }
    merged
}
