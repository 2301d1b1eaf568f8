//! Sends gRPC responses that are ready at the same time with one system call.
//!
//! All requests in a log entry finish together. Each one wakes its connection, and tokio runs a woken task next, so
//! every response would get a write of its own, and the client a read of its own.

use std::io::IoSlice;
use std::mem;
use std::task::{Context, Poll};

/// A write of this size gains little from sharing its system call.
const DIRECT_BYTES_MIN: usize = 4 << 10;

#[derive(Debug, Default)]
pub(super) struct WriteBatching {
    has_yielded: bool,
}

impl WriteBatching {
    /// Yields once before a small write, so that the other ready tasks can add their responses. There is no timer.
    pub(super) fn poll_ready(&mut self, parts: &[IoSlice<'_>], context: &Context<'_>) -> Poll<()> {
        // Several parts mean a large frame, which h2 doesn't copy into its buffer and adds nothing to.
        let mut parts = parts.iter().filter(|part| !part.is_empty());
        let is_small = parts.next().is_some_and(|it| it.len() < DIRECT_BYTES_MIN);
        if mem::take(&mut self.has_yielded) || !is_small || parts.next().is_some() {
            return Poll::Ready(());
        }
        self.has_yielded = true;
        // A task that wakes itself goes to the back of the run queue.
        context.waker().wake_by_ref();
        Poll::Pending
    }
}

#[cfg(test)]
mod tests {
    use std::task::Waker;

    use super::*;

    #[test]
    fn only_a_small_buffered_write_yields_and_only_once() {
        let mut batching = WriteBatching::default();
        let mut yields = |parts: &[&[u8]]| {
            let parts = Vec::from_iter(parts.iter().map(|part| IoSlice::new(part)));
            let context = Context::from_waker(Waker::noop());
            batching.poll_ready(&parts, &context).is_pending()
        };
        for _ in 0..2 {
            assert!(yields(&[b"one", b""]));
            assert!(!yields(&[b"one and two", b""]));
        }
        assert!(!yields(&[b"header", b"payload"]));
        assert!(!yields(&[&[0; DIRECT_BYTES_MIN]]));
    }
}
