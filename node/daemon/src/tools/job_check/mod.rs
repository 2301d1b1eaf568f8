//! Predicts what new code would do to a pool's open jobs. It runs no step, and records nothing.
//!
//! A one-shot worker with the new code gives a verdict on each job. Jobs with a problem then go to one with the code that is
//! being replaced, the *baseline*, because only a new problem may stop a deploy.
//!
//! | Module | Purpose |
//! |---|---|
//! | `job` | What the check keeps about each job |
//! | `backlog` | Lists the open jobs, and shares the time between their tools and paths |
//! | `sample` | Orders the jobs of one path across their ages |
//! | `pass` | Sends a backlog through one worker, and replaces that if it hangs or crashes |
//! | `verdicts` | Compares the verdicts of two releases |
//! | `findings` | Groups the jobs by cause |

mod backlog;
mod findings;
mod job;
mod pass;
mod sample;
mod verdicts;

use std::sync::Arc;
use std::time::Duration;

use snakepit_client::JobEffect;
use snakepit_machine::wording::{join_hint, split_hint};
use snakepit_pool::PoolSettings;
use snakepit_proto::cluster::JobCheck;
use snakepit_proto::worker::JobVerdict;

pub(super) use self::backlog::Backlog;
use self::findings::{Findings, Severity, hash_cause};
use self::job::Job;
use self::pass::{OUT_OF_TIME, Pass, UNREADABLE};
use super::Catalog;
use super::placement::candidates;
use crate::failure::Failure;
use crate::jobs::Jobs;

/// The time for each of the two passes, from when its first worker has loaded.
pub(super) const PASS_TIMEOUT: Duration = Duration::from_secs(60);

/// The code that is being replaced.
pub(super) enum Baseline {
    /// There is none, as in a project's first deploy.
    Absent,
    /// It can't be installed.
    Unavailable,
    Installed(Box<PoolSettings>),
}

pub(super) struct JobChecker {
    pub(super) catalog: Arc<Catalog>,
    pub(super) jobs: Arc<Jobs>,
}

impl JobChecker {
    /// The open jobs that a pool could get.
    pub(super) async fn backlog(&self, pool: &str) -> Result<Backlog, Failure> {
        let (catalog, pool) = (self.catalog.clone(), pool.to_owned());
        let read = self.catalog.replica.read_view(move |_, rows| {
            let has_other_pool = |tool: &str| {
                candidates(&*catalog, tool, "")
                    .iter()
                    .any(|it| it.pool != pool)
            };
            Backlog::collect(rows, &pool, has_other_pool)
        });
        read.await
    }

    /// Checks the jobs against `settings`, which run `release`. `baseline` is only awaited if a job has a problem.
    pub(super) async fn check(
        &self,
        mut backlog: Backlog,
        settings: &PoolSettings,
        release: &str,
        baseline: impl Future<Output = Baseline>,
    ) -> JobCheck {
        let mut findings = Findings::default();
        let mut suspects = Backlog::default();
        let mut unreadable = Vec::new();
        let mut has_read_any = false;
        let pass = Pass::new(self, settings, release);
        let stopped_by = pass.run(&mut backlog, |mut job, verdict| {
            if verdict.reason == UNREADABLE {
                unreadable.push(job);
                return;
            }
            has_read_any = true;
            if let Some(note) = verdicts::new_types(&verdict) {
                findings.add(&job, &note, Severity::Note);
            }
            if job.is_blocked && verdicts::breaks(&verdict) {
                let verdict = verdicts::new(JobEffect::AlreadyBroken, &verdict.reason);
                findings.add(&job, &verdict, Severity::Note);
            } else if verdicts::needs_baseline(&verdict) {
                // A common cause must not use up the baseline's time.
                job.path = hash_cause(&verdict);
                job.verdict = verdict;
                suspects.push(job);
            } else {
                findings.add(&job, &verdict, Severity::Note);
            }
        });
        let stopped_by = stopped_by.await;
        add_unchecked(
            &mut findings,
            backlog.into_jobs(),
            stopped_by,
            stopped_by == OUT_OF_TIME,
        );
        add_unchecked(&mut findings, unreadable, UNREADABLE, has_read_any);
        if !suspects.is_empty() {
            self.compare(suspects, baseline.await, release, &mut findings)
                .await;
        }
        findings.finish()
    }

    /// Finds out which of the jobs' problems are new.
    async fn compare(
        &self,
        mut suspects: Backlog,
        baseline: Baseline,
        release: &str,
        findings: &mut Findings,
    ) {
        let has_failed = match baseline {
            Baseline::Absent => false,
            Baseline::Unavailable => true,
            Baseline::Installed(settings) => {
                let pass = Pass::new(self, &settings, release);
                let report =
                    |job: Job, before: JobVerdict| add_compared(findings, &job, Some(&before));
                pass.run(&mut suspects, report).await != OUT_OF_TIME
            }
        };
        for job in suspects.into_jobs() {
            if has_failed && (verdicts::may_break(&job.verdict) || !job.verdict.steps.is_empty()) {
                let verdict = verdicts::compare(&job.verdict, None);
                add_unverified(
                    findings,
                    &job,
                    verdict,
                    "and the current release could not be started for comparison",
                );
            } else {
                add_compared(findings, &job, None);
            }
        }
    }
}

/// If the check `has_run`, these jobs merely leave its sample incomplete.
fn add_unchecked(
    findings: &mut Findings,
    jobs: impl IntoIterator<Item = Job>,
    reason: &str,
    has_run: bool,
) {
    let verdict = verdicts::new(JobEffect::NotChecked, reason);
    let severity = if has_run {
        Severity::Note
    } else {
        Severity::Unverified
    };
    for job in jobs {
        findings.add(&job, &verdict, severity);
    }
}

fn add_compared(findings: &mut Findings, job: &Job, before: Option<&JobVerdict>) {
    let verdict = verdicts::compare(&job.verdict, before);
    if verdict.is_aborted && before.is_some_and(|it| !verdicts::may_break(it)) {
        add_unverified(findings, job, verdict, "unlike with the current release");
    } else if verdicts::breaks(&verdict) && before.is_some() {
        findings.add(job, &verdict, Severity::NewlyBroken);
    } else {
        findings.add(job, &verdict, Severity::Note);
    }
    if let Some(note) = verdicts::new_path(&job.verdict, before) {
        findings.add(job, &note, Severity::Note);
    }
}

fn add_unverified(findings: &mut Findings, job: &Job, mut verdict: JobVerdict, detail: &str) {
    let (cause, hint) = split_hint(&verdict.reason);
    let cause = format!("{cause}, {detail}");
    verdict.reason = match hint {
        Some(hint) => join_hint(&cause, hint),
        None => cause,
    };
    findings.add(job, &verdict, Severity::Unverified);
}
