//! The variables that the response to a tool contains. The journal says that the tool's call has read them.

use std::sync::Arc;

use snakepit_pool::{CallContext, Reads};

/// The variables in one response. All clones share them.
#[derive(Clone, Debug)]
pub(crate) struct ShownVariables {
    in_response: Arc<Reads>,
    read_by_call: Arc<Reads>,
}

impl ShownVariables {
    /// For the response to a tool call; `None` if the journal does not need to know what it reads.
    pub(crate) fn to(call: &CallContext) -> Option<Self> {
        let read_by_call = call.reads.clone()?;
        Some(Self {
            in_response: Arc::default(),
            read_by_call,
        })
    }

    /// The response will contain this version of a variable.
    pub(crate) fn note(&self, session_id: &str, name: &str, version: u64) {
        self.in_response.note(session_id, name, version);
    }

    /// The response is complete. Without it, the tool has read nothing.
    pub(crate) fn count_as_read(&self) {
        self.read_by_call.add(self.in_response.snapshot());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_complete_responses_count_as_read() {
        let reads = Arc::new(Reads::default());
        let call = CallContext {
            reads: Some(reads.clone()),
            ..CallContext::default()
        };
        let shown = ShownVariables::to(&call).unwrap();
        shown.note("s", "x", 1);
        assert!(reads.snapshot().noted.is_empty());
        shown.clone().count_as_read();
        assert_eq!(reads.snapshot().noted[0].name, "x");
        assert!(ShownVariables::to(&CallContext::default()).is_none());
    }
}
