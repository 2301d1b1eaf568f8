//! The messages from the node to a worker.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::Stream;
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{Calls, ToWorker, Welcome};
use tonic::Status;

use crate::call::add_values;
use crate::connection::Connection;
use crate::pool::Pool;

/// The additions to the protocol that this node supports; see `Welcome.revision`.
const REVISION: u32 = 3;

/// The stream of messages to a worker. Each message contains all calls that wait when it is created. While one
/// message is written, more calls accumulate for the next one, so no timer is needed.
pub struct Outgoing {
    pool: Arc<Pool>,
    connection: Arc<Connection>,
    /// The first message. None if it was sent.
    welcome: Option<Welcome>,
    /// Whether other ready tasks had a chance to add calls to the next message.
    yielded: bool,
}

impl Outgoing {
    pub(crate) fn new(pool: Arc<Pool>, connection: Arc<Connection>) -> Self {
        let settings = &connection.settings;
        let interval_ms = settings.heartbeat_interval_ms;
        let welcome = Welcome {
            node_id: pool.shared.node_id,
            pool: settings.name.clone(),
            heartbeat_interval_ms: u32::try_from(interval_ms).unwrap_or(u32::MAX),
            chunk_credits: settings.chunk_credits,
            message_bytes_max: settings.message_bytes_max as u64,
            revision: REVISION,
            ..Welcome::default()
        };
        Self {
            pool,
            connection,
            welcome: Some(welcome),
            yielded: false,
        }
    }

    /// Tell the worker about a server that accepts smaller messages than the pool. A larger one would end the stream.
    pub fn with_message_bytes_max(mut self, bytes_max: usize) -> Self {
        if let Some(welcome) = &mut self.welcome {
            welcome.message_bytes_max = welcome.message_bytes_max.min(bytes_max as u64);
        }
        self
    }

    /// Tell the worker of a fleet about its pool's settings.
    pub(crate) fn for_fleet(mut self, different_settings: Vec<String>) -> Self {
        let settings = &self.connection.settings;
        if let Some(welcome) = &mut self.welcome {
            welcome.different_settings = different_settings;
            welcome.drain_timeout_ms = settings.drain_timeout_ms.into();
            welcome.cancel_grace_ms = settings.cancel_grace_ms.into();
        }
        self
    }
}

impl Stream for Outgoing {
    type Item = Result<ToWorker, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let to_worker = |message| {
            let message = Some(message);
            Poll::Ready(Some(Ok(ToWorker { message })))
        };
        if let Some(welcome) = self.welcome.take() {
            return to_worker(Message::Welcome(welcome));
        }
        self.connection.waker.register(context.waker());
        if self.connection.closed.is_cancelled() {
            return Poll::Ready(None);
        }
        if !self.yielded && self.pool.has_several_calls() {
            // Let other ready tasks run first: they may add calls to this message. With a single call this
            // would only wake another thread.
            self.yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        let (key, mut due) = (self.connection.key, Vec::new());
        let message = self
            .pool
            .state()
            .next_message(key, Instant::now(), &mut due);
        let Some(mut message) = message else {
            self.yielded = false;
            return Poll::Pending;
        };
        if let Message::Calls(calls) = &mut message {
            add_values(calls, due, self.connection.settings.call_bytes_max());
            if self.pool.kind.is_external() {
                add_issuer(calls, self.pool.shared.node_id);
            }
        }
        self.pool.meters.messages_out.increment(1);
        to_worker(message)
    }
}

/// Add this node's id to the tokens of calls. An external worker's requests may reach any node, which relays them here.
fn add_issuer(calls: &mut Calls, node: u64) {
    for call in &mut calls.calls {
        call.call_token = format!("{}@{node}", call.call_token);
    }
}
