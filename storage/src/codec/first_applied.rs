//! Reads the applied state that the first release has stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;

use super::frame;
use crate::error::CodecError;
use crate::records::{AppliedState, EntryId, MembershipRecord, NodeAddress};

/// The applied state in the first release. Its nodes had an address for clients, for other nodes and for HTTP.
#[derive(Deserialize)]
struct FirstAppliedState {
    last: Option<EntryId>,
    membership_id: Option<EntryId>,
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, [String; 3]>,
}

/// Decode an applied state of the first release.
pub(crate) fn decode(bytes: &[u8]) -> Result<AppliedState, CodecError> {
    let first: FirstAppliedState = frame::decode_as::<AppliedState, _>(bytes)?;
    let node = |[client, peer, http]: [String; 3]| NodeAddress {
        incarnation: String::new(),
        client,
        peer,
        http,
    };
    let nodes = first.nodes.into_iter();
    Ok(AppliedState {
        last: first.last,
        membership_id: first.membership_id,
        membership: MembershipRecord {
            configs: first.configs,
            nodes: nodes.map(|(id, addresses)| (id, node(addresses))).collect(),
        },
        machine_version: 0,
    })
}
