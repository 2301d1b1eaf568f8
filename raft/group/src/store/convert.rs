//! Conversions between the types of openraft, of the stores and of the peer protocol.

use std::io;

use openraft::Membership;
use openraft::entry::RaftEntry;
use openraft::vote::{RaftLeaderId, RaftVote};
use snakepit_proto::peer;
use snakepit_storage::codec::payload::{self, PayloadKind};
use snakepit_storage::{
    AppliedState, EntryId, LogEntry, MembershipRecord, NodeAddress, VoteRecord, codec,
};

use crate::types::{
    EncodedProposal, Entry, LogId, Payload, SnapshotMeta, StoredMembership, TypeConfig, Vote,
};

type CommittedLeaderId = openraft::alias::CommittedLeaderIdOf<TypeConfig>;

pub(crate) fn log_id(id: EntryId) -> LogId {
    LogId::new(CommittedLeaderId::new(id.term), id.index)
}

pub(crate) fn entry_id(id: &LogId) -> EntryId {
    EntryId {
        term: **id.committed_leader_id(),
        index: id.index(),
    }
}

pub(crate) fn vote(record: VoteRecord) -> Vote {
    Vote::from_leader_id(
        RaftLeaderId::new(record.term, record.node_id),
        record.committed,
    )
}

pub(crate) fn vote_record(vote: &Vote) -> VoteRecord {
    VoteRecord {
        term: vote.leader_id().term(),
        node_id: *vote.leader_id().node_id(),
        committed: vote.is_committed(),
    }
}

pub(crate) fn membership_record(membership: &Membership<u64, NodeAddress>) -> MembershipRecord {
    let nodes = membership.nodes().map(|(id, node)| (*id, node.clone()));
    MembershipRecord {
        configs: membership.get_joint_config().clone(),
        nodes: nodes.collect(),
    }
}

/// Fails if the record is not a valid membership. An empty set of voters is invalid, because any nodes would be a
/// quorum of it.
pub(crate) fn membership(record: MembershipRecord) -> io::Result<Membership<u64, NodeAddress>> {
    if record.configs.is_empty() {
        return Ok(Membership::default());
    }
    Membership::new(record.configs, record.nodes)
        .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error.to_string()))
}

pub(crate) fn stored_membership(state: &AppliedState) -> io::Result<StoredMembership> {
    Ok(StoredMembership::new(
        state.membership_id.map(log_id),
        membership(state.membership.clone())?,
    ))
}

pub(crate) fn snapshot_meta(state: &AppliedState) -> io::Result<SnapshotMeta> {
    Ok(SnapshotMeta {
        last_log_id: state.last.map(log_id),
        last_membership: stored_membership(state)?,
    })
}

pub(crate) fn to_log(entry: &Entry) -> io::Result<LogEntry> {
    let bytes = match &entry.payload {
        Payload::Blank => codec::encode(&())?.into(),
        Payload::Normal(proposal) => proposal.0.clone(),
        Payload::Membership(membership) => codec::encode(&membership_record(membership))?.into(),
    };
    Ok(LogEntry {
        id: entry_id(&entry.log_id),
        payload: bytes,
    })
}

/// Convert a stored or received entry, and check its checksum.
pub(crate) fn from_log(entry: LogEntry) -> io::Result<Entry> {
    let content = match payload::check(&entry.payload)? {
        PayloadKind::Blank => Payload::Blank,
        PayloadKind::Proposal => Payload::Normal(EncodedProposal(entry.payload)),
        PayloadKind::Membership => Payload::Membership(membership(codec::decode(&entry.payload)?)?),
    };
    Ok(Entry::new(log_id(entry.id), content))
}

pub(crate) mod wire {
    //! Conversions to and from the peer protocol.

    use openraft::raft::{
        AppendEntriesRequest, StreamAppendError, StreamAppendResult, VoteRequest, VoteResponse,
    };

    use super::*;

    /// A message from another node is incomplete or damaged.
    #[derive(Debug, thiserror::Error)]
    pub(crate) enum BadMessage {
        #[error("the message has no {0}")]
        Missing(&'static str),
        #[error("the message contains entry {index}, entry {next} is expected")]
        Gap { next: u64, index: u64 },
        #[error(transparent)]
        Entry(#[from] io::Error),
    }

    pub(crate) fn id(id: &LogId) -> peer::LogId {
        let id = entry_id(id);
        peer::LogId {
            term: id.term,
            index: id.index,
        }
    }

    pub(crate) fn from_id(id: peer::LogId) -> LogId {
        log_id(EntryId {
            term: id.term,
            index: id.index,
        })
    }

    pub(crate) fn vote(vote: &Vote) -> peer::RaftVote {
        let record = vote_record(vote);
        peer::RaftVote {
            term: record.term,
            node_id: record.node_id,
            committed: record.committed,
        }
    }

    pub(crate) fn from_vote(vote: Option<peer::RaftVote>) -> Result<Vote, BadMessage> {
        let vote = vote.ok_or(BadMessage::Missing("vote"))?;
        Ok(super::vote(VoteRecord {
            term: vote.term,
            node_id: vote.node_id,
            committed: vote.committed,
        }))
    }

    pub(crate) fn append(
        request: AppendEntriesRequest<TypeConfig>,
        time_ms: u64,
        lease: peer::LeaseUse,
    ) -> io::Result<peer::AppendRequest> {
        let entries = request.entries.iter().map(|entry| {
            Ok(peer::Entry {
                id: Some(id(&entry.log_id)),
                payload: to_log(entry)?.payload,
            })
        });
        Ok(peer::AppendRequest {
            vote: Some(vote(&request.vote)),
            prev: request.prev_log_id.as_ref().map(id),
            entries: entries.collect::<io::Result<_>>()?,
            leader_commit: request.leader_commit.as_ref().map(id),
            time_ms,
            lease: lease.into(),
        })
    }

    pub(crate) fn from_append(
        request: peer::AppendRequest,
    ) -> Result<AppendEntriesRequest<TypeConfig>, BadMessage> {
        let entries = request.entries.into_iter().map(|entry| {
            let id = entry.id.ok_or(BadMessage::Missing("entry id"))?;
            Ok(from_log(LogEntry {
                id: entry_id(&from_id(id)),
                payload: entry.payload,
            })?)
        });
        let entries = entries.collect::<Result<Vec<Entry>, BadMessage>>()?;
        check_consecutive(request.prev, &entries)?;
        Ok(AppendEntriesRequest {
            vote: from_vote(request.vote)?,
            prev_log_id: request.prev.map(from_id),
            entries,
            leader_commit: request.leader_commit.map(from_id),
        })
    }

    /// Refuse entries that do not directly follow `prev` and each other.
    fn check_consecutive(prev: Option<peer::LogId>, entries: &[Entry]) -> Result<(), BadMessage> {
        let mut next = prev.map_or(0, |prev| prev.index.saturating_add(1));
        for entry in entries {
            let index = entry.log_id.index();
            if index != next {
                return Err(BadMessage::Gap { next, index });
            }
            next = next.saturating_add(1);
        }
        Ok(())
    }

    pub(crate) fn appended(
        result: &StreamAppendResult<TypeConfig>,
        eager: bool,
        report: peer::Report,
        released_term: u64,
    ) -> peer::AppendResponse {
        use peer::append_response::Result as AppendResult;
        let result = match result {
            Ok(last) => AppendResult::Matched(peer::Matched {
                last: last.as_ref().map(id),
            }),
            Err(StreamAppendError::Conflict(log_id)) => AppendResult::Conflict(id(log_id)),
            Err(StreamAppendError::HigherVote(higher)) => AppendResult::HigherVote(vote(higher)),
        };
        peer::AppendResponse {
            result: Some(result),
            eager,
            report: Some(report),
            released_term,
        }
    }

    pub(crate) fn from_appended(
        response: peer::AppendResponse,
    ) -> Result<StreamAppendResult<TypeConfig>, BadMessage> {
        use peer::append_response::Result as AppendResult;
        Ok(
            match response.result.ok_or(BadMessage::Missing("result"))? {
                AppendResult::Matched(matched) => Ok(matched.last.map(from_id)),
                AppendResult::Conflict(log_id) => Err(StreamAppendError::Conflict(from_id(log_id))),
                AppendResult::HigherVote(higher) => {
                    Err(StreamAppendError::HigherVote(from_vote(Some(higher))?))
                }
            },
        )
    }

    pub(crate) fn vote_request(request: &VoteRequest<TypeConfig>) -> peer::VoteRequest {
        peer::VoteRequest {
            vote: Some(vote(&request.vote)),
            last: request.last_log_id.as_ref().map(id),
            leadership_transfer: request.leadership_transfer,
        }
    }

    pub(crate) fn from_vote_request(
        request: peer::VoteRequest,
    ) -> Result<VoteRequest<TypeConfig>, BadMessage> {
        let mut vote_request =
            VoteRequest::new(from_vote(request.vote)?, request.last.map(from_id));
        vote_request.leadership_transfer = request.leadership_transfer;
        Ok(vote_request)
    }

    pub(crate) fn vote_response(
        response: &VoteResponse<TypeConfig>,
        report: peer::Report,
    ) -> peer::VoteResponse {
        peer::VoteResponse {
            vote: Some(vote(&response.vote)),
            granted: response.vote_granted,
            last: response.last_log_id.as_ref().map(id),
            report: Some(report),
        }
    }

    pub(crate) fn from_vote_response(
        response: peer::VoteResponse,
    ) -> Result<VoteResponse<TypeConfig>, BadMessage> {
        Ok(VoteResponse::new(
            from_vote(response.vote)?,
            response.last.map(from_id),
            response.granted,
        ))
    }
}
