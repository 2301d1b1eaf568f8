//! Content of a Raft log entry. It has the same bytes on disk and between nodes: an encoded `()`, [`Proposal`] or
//! [`MembershipRecord`].

use snakepit_machine::{Limits, Proposal};

use super::frame::{self, Framed};
use super::stored_proposal::{FirstProposal, ListProposal, StoredProposal};
use crate::error::CodecError;
use crate::records::{EntryPayload, MembershipRecord};

/// Name of a payload in errors.
const NAME: &str = <()>::NAME;
/// Version of the state machine from which limits are stored as a list. The Raft logs of old data directories have
/// entries of lower versions, and a follower that catches up must get them in the same format.
const LISTS_SINCE: u32 = 3;

/// The kind of content in a payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PayloadKind {
    /// No content.
    Blank,
    /// Commands.
    Proposal,
    /// A membership.
    Membership,
}

/// Encode a proposal. Fails if it has more than 64 MiB.
pub fn encode(proposal: &Proposal) -> Result<Vec<u8>, CodecError> {
    let limits = proposal.limits.to_list();
    let mut bytes = Vec::new();
    if proposal.version < LISTS_SINCE {
        let limits: [u64; Limits::FIRST_NUMBER] = std::array::from_fn(|index| limits[index]);
        frame::encode_as::<FirstProposal>(&StoredProposal::new(proposal, limits), &mut bytes)?;
    } else {
        frame::encode_as::<ListProposal>(&StoredProposal::new(proposal, &limits[..]), &mut bytes)?;
    }
    Ok(bytes)
}

/// Check version, kind, size and checksum without decoding the body.
pub fn check(bytes: &[u8]) -> Result<PayloadKind, CodecError> {
    match frame::check(NAME, bytes)?.0 {
        <()>::KIND => Ok(PayloadKind::Blank),
        FirstProposal::KIND | ListProposal::KIND => Ok(PayloadKind::Proposal),
        MembershipRecord::KIND => Ok(PayloadKind::Membership),
        other => Err(frame::wrong_kind(NAME, other, ListProposal::KIND)),
    }
}

/// Check and decode a payload.
pub fn decode(bytes: &[u8]) -> Result<EntryPayload, CodecError> {
    match frame::kind(NAME, bytes)? {
        FirstProposal::KIND => {
            with_commands(frame::decode::<FirstProposal>(bytes)?.into_proposal())
        }
        ListProposal::KIND => with_commands(frame::decode::<ListProposal>(bytes)?.into_proposal()),
        MembershipRecord::KIND => Ok(EntryPayload::Membership(frame::decode(bytes)?)),
        _ => {
            check(bytes)?;
            frame::decode::<()>(bytes)?;
            Ok(EntryPayload::Blank)
        }
    }
}

fn with_commands(proposal: Option<Proposal>) -> Result<EntryPayload, CodecError> {
    let proposal = proposal.ok_or_else(|| CodecError::damaged(NAME, "limits are missing"))?;
    Ok(EntryPayload::Proposal(proposal))
}
