//! While this node leads, it wakes jobs whose time has come, and gives up the attempts of silent nodes. Without timers and
//! attempts, it sleeps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use snakepit_machine::{Answer, Body, WakeJob};
use snakepit_storage::StateStorage;

use super::commands;
use super::consensus::Consensus;
use crate::peers::leadership::Leadership;
use crate::runtime::{self, StateBackend, planted};
use crate::store::job_index::{OpenAttempt, Place};

const SWEEP_INTERVAL: Duration = Duration::from_millis(200);
/// Maximum number of timers, and of attempts, in one log entry.
pub(super) const SWEEP_MAX: usize = 512;

/// Run until the future is dropped.
pub(super) async fn run(group: Consensus) {
    futures_util::future::join(wake_jobs(&group), give_up_attempts(&group)).await;
}

async fn until_leader(leadership: &mut Leadership) {
    while leadership.leader() != Some(leadership.local) {
        leadership.changed().await;
    }
}

async fn wake_jobs(group: &Consensus) {
    let mut leadership = group.leadership.clone();
    loop {
        until_leader(&mut leadership).await;
        group.index.until_timers().await;
        runtime::sleep(SWEEP_INTERVAL).await;
        while group.term_with_majority().is_some() && wake_due_jobs(group).await {}
    }
}

/// Returns whether more jobs may be due.
async fn wake_due_jobs(group: &Consensus) -> bool {
    let (index, now_ms) = (&group.index, group.now_ms());
    let Some(from) = index.take_timers(now_ms) else {
        return false;
    };
    let (store, start) = (group.store.clone(), from.clone());
    let mut timers = match runtime::blocking(move || first_timers(&store, &start, now_ms)).await {
        Ok(timers) => timers,
        Err(error) => {
            tracing::error!(%error, "the timers of jobs cannot be read");
            index.lower_timers(from);
            return false;
        }
    };
    // Only a later search shows that these timers are gone.
    if let Some(first) = timers.first() {
        index.lower_timers(first.clone());
    }
    timers.retain(|(time_ms, ..)| *time_ms <= now_ms);
    let wake = |(_, session_id, name): Place| Body::WakeJob(WakeJob { session_id, name });
    let outcomes = group
        .propose_all(timers.into_iter().map(wake).collect())
        .await;
    outcomes.len() == SWEEP_MAX && outcomes.contains(&Ok(Answer::Done { existed: true }))
}

/// The first timers that are due, or else the next one.
fn first_timers(store: &StateBackend, from: &Place, now_ms: u64) -> io::Result<Vec<Place>> {
    match store.job_timers(from, now_ms, SWEEP_MAX)? {
        due if due.is_empty() => store.job_timers(from, u64::MAX, 1),
        due => Ok(due),
    }
}

async fn give_up_attempts(group: &Consensus) {
    let (index, mut leadership) = (&group.index, group.leadership.clone());
    let mut silence = Silence::default();
    loop {
        until_leader(&mut leadership).await;
        index.until_attempt("").await;
        runtime::sleep(SWEEP_INTERVAL).await;
        let mut term = group.term_with_majority();
        planted!(GiveUpInOldTerm => term = Some(0));
        let Some(term) = term else { continue };
        let attempts = index.attempts();
        let lost = silence.sweep(term, attempts, &group.leader.take_heard());
        let nodes: BTreeSet<u64> = lost.iter().map(|attempt| attempt.row.node).collect();
        if !lost.is_empty() {
            tracing::warn!(
                ?nodes,
                attempts = lost.len(),
                "giving up on the jobs of unresponsive nodes"
            );
        }
        let with_cause = |attempt: OpenAttempt| {
            let cause = format!(
                "node {} has not responded for {} ms, the limit jobs.node_timeout_ms",
                attempt.row.node, attempt.row.rules.node_timeout_ms
            );
            (attempt, cause)
        };
        commands::lose(group, lost.into_iter().map(with_cause).collect(), term).await;
    }
}

/// For how long the node of each attempt has been silent. This counts sweeps instead of time, so a leader that was frozen
/// or had no majority blames nobody for that.
#[derive(Default)]
struct Silence {
    term: u64,
    /// By call id. An attempt begins at zero, whatever its node did before.
    attempts: BTreeMap<String, Duration>,
}

impl Silence {
    /// Count one sweep, and return the attempts that are lost.
    fn sweep(
        &mut self,
        term: u64,
        mut attempts: Vec<OpenAttempt>,
        heard: &BTreeSet<u64>,
    ) -> Vec<OpenAttempt> {
        let mut before = std::mem::take(&mut self.attempts);
        // Another leader may have heard the nodes meanwhile.
        if std::mem::replace(&mut self.term, term) != term {
            before.clear();
        }
        attempts.retain(|OpenAttempt { call_id, row }| {
            let silence = before.get(call_id).filter(|_| !heard.contains(&row.node));
            let silence = silence.map_or(Duration::ZERO, |silence| *silence + SWEEP_INTERVAL);
            self.attempts.insert(call_id.clone(), silence);
            silence >= Duration::from_millis(row.rules.node_timeout_ms)
        });
        attempts.truncate(SWEEP_MAX);
        attempts
    }
}

#[cfg(test)]
mod tests {
    use snakepit_machine::AttemptRow;

    use super::*;

    #[test]
    fn silence_begins_again_with_a_message_a_term_or_an_attempt() {
        let mut row = AttemptRow {
            node: 2,
            ..AttemptRow::default()
        };
        row.rules.node_timeout_ms = 400;
        let mut silence = Silence::default();
        let mut is_lost = |term, call_id: &str, heard: u64| {
            let attempt = OpenAttempt {
                call_id: call_id.into(),
                row: row.clone().into(),
            };
            !silence
                .sweep(term, vec![attempt], &[heard].into())
                .is_empty()
        };
        for (term, call_id, heard) in [(1, "a", 3), (1, "a", 2), (2, "a", 3), (2, "b", 3)] {
            assert!(!is_lost(term, call_id, heard));
            assert!(!is_lost(term, call_id, 3));
            assert!(is_lost(term, call_id, 3));
        }
    }
}
