//! Restores that remove old history: their checks, their dry run, and what they tell the operator.

use std::collections::BTreeSet;

use serde_json::{Value as Json, json};
use snakepit_client::clock;
use snakepit_report::format::{counted, time, without_fraction};
use snakepit_report::times::Time;
use snakepit_report::{Notes, tell};
use snakepit_storage::removal::Scope;
use snakepit_storage::restore::{KeptJobs, RestoreSource, Restored, Rewrite};

use super::some_of;

/// The kinds of values that no removal touches.
const SURVIVORS: [&str; 8] = [
    "the whole history of sessions that had not ended before the cut, including overwritten and deleted values",
    "jobs without a session and runs of schedules, for seven days after their end and while a kept job may need them",
    "copies in forks, and in other sessions' variables, jobs, journals and call records",
    "stored responses of calls without a session that had an idempotency key, with their arguments, for seven days",
    "global programs that had not ended before the cut, with their earlier versions",
    "all versions of pool settings, including env and schedules",
    "all release bundles",
    "the names of users, subjects and nodes, and the reasons for pauses and rollouts",
];
/// What also survives if only some sessions are removed.
const OTHER_SESSIONS: &str = "all other sessions, jobs and calls without a session, and global programs, even if they have ended";

/// The history to remove.
#[derive(Debug)]
pub enum OldHistory {
    /// Everything that ended before this time.
    Before(Time),
    /// The sessions with these ids.
    Sessions(BTreeSet<String>),
}

impl OldHistory {
    pub(super) fn scope(&self, source: &RestoreSource, notes: Notes) -> Scope {
        let before_ms = match *self {
            Self::Sessions(ref ids) => return Scope::of_sessions(ids.clone()),
            Self::Before(Time::At(time_ms)) => time_ms,
            // Events have the cluster's time. If that lags this machine's, they are younger than they look here.
            Self::Before(period) => {
                let now_ms = clock::now_ms().min(source.end_ms() + 1);
                let end = without_fraction(&time(now_ms));
                tell!(
                    notes,
                    "the period counts back from {end}, when the source ends; for another cut, pass a date"
                );
                period.ms(now_ms)
            }
        };
        Scope {
            before_ms,
            ..Scope::default()
        }
    }
}

/// What a restore has removed and kept, for people and for programs.
pub struct RemovalReport<'a> {
    rewrite: &'a Rewrite,
    is_dry_run: bool,
}

impl<'a> RemovalReport<'a> {
    /// `None` unless the restore had a scope.
    pub fn of(restored: &'a Restored, is_dry_run: bool) -> Option<Self> {
        Some(Self {
            rewrite: restored.rewrite.as_ref()?,
            is_dry_run,
        })
    }

    fn survivors(&self) -> impl Iterator<Item = &'static str> {
        let others = (!self.rewrite.scope.sessions.is_empty()).then_some(OTHER_SESSIONS);
        others.into_iter().chain(SURVIVORS)
    }

    fn old_copies(&self) -> Vec<String> {
        let places = self.rewrite.old_copies.iter();
        places.map(|place| place.display().to_string()).collect()
    }

    /// The field `removal` of the JSON output.
    pub fn json(&self) -> Json {
        json!({
            "before": time(self.rewrite.scope.before_ms),
            "events": self.rewrite.removed.events(),
            "record": self.rewrite.record,
            "removed": self.rewrite.removed,
            "kept": self.rewrite.kept,
            "rate_limited_sessions": self.rewrite.rate_limited_sessions,
            "old_copies": self.old_copies(),
            "survives": Vec::from_iter(self.survivors()),
        })
    }

    /// The same as lines of text.
    pub fn lines(&self) -> Vec<String> {
        let Rewrite {
            record,
            removed,
            kept,
            ..
        } = self.rewrite;
        let cut = without_fraction(&time(self.rewrite.scope.before_ms));
        let verb = if self.is_dry_run {
            "would remove"
        } else {
            "removed"
        };
        let mut lines = vec![match record {
            None => format!("{verb} no events, because nothing from before {cut} can be removed"),
            Some(record) => format!(
                "{verb} {} of {}, for what had ended before {cut}:",
                record.events,
                counted(record.old_size, "event")
            ),
        }];
        let of_sessions = |count| format!("of {}", counted(count, "session"));
        lines.extend(items(&[
            (removed.session_events, &of_sessions(removed.sessions)),
            (
                removed.job_events,
                &format!("of {}", counted(removed.jobs, "finished job")),
            ),
            (removed.call_batches, "with batches of call records"),
            (removed.call_events, "of calls without a session"),
            (removed.program_events, "of global programs"),
            (removed.archive_events, "about archived segments"),
        ]));
        if removed.trimmed_calls > 0 {
            let calls = counted(removed.trimmed_calls, "call record");
            lines.push(format!(
                "  and {calls} from batches that keep their other calls"
            ));
        }
        let (sessions, calls) = match self.rewrite.scope.sessions.is_empty() {
            true => (
                " that had not ended",
                "of calls that hold an idempotency key, or had not ended",
            ),
            false => ("", "of other calls"),
        };
        let old = items(&[
            (
                kept.session_events,
                &(of_sessions(kept.sessions) + sessions),
            ),
            (kept.call_events, calls),
            (kept.program_events, "of global programs"),
            (
                kept.cluster_events,
                "about pools, releases, users, subjects and nodes",
            ),
        ]);
        if !old.is_empty() {
            lines.push(format!("kept, although from before {cut}:"));
            lines.extend(old);
        }
        lines.extend(kept_jobs(&kept.finished_jobs));
        if self.rewrite.scope.sessions.is_empty() && !kept.largest_sessions.is_empty() {
            let largest = kept.largest_sessions.iter();
            let largest =
                largest.map(|it| format!("{:?} ({})", it.session, counted(it.events, "event")));
            lines.push(format!(
                "the largest old sessions that still exist: {}",
                Vec::from_iter(largest).join(", ")
            ));
        }
        lines.push("these always survive:".to_owned());
        lines.extend(self.survivors().map(|kind| format!("  {kind}")));
        lines
    }

    /// Warn about what is left, and about the two mistakes that lose data.
    pub fn advise(&self, is_backup: bool, notes: Notes) {
        let kept = &self.rewrite.kept;
        if !self.rewrite.scope.sessions.is_empty() && !kept.largest_sessions.is_empty() {
            let ids = Vec::from_iter(kept.largest_sessions.iter().map(|it| it.session.clone()));
            tell!(
                notes,
                "warning: these ids were used again, and their current sessions keep all events: {}",
                some_of(&ids)
            );
        }
        if !kept.forks.is_empty() {
            tell!(
                notes,
                "warning: these sessions were forked from removed ones, and keep what they copied: {}",
                some_of(&kept.forks)
            );
        }
        if !kept.ended_forks.is_empty() {
            tell!(
                notes,
                "warning: these forks of removed sessions have ended, but their events keep what they copied: {}\nhint: remove them too, with --remove-session",
                some_of(&kept.ended_forks)
            );
        }
        if !kept.chats.is_empty() {
            tell!(
                notes,
                "warning: these sessions keep the chats that are named after removed ones: {}\nhint: if they must go too, delete those that still exist, and pass them to --remove-session",
                some_of(&kept.chats)
            );
        }
        if kept.late_call_events > 0 {
            tell!(
                notes,
                "warning: calls of removed sessions remain in {} without a session, from after the cut or with a stored response\nhint: a later restore with --remove-before removes them, once they are before its cut and their responses are no longer stored",
                counted(kept.late_call_events, "event")
            );
        }
        if !kept.sessions_with_late_calls.is_empty() {
            tell!(
                notes,
                "warning: these sessions keep the output of calls that began in removed sessions with the same ids: {}\nhint: to remove it, replace each with a fork of its current values, and remove it again",
                some_of(&kept.sessions_with_late_calls)
            );
        }
        if !self.rewrite.rate_limited_sessions.is_empty() {
            let consequence = match self.rewrite.scope.sessions.is_empty() {
                true => "are kept, although they have ended",
                false => "are removed all the same, so those tools may run again too early",
            };
            tell!(
                notes,
                "warning: sessions whose jobs still counted towards rate limits at the cut {consequence}: {}",
                some_of(&self.rewrite.rate_limited_sessions)
            );
        }
        tell!(
            notes,
            "warning: removing history does not undo a leak\nhint: rotate all credentials that were ever in the log"
        );
        if is_backup {
            tell!(
                notes,
                "warning: the source is a backup, so every write after it is lost without notice, even after a \"final\" backup\nhint: stop the old nodes, and restore from a majority of their data directories instead"
            );
        }
        if self.is_dry_run || self.rewrite.record.is_none() {
            return;
        }
        tell!(
            notes,
            "warning: never go back to the old nodes once the new cluster has accepted a write: they lack it, and would still serve new clients\nhint: make sure that nothing restarts them"
        );
        tell!(
            notes,
            "warning: the source, old backups, the old archive and earlier exports still have the removed events; the source's files are in {}\nhint: back up to a new directory, have `snakepit log verify --rewrite-of SOURCE` checked and a new checkpoint taken, and then delete them; earlier checkpoints don't match the new log",
            self.old_copies().join(", ")
        );
    }
}

/// A line for each reason that has kept finished jobs.
fn kept_jobs(jobs: &KeptJobs) -> Vec<String> {
    let kept = |count| {
        format!(
            "kept {} without a session or of schedules",
            counted(count, "finished job")
        )
    };
    let recent = format!(
        "{}, for ending within the last seven days",
        kept(jobs.recent)
    );
    let mut lines = Vec::from_iter((jobs.recent > 0).then_some(recent));
    for (ids, reason) in [
        (&jobs.linked, "for being linked to a job that stays"),
        (&jobs.consumed_signals, "for having consumed a signal"),
        (
            &jobs.sealed_reads,
            "because a sealed workflow may need them",
        ),
        (
            &jobs.rate_limited,
            "for counting towards a rate limit at the cut",
        ),
    ] {
        if !ids.is_empty() {
            lines.push(format!(
                "{}, {reason}: {}",
                kept(ids.len() as u64),
                some_of(ids)
            ));
        }
    }
    if !jobs.open_cron.is_empty() {
        lines.push(format!(
            "kept {} of {}, because a cron job and its runs are removed only together: {}",
            counted(jobs.open_cron.values().sum::<u64>(), "finished run"),
            counted(jobs.open_cron.len() as u64, "open cron job"),
            some_of(jobs.open_cron.keys())
        ));
    }
    lines
}

/// A line for each kind that has events.
fn items(kinds: &[(u64, &str)]) -> Vec<String> {
    let kinds = kinds.iter().filter(|(count, _)| *count > 0);
    let lines = kinds.map(|(count, kind)| format!("  {} {kind}", counted(*count, "event")));
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_without_removed_events_names_what_has_ended_but_stays() {
        let mut rewrite = Rewrite::default();
        rewrite.kept.finished_jobs = KeptJobs {
            recent: 2,
            open_cron: [("digest@jobs:ada".to_owned(), 3)].into(),
            ..KeptJobs::default()
        };
        let report = RemovalReport {
            rewrite: &rewrite,
            is_dry_run: false,
        };
        let lines = report.lines();
        assert!(lines[0].ends_with("can be removed"), "{lines:?}");
        assert!(lines[1].starts_with("kept 2 finished jobs"), "{lines:?}");
        assert_eq!(
            lines[2],
            r#"kept 3 finished runs of 1 open cron job, because a cron job and its runs are removed only together: "digest@jobs:ada""#
        );
    }
}
