//! A worker's connection: the credentials that prove that this node started the worker, and the state that its reader,
//! writer and supervisor share.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_util::task::AtomicWaker;
use snakepit_proto::worker::Hello;
use tokio::sync::SetOnce;
use tokio_util::sync::CancellationToken;

use crate::reasons::{KillReason, RetireReason};
use crate::settings::PoolSettings;

/// The key of a worker process. A restarted worker gets a new key.
pub(crate) type WorkerKey = u64;

#[derive(Default)]
pub(crate) struct Connection {
    pub(crate) key: WorkerKey,
    /// The settings that the worker received. They stay the same until it ends.
    pub(crate) settings: Arc<PoolSettings>,
    /// Wakes the writer.
    pub(crate) waker: AtomicWaker,
    /// Cancelled when the reader has processed all messages of the worker.
    pub(crate) closed: CancellationToken,
    /// Set when the process must be killed.
    pub(crate) kill_reason: SetOnce<KillReason>,
    /// Set when the worker must be replaced: a successor starts, then this worker drains.
    pub(crate) retire_reason: SetOnce<RetireReason>,
    /// Set when the worker must drain. Then it is replaced.
    pub(crate) drain_request: SetOnce<()>,
    drained: AtomicBool,
}

impl Connection {
    pub(crate) fn new(key: WorkerKey, settings: Arc<PoolSettings>) -> Self {
        Self {
            key,
            settings,
            ..Self::default()
        }
    }

    /// Request that the process is killed. Returns false if this was already requested.
    pub(crate) fn kill(&self, reason: KillReason) -> bool {
        self.kill_reason.set(reason).is_ok()
    }

    /// Request a replacement, unless this was already requested.
    pub(crate) fn retire(&self, reason: RetireReason) {
        let _ = self.retire_reason.set(reason);
    }

    pub(crate) fn set_drained(&self) {
        self.drained.store(true, Ordering::Release);
    }

    /// Whether the worker said goodbye.
    pub(crate) fn drained(&self) -> bool {
        self.drained.load(Ordering::Acquire)
    }

    /// Wake the writer because there is something to send.
    pub(crate) fn wake(&self) {
        self.waker.wake();
    }

    /// End the writer. The reader calls this when it has processed all messages.
    pub(crate) fn close(&self) {
        self.closed.cancel();
        self.wake();
    }

    pub(crate) async fn closed(&self) {
        self.closed.cancelled().await;
    }
}

/// The id of a worker, and the secret with which it connects.
#[derive(Clone)]
pub(crate) struct Credentials {
    pub(crate) worker_id: String,
    pub(crate) token: String,
}

impl Credentials {
    pub(crate) fn new(pool: &str, node: u64, place: usize) -> Self {
        let (suffix, one, other) = rand::random::<(u32, u128, u128)>();
        Self {
            worker_id: format!("{pool}-{node}.{place}-{suffix:08x}"),
            token: format!("{one:032x}{other:032x}"),
        }
    }

    pub(crate) fn matches(&self, hello: &Hello) -> bool {
        // The time to compare two hashes does not depend on their values.
        blake3::hash(self.token.as_bytes()) == blake3::hash(hello.token.as_bytes())
    }
}
