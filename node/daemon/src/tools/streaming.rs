//! Learns which workflows stream to waiting readers, as in a chat. The scheduler treats those like generators, and
//! doesn't throttle them as a backlog. Their declaration can't tell: the same workflow may also run as a batch.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Mutex;

use crate::locks::Locked as _;

/// A workflow streams if its latest attempts on this node have streamed in enough sessions. Counting attempts instead
/// would take one page that shows a batch for many waiting readers.
const ATTEMPTS: usize = 16;
const SESSIONS_MIN: usize = 8;
/// Limits memory, because nothing removes the names of former tools. Further workflows are throttled.
const WORKFLOWS_MAX: usize = 1_000;

#[derive(Debug, Default)]
pub(crate) struct StreamingWorkflows(Mutex<HashMap<String, History>>);

#[derive(Debug, Default)]
struct History {
    /// The session of each attempt that has streamed, newest first.
    attempts: VecDeque<Option<String>>,
    session_count: usize,
}

impl StreamingWorkflows {
    pub(crate) fn record_attempt(&self, tool: &str, session_id: &str, has_streamed: bool) {
        let mut histories = self.0.locked();
        if has_streamed && histories.len() < WORKFLOWS_MAX {
            histories.entry(tool.to_owned()).or_default();
        }
        if let Some(history) = histories.get_mut(tool) {
            let attempts = &mut history.attempts;
            attempts.truncate(ATTEMPTS - 1);
            attempts.push_front(has_streamed.then(|| session_id.to_owned()));
            history.session_count = BTreeSet::from_iter(attempts.iter().flatten()).len();
        }
    }

    pub(crate) fn contains(&self, tool: &str) -> bool {
        let histories = self.0.locked();
        let history = histories.get(tool);
        history.is_some_and(|it| it.session_count >= SESSIONS_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_workflow_streams_while_its_last_16_attempts_have_streamed_in_8_sessions() {
        let workflows = StreamingWorkflows::default();
        let streams_after = |sessions: &str, has_streamed: bool| {
            for session in sessions.chars() {
                workflows.record_attempt("answer", &session.to_string(), has_streamed);
            }
            workflows.contains("answer")
        };
        assert!(!streams_after("abcdefghijklmnop", false));
        assert!(!streams_after(&"abcdefg".repeat(3), true));
        assert!(streams_after("h", true));
        assert!(!workflows.contains("other"));
        assert!(streams_after("ijklmnop", false));
        assert!(!streams_after("q", false));
    }
}
