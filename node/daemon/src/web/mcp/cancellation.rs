//! Tracks the running calls of legacy clients, which cancel with a notification and may keep the connection open.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::http::HeaderValue;
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;

/// The session id that `initialize` gave the client, and the request id.
type Key = (HeaderValue, String);

/// The cancellable calls, at most one per connection. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Cancellations(Arc<Mutex<HashMap<Key, CancellationToken>>>);

/// Keeps a call cancellable until it is dropped.
#[derive(Debug)]
pub(super) struct Cancellation {
    calls: Cancellations,
    key: Option<Key>,
    pub(super) cancelled: CancellationToken,
}

impl Cancellations {
    /// Registers a call. A client without a session header can only cancel by disconnecting.
    pub(super) fn register(&self, session: Option<&HeaderValue>, id: &str) -> Cancellation {
        let cancelled = CancellationToken::new();
        let key = session.map(|session| (session.clone(), id.to_owned()));
        if let Some(key) = &key {
            self.0.locked().insert(key.clone(), cancelled.clone());
        }
        let calls = self.clone();
        Cancellation {
            calls,
            key,
            cancelled,
        }
    }

    /// Cancels a call. Does nothing if it has finished or is running on another node.
    pub(super) fn cancel(&self, session: &HeaderValue, id: &str) {
        if let Some(call) = self.0.locked().get(&(session.clone(), id.to_owned())) {
            call.cancel();
        }
    }
}

impl Drop for Cancellation {
    fn drop(&mut self) {
        if let Some(key) = &self.key {
            self.calls.0.locked().remove(key);
        }
    }
}
