//! Sends log entries over a stream. Requests are pipelined, and the responses have the same order.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::AppendEntriesRequest;
use snakepit_proto::peer::LeaseUse;

use super::commit_delay::{self, ImmediateCommits};
use super::{
    AppendResults, Connection, OPEN_TIMEOUT_MIN, RpcResult, bad_message, record_report,
    unreachable_peer,
};
use crate::store::convert::wire;
use crate::types::{LogId, TypeConfig};

pub(super) async fn stream<'s, S>(
    connection: &'s Connection,
    input: S,
    option: RPCOption,
) -> RpcResult<AppendResults<'s>>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    connection.check_may_send()?;
    let immediate_commits = ImmediateCommits::default();
    let (awaited, delay_max) = (connection.channels.awaited(), connection.commit_delay_max);
    let input = commit_delay::delay_commits(input, awaited, immediate_commits.clone(), delay_max);
    // The last commit index that was sent. The other node must never lose a committed entry that it has acknowledged.
    let committed = Arc::new(AtomicU64::new(0));
    // The requests read the log, and a runtime that stops may leave them in the queue of their channel. If they kept the
    // channel, the log would stay open.
    let (sent_commit, clock) = (committed.clone(), connection.channels.reports.clock.clone());
    // An entry that cannot be encoded ends the stream. openraft then reports the error and opens a new one.
    let requests = tokio_stream::StreamExt::map_while(input, move |request| {
        let commit = request.leader_commit.as_ref().map_or(0, LogId::index);
        sent_commit.fetch_max(commit, Ordering::Relaxed);
        wire::append(request, clock.now_ms(), LeaseUse::Unused)
            .inspect_err(|error| tracing::error!(%error, "a log entry cannot be sent"))
            .ok()
    });
    let timeout = option.soft_ttl().max(OPEN_TIMEOUT_MIN);
    let mut client = connection.client(connection.purpose);
    let opened = connection.with_timeout(RPCTypes::AppendEntries, timeout, client.append(requests));
    let responses = opened.await?.into_inner();
    let (channels, target) = (connection.channels.clone(), connection.target);
    let acknowledged = connection.acknowledged.clone();
    let results = responses.map(move |response| match response {
        Ok(mut response) => {
            immediate_commits.set(response.eager);
            record_report(&channels, target, response.report.take())?;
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
    use std::time::Duration;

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
    use crate::runtime;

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
        let connection = network.connection(2, &NodeAddress::default(), Purpose::Append);
        drop(network);

        let log = Arc::new(());
        let open_log = Arc::downgrade(&log);
        let input = futures_util::stream::poll_fn(move |_| {
            let _log = &log;
            Poll::Pending
        });
        let option = RPCOption::new(Duration::from_secs(1));
        // The task that takes requests from the queue has not run yet.
        assert!(stream(&connection, input, option).now_or_never().is_none());
        drop(connection);
        assert!(open_log.upgrade().is_some(), "the request is in the queue");
        assert!(channels.upgrade().is_none());
    }
}
