//! Groups jobs by their tool and their problem.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use snakepit_machine::wording::split_hint;
use snakepit_proto::cluster::{JobCheck, JobFinding};
use snakepit_proto::worker::JobVerdict;
use snakepit_report::format::cut;

use super::job::Job;

/// Beyond this many groups, further causes share one group per tool and effect.
const GROUPS_MAX: usize = 100;
const TEXT_CHARS_MAX: usize = 500;

/// Every finding but a note stops a deploy.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Severity {
    Note,
    /// The check can't tell whether the release breaks the job.
    Unverified,
    NewlyBroken,
}

struct Group {
    finding: JobFinding,
    /// The position of the example's submit. The oldest job is the example, whatever the order of the check.
    submitted: u64,
}

#[derive(Default)]
pub(super) struct Findings {
    /// By tool, effect and cause, and by whether they are unverified.
    groups: BTreeMap<([String; 3], bool), Group>,
    passed: u64,
}

impl Findings {
    /// The first job of a group decides whether it `is_new`, so add those with a baseline first.
    pub(super) fn add(&mut self, job: &Job, verdict: &JobVerdict, severity: Severity) {
        if verdict.effect.is_empty() {
            self.passed += job.count;
            return;
        }
        let (cause, hint) = split_hint(&verdict.reason);
        let cause = cut(cause, TEXT_CHARS_MAX);
        let finding = JobFinding {
            tool: job.tool.name.clone(),
            effect: verdict.effect.clone(),
            count: 0,
            example: job.id.to_string(),
            cause,
            hint: cut(hint.unwrap_or_default(), TEXT_CHARS_MAX),
            is_new: severity == Severity::NewlyBroken,
            is_unverified: severity == Severity::Unverified,
        };
        let texts = [
            finding.tool.clone(),
            finding.effect.clone(),
            without_numbers(&finding.cause),
        ];
        let mut key = (texts, finding.is_unverified);
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&key) {
            key.0[2].clear();
        }
        let group = self.groups.entry(key).or_insert_with(|| Group {
            finding: finding.clone(),
            submitted: job.submitted,
        });
        let count = group.finding.count + job.count;
        if job.submitted < group.submitted && finding.is_new == group.finding.is_new {
            group.finding = finding;
            group.submitted = job.submitted;
        }
        group.finding.count = count;
    }

    pub(super) fn finish(self) -> JobCheck {
        let mut findings: Vec<_> = self.groups.into_values().map(|it| it.finding).collect();
        findings.sort_by_key(|it| (!it.is_new, !it.is_unverified));
        JobCheck {
            is_done: true,
            findings,
            passed: self.passed,
        }
    }
}

/// Equal for verdicts with the same cause.
pub(super) fn hash_cause(verdict: &JobVerdict) -> u64 {
    let mut hasher = DefaultHasher::new();
    without_numbers(&verdict.reason).hash(&mut hasher);
    hasher.finish()
}

/// Drops entry numbers and release ids, which differ between jobs with the same cause.
fn without_numbers(cause: &str) -> String {
    let is_number = |word: &str| {
        word.bytes().all(|it| it.is_ascii_hexdigit()) && word.bytes().any(|it| it.is_ascii_digit())
    };
    cause
        .split([' ', ','])
        .filter(|word| !is_number(word))
        .collect()
}
