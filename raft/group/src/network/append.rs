//! Sends log entries over a stream. Requests are pipelined, and the responses have the same order.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::AppendEntriesRequest;
use snakepit_proto::peer::LeaseUse;

use super::commit_delay::{self, ImmediateCommits};
use super::{AppendResults, Connection, RpcResult, bad_message, unreachable_peer};
use crate::runtime;
use crate::store::convert::wire;
use crate::types::{LogId, TypeConfig};

/// Minimum timeout for opening the stream.
const OPEN_TIMEOUT_MIN: Duration = Duration::from_millis(500);
/// Wait after the first failure to open a stream, and the maximum wait after several failures.
const RETRY_MIN: Duration = Duration::from_millis(10);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// The number of consecutive failures to open a stream. openraft waits between attempts only on an open stream, so the
/// wait before a new stream is implemented here.
#[derive(Debug, Default)]
pub(super) struct Failures(u32);

impl Failures {
    async fn wait(&self) {
        if let Some(doublings) = self.0.checked_sub(1) {
            let wait = RETRY_MIN
                .saturating_mul(1 << doublings.min(8))
                .min(RETRY_MAX);
            runtime::sleep(wait).await;
        }
    }
}

pub(super) async fn stream<'s, S>(
    connection: &'s mut Connection,
    input: S,
    option: RPCOption,
) -> RpcResult<AppendResults<'s>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let immediate_commits = ImmediateCommits::default();
    let (awaited, delay_max) = (connection.channels.awaited(), connection.commit_delay_max);
    let input = commit_delay::delay_commits(input, awaited, immediate_commits.clone(), delay_max);
    // The last commit index that was sent. The other node must never lose a committed entry that it has acknowledged.
    let committed = Arc::new(AtomicU64::new(0));
    // The requests read the log, and a runtime that stops may leave them in the queue of their channel. If they kept the
    // channel, the log would stay open.
    let (sent_commit, clock) = (committed.clone(), connection.channels.reports.clock.clone());
    let mut lacks_entries = false;
    // An entry that cannot be encoded ends the stream. openraft then reports the error and opens a new one.
    let requests = tokio_stream::StreamExt::map_while(input, move |request| {
        let commit = request.leader_commit.as_ref().map_or(0, LogId::index);
        // If this node has purged the next entries, openraft sends empty requests for ever, and does not notice that it
        // has decided to send a snapshot. A new stream begins with that decision.
        let previous = request.prev_log_id.as_ref().map_or(0, LogId::index);
        if request.entries.is_empty() && previous < commit && mem::replace(&mut lacks_entries, true)
        {
            return None;
        }
        sent_commit.fetch_max(commit, Ordering::Relaxed);
        wire::append(request, clock.now_ms(), LeaseUse::Unused)
            .inspect_err(|error| tracing::error!(%error, "a log entry cannot be sent"))
            .ok()
    });
    let timeout = option.soft_ttl().max(OPEN_TIMEOUT_MIN);
    connection.failures.wait().await;
    let mut client = connection.client(connection.purpose);
    let opened = connection
        .with_timeout(RPCTypes::AppendEntries, timeout, client.append(requests))
        .await;
    connection.failures.0 = if opened.is_ok() {
        0
    } else {
        connection.failures.0.saturating_add(1)
    };
    let responses = opened?.into_inner();
    let (reports, target) = (connection.channels.reports.clone(), connection.target);
    let acknowledged = connection.acknowledged.clone();
    let results = responses.map(move |response| match response {
        Ok(mut response) => {
            immediate_commits.set(response.eager);
            reports.record(target, response.report.take());
            let result = wire::from_appended(response).map_err(bad_message)?;
            if let Ok(Some(last)) = &result {
                let index = last.index().min(committed.load(Ordering::Relaxed));
                acknowledged.fetch_max(index, Ordering::Relaxed);
            }
            Ok(result)
        }
        Err(status) => Err(unreachable_peer(&status)),
    });
    Ok(Box::pin(results))
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use futures_util::FutureExt as _;
    use snakepit_storage::{Identity, NodeAddress, StateStore};

    use super::*;
    use crate::clock::{ClusterClock, SystemClocks};
    use crate::network::Network;
    use crate::peers::addresses::Addresses;
    use crate::peers::channels::Channels;
    use crate::peers::channels::Purpose;
    use crate::peers::local_node::LocalNode;
    use crate::peers::reports::Reports;
    use crate::read::lease::Leases;

    #[tokio::test]
    async fn a_queued_request_does_not_keep_its_channel() {
        let dir = tempfile::TempDir::new().unwrap();
        let identity = Identity::open_or_create(dir.path(), 1, Some("test")).unwrap();
        let clock = ClusterClock::new(1, Arc::new(SystemClocks), Box::new(|| 0));
        let reports = Arc::new(Reports::new(Arc::new(clock), 1));
        let state = Arc::new(StateStore::open(dir.path()).unwrap());
        let addresses = Arc::new(Addresses::new(state));
        let network = Network {
            channels: Arc::new(Channels::new(LocalNode::new(identity), reports, addresses)),
            commit_delay_max: Duration::ZERO,
            trust: Default::default(),
            leases: Arc::new(Leases::new(Duration::ZERO, runtime::Instant::now())),
        };
        let channels = Arc::downgrade(&network.channels);
        let mut connection = network.connection(2, &NodeAddress::default(), Purpose::Append);
        drop(network);

        let log = Arc::new(());
        let open_log = Arc::downgrade(&log);
        let input = futures_util::stream::poll_fn(move |_| {
            let _log = &log;
            Poll::Pending
        });
        let option = RPCOption::new(Duration::from_secs(1));
        // The task that takes requests from the queue has not run yet.
        assert!(
            stream(&mut connection, input, option)
                .now_or_never()
                .is_none()
        );
        drop(connection);
        assert!(open_log.upgrade().is_some(), "the request is in the queue");
        assert!(channels.upgrade().is_none());
    }
}
