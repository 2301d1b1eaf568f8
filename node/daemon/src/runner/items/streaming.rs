//! Learns which workflows stream to waiting readers, as in a chat. The scheduler treats those like generators, and
//! doesn't throttle them as a backlog. Their declaration can't tell: the same workflow may also run as a batch.

use std::collections::HashMap;

/// One bit for each of a workflow's latest attempts on this node: whether it has sent text while it had a reader.
type History = u16;

#[derive(Debug, Default)]
pub(super) struct StreamingWorkflows(HashMap<String, History>);

impl StreamingWorkflows {
    pub(super) fn record_attempt(&mut self, tool: String, has_streamed: bool) {
        let earlier = self.0.remove(&tool).unwrap_or_default();
        let history = (earlier << 1) | History::from(has_streamed);
        if history != 0 {
            self.0.insert(tool, history);
        }
    }

    /// Whether at least half of its latest attempts have streamed.
    pub(super) fn contains(&self, tool: &str) -> bool {
        let history = self.0.get(tool);
        history.is_some_and(|it| it.count_ones() >= History::BITS / 2)
    }
}
