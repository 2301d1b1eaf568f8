//! Heartbeats and read barriers of the leader. They use a long-lived stream, so each costs only one message in each
//! direction.

use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use snakepit_proto::peer::{self, LeaseUse};

use super::{
    AppendResults, Connection, OPEN_TIMEOUT_MIN, RpcResult, bad_message, record_report,
    unreachable_peer,
};
use crate::peers::channels::Exchange;
use crate::runtime::{Instant, planted};
use crate::store::convert::wire;
use crate::types::TypeConfig;

/// An open stream without a pending request.
pub(super) type Idle = Exchange<peer::AppendRequest, peer::AppendResponse>;

pub(super) fn stream<'s, S>(
    connection: &'s mut Connection,
    input: S,
    option: RPCOption,
) -> AppendResults<'s>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
{
    let results = futures_util::stream::unfold(Some((connection, input)), move |state| {
        let option = option.clone();
        async move {
            let (connection, mut input) = state?;
            let request = input.next().await?;
            let result = send(connection, request, &option).await;
            let is_open = matches!(result, Ok(Ok(_)));
            Some((result, is_open.then_some((connection, input))))
        }
    });
    Box::pin(results)
}

async fn send(
    connection: &mut Connection,
    request: AppendEntriesRequest<TypeConfig>,
    option: &RPCOption,
) -> RpcResult<AppendResult<TypeConfig>> {
    connection.check_may_send()?;
    let time_ms = connection.channels.reports.clock.now_ms();
    let (term, sent) = (wire::vote(&request.vote).term, Instant::now());
    let lease = connection.leases.announcement(sent);
    let request = wire::append(request, time_ms, lease).map_err(bad_message)?;
    let idle = match connection.idle.take() {
        Some(idle) => idle,
        None => open(connection, option).await?,
    };
    // openraft waits for this without a timeout. If the other node is frozen, the pings of the connection end the wait.
    let response = idle.request(request).await;
    let (mut response, idle) = response.map_err(|status| unreachable_peer(&status))?;
    record_report(
        &connection.channels,
        connection.target,
        response.report.take(),
    )?;
    let released_term = response.released_term;
    let result = wire::from_appended(response).map_err(bad_message)?;
    if result.is_ok() && lease == LeaseUse::Wanted {
        let leases = &connection.leases;
        leases.count(connection.target, term, sent, released_term);
    }
    // After a conflict or a higher vote, the other node closes the stream.
    if result.is_ok() {
        connection.idle = Some(idle);
    }
    Ok(result)
}

async fn open(connection: &Connection, option: &RPCOption) -> RpcResult<Idle> {
    let mut client = connection.client(connection.purpose);
    let opening = Exchange::open(|requests| async move { client.append(requests).await });
    let mut timeout = option.hard_ttl().max(OPEN_TIMEOUT_MIN);
    planted!(ExpectNearbyNodes => timeout = option.hard_ttl());
    connection
        .with_timeout(RPCTypes::AppendEntries, timeout, opening)
        .await
}
