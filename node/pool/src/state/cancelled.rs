//! Finds calls that were cancelled, but still run.

use crate::call::CallContext;
use crate::pools::Pools;
use crate::state::split_token;

impl Pools {
    /// The call of a token, if it was cancelled and its tool has not ended yet.
    pub fn cancelled_call_of_token(&self, token: &str) -> Option<CallContext> {
        let (key, secret) = split_token(token)?;
        self.find_in_any(|pool| {
            pool.state().workers.iter().find_map(|worker| {
                let running = worker.running.get(&key)?;
                let is_match = running.ticket.secret ^ secret == 0 && running.cancelled;
                is_match.then(|| running.ticket.context(|tool| worker.label(tool)))
            })
        })
    }
}
