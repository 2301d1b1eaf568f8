//! Runs the appends of one stream in the task that reads it. So the commands of one message reach the proposer together, the
//! answers of one commit leave together, and no append needs a task of its own.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use futures_util::StreamExt as _;
use futures_util::future::{BoxFuture, Join, Ready, join, poll_fn, ready};
use futures_util::stream::FuturesUnordered;
use prost::Message as _;
use snakepit_proto::worker::{Append, AppendOutcome};
use tokio_util::task::task_tracker::TaskTrackerToken;

use crate::appends::AppendService;
use crate::connection::Connection;
use crate::pool::Pool;
use crate::state::AppendLoad;

/// An append that its sink is working on, with its size, and the token that holds back the attempt's result.
type RunningAppend = Join<BoxFuture<'static, AppendOutcome>, Ready<(usize, TaskTrackerToken)>>;

/// The running appends of a stream.
pub(super) struct Appends<'a> {
    pool: &'a Pool,
    connection: &'a Arc<Connection>,
    running: FuturesUnordered<RunningAppend>,
    bytes: usize,
}

impl<'a> Appends<'a> {
    pub(super) fn new(pool: &'a Pool, connection: &'a Arc<Connection>) -> Self {
        Self {
            pool,
            connection,
            running: FuturesUnordered::new(),
            bytes: 0,
        }
    }

    /// Start the appends of a message. Returns false if the worker has sent too many.
    pub(super) fn start(
        &mut self,
        service: &dyn AppendService,
        appends: Vec<Append>,
        now: Instant,
    ) -> bool {
        let (connection, count) = (self.connection, appends.len());
        let load = AppendLoad {
            count: self.running.len(),
            bytes: self.bytes,
        };
        let admitted = self
            .pool
            .state()
            .admit_appends(connection, service, appends, load, now);
        let Some(admitted) = admitted else {
            return false;
        };
        if admitted.len() < count {
            connection.wake();
        }
        for admitted in admitted {
            let bytes = admitted.append.encoded_len();
            self.bytes += bytes;
            let outcome = admitted.sink.append(admitted.append);
            self.running
                .push(join(outcome, ready((bytes, admitted.token))));
        }
        true
    }

    /// Run the appends until `event` is ready.
    pub(super) async fn run_until<F: Future>(&mut self, event: F) -> F::Output {
        let mut event = pin!(event);
        poll_fn(|context| {
            let _ = self.poll_all(context);
            event.as_mut().poll(context)
        })
        .await
    }

    /// Run the appends to their end.
    pub(super) async fn finish(mut self) {
        poll_fn(|context| self.poll_all(context)).await;
    }

    /// Answer the appends that have ended. Ready when none is left.
    fn poll_all(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut outcomes = Vec::new();
        while let Poll::Ready(Some((outcome, (bytes, _)))) = self.running.poll_next_unpin(context) {
            self.bytes -= bytes;
            outcomes.push(outcome);
        }
        if !outcomes.is_empty() {
            self.pool.state().answer_appends(self.connection, outcomes);
            self.connection.wake();
        }
        match self.running.is_empty() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        }
    }
}
