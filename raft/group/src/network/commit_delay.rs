//! Delays requests that contain only a commit index, because the next entries carry the commit index too. With a single
//! active client, every second message between the nodes would otherwise be such a request.

use std::pin::Pin;
use std::time::Duration;

use crate::runtime::Sleep;
use futures_util::{Stream, StreamExt, stream};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;

use crate::runtime;
use crate::types::{LogId, TypeConfig};

type Request = AppendEntriesRequest<TypeConfig>;

/// Whether a follower needs each commit index without delay. Its responses contain this flag.
#[derive(Clone, Debug, Default)]
pub(super) struct ImmediateCommits(watch::Sender<bool>);

impl ImmediateCommits {
    pub(super) fn set(&self, is_needed: bool) {
        self.0
            .send_if_modified(|was_needed| std::mem::replace(was_needed, is_needed) != is_needed);
    }
}

struct DelayedCommits<S> {
    requests: S,
    /// Highest read index that a follower waits for.
    awaited: watch::Receiver<u64>,
    immediate_commits: watch::Receiver<bool>,
    delay_max: Duration,
    /// Last entry that was sent on this stream.
    last_entry: Option<LogId>,
    /// Last commit index that was sent on this stream.
    last_commit: u64,
    delayed: Option<Request>,
    /// The timer keeps running if the delayed request is replaced or sent early, and then serves the next one. This
    /// saves timers.
    timer: Pin<Box<Sleep>>,
    is_timer_running: bool,
}

/// Returns the requests, without those that contain only a commit index and are followed by another request in time.
pub(super) fn delay_commits(
    requests: impl Stream<Item = Request> + Unpin,
    awaited: watch::Receiver<u64>,
    immediate_commits: ImmediateCommits,
    delay_max: Duration,
) -> impl Stream<Item = Request> {
    let commits = DelayedCommits {
        requests,
        awaited,
        immediate_commits: immediate_commits.0.subscribe(),
        delay_max,
        last_entry: None,
        last_commit: 0,
        delayed: None,
        timer: Box::pin(runtime::sleep(delay_max)),
        is_timer_running: false,
    };
    stream::unfold(commits, |mut commits| async {
        let next = commits.next().await?;
        Some((next, commits))
    })
}

impl<S: Stream<Item = Request> + Unpin> DelayedCommits<S> {
    async fn next(&mut self) -> Option<Request> {
        loop {
            tokio::select! {
                biased;
                request = self.requests.next() => {
                    let request = request?;
                    if !self.may_delay(&request) {
                        return Some(self.send(request));
                    }
                    self.delayed = Some(request);
                    if !std::mem::replace(&mut self.is_timer_running, true) {
                        self.timer.as_mut().set(runtime::sleep(self.delay_max));
                    }
                }
                Ok(()) = self.awaited.changed(), if self.delayed.is_some() => {
                    if self.is_awaited() && let Some(delayed) = self.delayed.take() {
                        return Some(self.send(delayed));
                    }
                }
                // An entry can commit before this follower has responded to it.
                Ok(()) = self.immediate_commits.changed(), if self.delayed.is_some() => {
                    if *self.immediate_commits.borrow() && let Some(delayed) = self.delayed.take() {
                        return Some(self.send(delayed));
                    }
                }
                () = &mut self.timer, if self.is_timer_running => {
                    self.is_timer_running = false;
                    if let Some(delayed) = self.delayed.take() {
                        return Some(self.send(delayed));
                    }
                }
            }
        }
    }

    /// Whether a request contains only a commit index that no follower waits for. A request that does not continue the
    /// last one is never delayed: with it, the leader finds out which entries the follower has.
    fn may_delay(&self, request: &Request) -> bool {
        request.entries.is_empty()
            && self.last_entry.is_some()
            && request.prev_log_id == self.last_entry
            && !self.delay_max.is_zero()
            && !*self.immediate_commits.borrow()
            && !self.is_awaited()
    }

    /// Whether a follower waits for a commit index that was not sent to it yet.
    fn is_awaited(&self) -> bool {
        *self.awaited.borrow() > self.last_commit
    }

    fn send(&mut self, request: Request) -> Request {
        let last = request.entries.last().map(|entry| entry.log_id);
        self.last_entry = last.or(request.prev_log_id);
        let commit = request.leader_commit.as_ref().map(LogId::index);
        self.last_commit = self.last_commit.max(commit.unwrap_or(0));
        self.delayed = None;
        request
    }
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use openraft::entry::RaftEntry as _;
    use snakepit_storage::{EntryId, VoteRecord};
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::ReceiverStream;

    use super::*;
    use crate::store::convert;
    use crate::types::Entry;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn id(index: u64) -> LogId {
        convert::log_id(EntryId { term: 1, index })
    }

    /// A request with the entries after `prev` up to `last`, and a commit index.
    fn request(prev: u64, last: u64, committed: u64) -> Request {
        let vote = VoteRecord {
            term: 1,
            node_id: 1,
            committed: true,
        };
        Request {
            vote: convert::vote(vote),
            prev_log_id: Some(id(prev)),
            entries: (prev + 1..=last)
                .map(|index| Entry::new_blank(id(index)))
                .collect(),
            leader_commit: Some(id(committed)),
        }
    }

    struct TestStream {
        send: mpsc::Sender<Request>,
        awaited: watch::Sender<u64>,
        immediate_commits: ImmediateCommits,
        output: Pin<Box<dyn Stream<Item = Request>>>,
    }

    fn test_stream(delay_max: Duration) -> TestStream {
        let (send, requests) = mpsc::channel(8);
        let awaited = watch::Sender::new(0);
        let immediate_commits = ImmediateCommits::default();
        let requests = ReceiverStream::new(requests);
        let output = delay_commits(
            requests,
            awaited.subscribe(),
            immediate_commits.clone(),
            delay_max,
        );
        TestStream {
            send,
            awaited,
            immediate_commits,
            output: Box::pin(output),
        }
    }

    impl TestStream {
        async fn put(&self, request: Request) {
            self.send.send(request).await.unwrap();
        }

        /// The summary of the next request; `None` if there is none yet.
        fn next(&mut self) -> Option<(u64, usize, u64)> {
            let mut context = std::task::Context::from_waker(std::task::Waker::noop());
            match self.output.poll_next_unpin(&mut context) {
                Poll::Ready(Some(request)) => Some(summary(&request)),
                Poll::Ready(None) => panic!("the stream has ended"),
                Poll::Pending => None,
            }
        }
    }

    /// The previous index, the number of entries, and the commit index.
    fn summary(request: &Request) -> (u64, usize, u64) {
        (
            request.prev_log_id.as_ref().unwrap().index(),
            request.entries.len(),
            request.leader_commit.as_ref().unwrap().index(),
        )
    }

    #[tokio::test]
    async fn a_commit_index_is_sent_with_the_next_entries() {
        let mut test = test_stream(HOUR);
        // With the first request, the leader finds out which entries the follower has.
        test.put(request(4, 4, 4)).await;
        assert_eq!(test.next(), Some((4, 0, 4)));
        test.put(request(4, 6, 4)).await;
        assert_eq!(test.next(), Some((4, 2, 4)));
        test.put(request(6, 6, 5)).await;
        test.put(request(6, 6, 6)).await;
        assert_eq!(test.next(), None);
        test.put(request(6, 7, 6)).await;
        assert_eq!(test.next(), Some((6, 1, 6)));
        assert_eq!(test.next(), None, "the delayed request is not sent again");
    }

    #[tokio::test]
    async fn a_commit_index_is_sent_immediately_if_a_follower_waits_for_it() {
        let mut test = test_stream(HOUR);
        test.put(request(4, 5, 4)).await;
        assert!(test.next().is_some());
        test.put(request(5, 5, 5)).await;
        assert_eq!(test.next(), None);
        test.awaited.send_replace(5);
        assert_eq!(test.next(), Some((5, 0, 5)));
        test.put(request(5, 6, 5)).await;
        assert_eq!(test.next(), Some((5, 1, 5)));

        // A follower waits for index 6 before its commit reaches this stream. Earlier requests do not contain the
        // commit.
        test.awaited.send_replace(6);
        test.put(request(6, 7, 5)).await;
        assert_eq!(test.next(), Some((6, 1, 5)));
        test.put(request(7, 7, 6)).await;
        assert_eq!(test.next(), Some((7, 0, 6)));
        test.put(request(7, 7, 7)).await;
        assert_eq!(test.next(), None, "no follower waits for index 7");

        test.immediate_commits.set(true);
        assert_eq!(test.next(), Some((7, 0, 7)));
        test.put(request(7, 7, 7)).await;
        assert_eq!(test.next(), Some((7, 0, 7)));
        test.immediate_commits.set(false);
        test.put(request(7, 7, 7)).await;
        assert_eq!(test.next(), None);
    }

    #[tokio::test]
    async fn a_commit_index_without_later_entries_is_sent_after_the_delay() {
        let mut test = test_stream(Duration::from_millis(1));
        test.put(request(4, 5, 4)).await;
        assert!(test.next().is_some());
        for _ in 0..2 {
            test.put(request(5, 5, 5)).await;
            let next = test.output.next().await.unwrap();
            assert_eq!(summary(&next), (5, 0, 5));
        }
    }
}
