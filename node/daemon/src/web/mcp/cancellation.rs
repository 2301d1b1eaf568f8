//! The running calls of legacy clients. These cancel a call with a notification, and may leave its connection open.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use axum::http::HeaderValue;
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;

/// The id that `initialize` has given to a client, and the id of its request.
type Key = (HeaderValue, String);

/// Has at most one call for each connection; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(super) struct Cancellations(Arc<Mutex<HashMap<Key, CancellationToken>>>);

/// A call that its client can cancel, until this is dropped.
#[derive(Debug)]
pub(super) struct Cancellation {
    calls: Cancellations,
    key: Option<Key>,
    pub(super) cancelled: CancellationToken,
}

impl Cancellations {
    /// A client without a session header can cancel only by closing its connection.
    pub(super) fn enter(&self, session: Option<&HeaderValue>, id: &str) -> Cancellation {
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

    /// Cancel a call. It may have ended, or run on another node.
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
