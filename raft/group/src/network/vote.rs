//! Votes, pre-votes and the transfer of leadership.

use openraft::network::{NetTransferLeader, NetVote, RPCOption, RPCTypes};
use openraft::raft::{
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use snakepit_proto::peer;

use super::{Connection, RpcResult, bad_message, record_report};
use crate::peers::channels::Purpose;
use crate::store::convert::wire;
use crate::types::TypeConfig;

impl NetVote<TypeConfig> for Connection {
    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        request_vote(self, &request, option, false).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        request_vote(self, &request, option, true).await
    }
}

impl NetTransferLeader<TypeConfig> for Connection {
    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let message = peer::TransferLeaderRequest {
            from: Some(wire::vote(request.from_leader())),
            to: *request.to_node_id(),
            last: request.last_log_id().map(wire::id),
        };
        let mut client = self.client(Purpose::Control);
        let call = async move { client.transfer_leader(message).await };
        let response = self
            .with_timeout(RPCTypes::TransferLeader, option.hard_ttl(), call)
            .await?
            .into_inner();
        if response.accepted {
            return Ok(Ok(()));
        }
        tracing::info!(
            reason = response.reason,
            target = self.target,
            "leadership was not taken over"
        );
        Ok(Err(TransferLeaderError::LogNotFlushed {
            expected: request.last_log_id().cloned(),
            actual: None,
        }))
    }
}

async fn request_vote(
    connection: &Connection,
    request: &VoteRequest<TypeConfig>,
    option: RPCOption,
    is_pre_vote: bool,
) -> RpcResult<VoteResponse<TypeConfig>> {
    let mut message = wire::vote_request(request);
    // After a release, this node has started the election, not the leader. So each voter must check its own promise.
    let released_term = connection.leases.released_term();
    if wire::vote(&request.vote).term <= released_term.saturating_add(1) {
        message.leadership_transfer = false;
    }
    // Votes must not wait for log entries.
    let mut client = connection.client(Purpose::Control);
    let call = async move {
        if is_pre_vote {
            client.pre_vote(message).await
        } else {
            client.vote(message).await
        }
    };
    let response = connection
        .with_timeout(RPCTypes::Vote, option.hard_ttl(), call)
        .await?
        .into_inner();
    // With these reports, a new leader knows the wall clocks of a majority.
    record_report(
        &connection.channels,
        connection.target,
        response.report.clone(),
    )?;
    wire::from_vote_response(response).map_err(bad_message)
}
