//! Conversions between the types of openraft, of the stores and of the peer protocol.

use std::collections::BTreeSet;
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

/// Fails if the record is not a valid membership. An empty set of voters is invalid, because it could never
/// have a quorum.
pub(crate) fn membership(record: MembershipRecord) -> io::Result<Membership<u64, NodeAddress>> {
    if record.configs.is_empty() {
        return Ok(Membership::default());
    }
    let invalid = |reason: String| io::Error::new(io::ErrorKind::InvalidData, reason);
    if record.configs.iter().any(BTreeSet::is_empty) {
        return Err(invalid("the membership has an empty set of voters".into()));
    }
    Membership::new(record.configs, record.nodes).map_err(|error| invalid(error.to_string()))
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
        AppendEntriesRequest, AppendError, AppendResult, ConflictHint, VoteRequest, VoteResponse,
    };
    use snakepit_proto::peer::append_response::Result as Response;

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
        Ok(super::vote(to_vote_record(vote)))
    }

    pub(crate) fn to_vote_record(vote: peer::RaftVote) -> VoteRecord {
        VoteRecord {
            term: vote.term,
            node_id: vote.node_id,
            committed: vote.committed,
        }
    }

    /// All entries that a leader's message names.
    pub(crate) fn named_entries(request: &peer::AppendRequest) -> impl Iterator<Item = EntryId> {
        let entries = request.entries.iter().filter_map(|entry| entry.id);
        let ids = request.prev.into_iter().chain(entries);
        ids.chain(request.leader_commit)
            .map(|id| entry_id(&from_id(id)))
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
        result: &AppendResult<TypeConfig>,
        eager: bool,
        report: peer::Report,
        released_term: u64,
    ) -> peer::AppendResponse {
        let conflict_hint = match result {
            Err(AppendError::Conflict {
                hint: Some(hint), ..
            }) => Some(peer::ConflictHint {
                log_ids: hint.log_ids.iter().map(id).collect(),
            }),
            _ => None,
        };
        let result = match result {
            Ok(last) => Response::Matched(peer::Matched {
                last: last.as_ref().map(id),
            }),
            Err(AppendError::Conflict { log_id, .. }) => Response::Conflict(id(log_id)),
            Err(AppendError::HigherVote(higher)) => Response::HigherVote(vote(higher)),
        };
        peer::AppendResponse {
            result: Some(result),
            eager,
            report: Some(report),
            released_term,
            conflict_hint,
        }
    }

    pub(crate) fn from_appended(
        response: peer::AppendResponse,
    ) -> Result<AppendResult<TypeConfig>, BadMessage> {
        let result = match response.result.ok_or(BadMessage::Missing("result"))? {
            Response::Matched(matched) => Ok(matched.last.map(from_id)),
            Response::Conflict(log_id) => Err(AppendError::Conflict {
                log_id: from_id(log_id),
                hint: response
                    .conflict_hint
                    .map(|hint| ConflictHint::new(hint.log_ids.into_iter().map(from_id).collect())),
            }),
            Response::HigherVote(higher) => Err(AppendError::HigherVote(from_vote(Some(higher))?)),
        };
        Ok(result)
    }

    pub(crate) fn vote_request(request: &VoteRequest<TypeConfig>) -> peer::VoteRequest {
        peer::VoteRequest {
            vote: Some(vote(&request.vote)),
            last: request.last_log_id.as_ref().map(id),
            leadership_transfer: request.leadership_transfer_from.is_some(),
        }
    }

    /// openraft honours a transfer only if it names the leader that this node follows. The protocol has just a flag, as
    /// in 0.4.0. That is enough: the transfer comes from the term before the election, and a term has one leader.
    pub(crate) fn from_vote_request(
        request: peer::VoteRequest,
        leader: Option<u64>,
    ) -> Result<VoteRequest<TypeConfig>, BadMessage> {
        let vote = from_vote(request.vote)?;
        let term = vote.leader_id().term().saturating_sub(1);
        let from = leader.filter(|_| request.leadership_transfer);
        Ok(VoteRequest {
            vote,
            last_log_id: request.last.map(from_id),
            leadership_transfer_from: from.map(|leader| Vote::new_committed(term, leader)),
        })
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_keeps_its_hint() {
        use openraft::raft::{AppendError, ConflictHint};

        let id = |term, index| log_id(EntryId { term, index });
        // An empty hint means an empty log, which differs from no hint.
        for log_ids in [None, Some(vec![]), Some(vec![id(1, 4), id(2, 7)])] {
            let conflict = Err(AppendError::Conflict {
                log_id: id(3, 9),
                hint: log_ids.map(ConflictHint::new),
            });
            let sent = wire::appended(&conflict, false, peer::Report::default(), 0);
            assert_eq!(wire::from_appended(sent).unwrap(), conflict);
        }
    }

    #[test]
    fn an_empty_set_of_voters_is_invalid() {
        let check = |configs: &[&[u64]]| {
            let configs = configs.iter().map(|set| set.iter().copied().collect());
            let record = MembershipRecord {
                configs: configs.collect(),
                nodes: [(1, NodeAddress::default())].into(),
            };
            membership(record).map(drop).map_err(|error| error.kind())
        };
        assert_eq!(check(&[&[1]]), Ok(()));
        assert_eq!(check(&[]), Ok(()), "the node has not joined a cluster");
        assert_eq!(check(&[&[]]), Err(io::ErrorKind::InvalidData));
        assert_eq!(check(&[&[1], &[]]), Err(io::ErrorKind::InvalidData));
        assert_eq!(check(&[&[2]]), Err(io::ErrorKind::InvalidData));
    }
}
