//! The chunks of a streaming call.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_util::Stream;
use snakepit_proto::bridge::ToolChunk;
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::error::CallError;
use crate::pool::{Admitted, Pool};
use crate::state::CallKey;

/// The chunks of a call, in order. An error or the return value is the last item. Dropping the stream cancels the call.
///
/// The worker may send at most `chunk_credits` chunks ahead of the reader.
pub struct CallStream {
    pool: Arc<Pool>,
    key: CallKey,
    chunks: mpsc::Receiver<Result<ToolChunk, CallError>>,
    /// Chunks read since the last grant of credits.
    ungranted: u32,
    /// Number of chunks after which new credits are granted: half of the worker's credits. None before the first chunk.
    grant_size: Option<u32>,
    /// The number of the next chunk.
    next_number: u64,
    call_id: String,
    /// Ends the call in time, even if the reader does not read.
    _timeouts: AbortOnDropHandle<()>,
}

impl CallStream {
    pub(crate) fn new(
        pool: Arc<Pool>,
        admitted: Admitted,
        call_id: String,
        chunks: mpsc::Receiver<Result<ToolChunk, CallError>>,
    ) -> Self {
        let key = admitted.key;
        let call_pool = pool.clone();
        let timeouts = tokio::spawn(async move {
            call_pool.enforce_timeouts(&admitted).await;
        });
        Self {
            pool,
            key,
            chunks,
            ungranted: 0,
            grant_size: None,
            next_number: 0,
            call_id,
            _timeouts: AbortOnDropHandle::new(timeouts),
        }
    }

    /// Number of chunks that the reader has not taken yet, at most `chunk_credits`.
    #[cfg(test)]
    pub(crate) fn chunks_waiting(&self) -> usize {
        self.chunks.len()
    }
}

impl Stream for CallStream {
    type Item = Result<ToolChunk, CallError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let chunk = match ready!(self.chunks.poll_recv(context)) {
            Some(Ok(chunk)) if chunk.result.is_none() => chunk,
            last => return Poll::Ready(last),
        };
        self.ungranted += 1;
        let credits = || self.pool.state().chunk_credits(self.key);
        // If the call has ended, it needs no more credits.
        let grant_size = self.grant_size.or_else(|| Some(credits()?.div_ceil(2)));
        self.grant_size = grant_size;
        if grant_size.is_some_and(|size| self.ungranted >= size) {
            let (key, credits) = (self.key, std::mem::take(&mut self.ungranted));
            self.pool.update(|state| state.grant(key, credits));
        }
        let number = self.next_number;
        self.next_number += 1;
        Poll::Ready(Some(Ok(ToolChunk {
            number,
            call_id: self.call_id.clone(),
            ..chunk
        })))
    }
}

impl Drop for CallStream {
    fn drop(&mut self) {
        self.pool.abandon(self.key);
    }
}
