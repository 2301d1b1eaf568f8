//! This node: how it introduces itself on each call to another node, and whether its data can be trusted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};

use prost::Message as _;
use snakepit_proto::transport::Security;
use snakepit_proto::{headers, peer};
use snakepit_storage::{Identity, NodeAddress};
use tonic::metadata::MetadataValue;
use tonic::service::Interceptor;
use tonic::{Request, Status};

/// This node and its data directory, as other nodes know them.
#[derive(Clone, Debug)]
pub struct LocalNode {
    pub(crate) identity: Arc<Identity>,
    /// A random number that distinguishes processes with copies of the same data directory.
    run: u64,
    /// Where other nodes reach this one; empty if it never moves.
    address: NodeAddress,
    security: Security,
    is_visitor: bool,
    /// Whether the node asks to be added when it is empty, so that it replaces the member that had its addresses.
    pub(crate) joins_automatically: bool,
}

impl LocalNode {
    /// The node that this process runs.
    pub fn new(identity: Identity) -> Self {
        Self::with_run(identity, rand::random())
    }

    /// Like [`LocalNode::new`], but with a given number that must be unique to this process.
    pub fn with_run(identity: Identity, run: u64) -> Self {
        Self {
            identity: Arc::new(identity),
            run,
            address: NodeAddress::default(),
            security: Security::Plain,
            is_visitor: false,
            joins_automatically: false,
        }
    }

    /// The same node at these addresses. It announces them if the cluster knows others.
    #[must_use]
    pub fn with_address(self, address: NodeAddress) -> Self {
        Self { address, ..self }
    }

    pub(crate) fn address(&self) -> &NodeAddress {
        &self.address
    }

    /// The same node, with this protection of its connections to other nodes.
    #[must_use]
    pub fn with_security(self, security: Security) -> Self {
        Self { security, ..self }
    }

    /// The same node, with or without `node.join`.
    #[must_use]
    pub fn with_automatic_join(mut self, is_on: bool) -> Self {
        self.joins_automatically = is_on;
        self
    }

    /// The same node for calls that leave no trace.
    pub(crate) fn as_visitor(&self) -> Self {
        Self {
            address: NodeAddress::default(),
            is_visitor: true,
            ..self.clone()
        }
    }

    /// How connections to other nodes are protected.
    pub fn security(&self) -> &Security {
        &self.security
    }

    /// The id of the node.
    pub fn id(&self) -> u64 {
        self.identity.node_id
    }

    /// The id of its data directory, see [`Identity::incarnation`].
    pub fn incarnation(&self) -> &str {
        &self.identity.incarnation
    }

    /// An interceptor that introduces this node on each call to another node.
    pub(crate) fn introduce_to(
        &self,
        node: u64,
        address: &NodeAddress,
        acknowledged: Arc<AtomicU64>,
    ) -> Introducer {
        let identity = &self.identity;
        let introduction = peer::Introduction {
            cluster_id: identity.cluster_id.clone(),
            from: identity.node_id,
            from_incarnation: identity.incarnation.clone(),
            from_starts: if self.is_visitor { 0 } else { identity.starts },
            is_visitor: self.is_visitor,
            from_run: self.run,
            to: node,
            to_incarnation: address.incarnation.clone(),
            acknowledged: 0,
            from_client: self.address.client.clone(),
            from_peer: self.address.peer.clone(),
            from_http: self.address.http.clone(),
        };
        Introducer {
            introduction: Arc::new(introduction),
            acknowledged,
        }
    }
}

/// Adds an introduction to each call.
#[derive(Clone, Debug)]
pub struct Introducer {
    introduction: Arc<peer::Introduction>,
    /// Last committed entry that the other node has acknowledged to this one.
    acknowledged: Arc<AtomicU64>,
}

impl Interceptor for Introducer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        let introduction = peer::Introduction {
            acknowledged: self.acknowledged.load(Ordering::Relaxed),
            ..(*self.introduction).clone()
        };
        let value = MetadataValue::from_bytes(&introduction.encode_to_vec());
        request
            .metadata_mut()
            .insert_bin(headers::INTRODUCTION, value);
        Ok(request)
    }
}

/// How far a node's data can be trusted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Trust {
    /// No error is known.
    #[default]
    Right = 0,
    /// The data differs from that of another node, and it is unknown which of them is wrong. No node may copy it.
    InDoubt = 1,
    /// The data is wrong. No node may copy it, and this node must not lead.
    Wrong = 2,
}

/// The current trust, shared by all parts of the group. `Wrong` is final: the state is then replaced in a new process.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedTrust(Arc<AtomicU8>);

impl SharedTrust {
    pub(crate) fn set(&self, trust: Trust) {
        let wrong = Trust::Wrong as u8;
        let _ = self
            .0
            .try_update(Ordering::AcqRel, Ordering::Acquire, |current| {
                (current != wrong).then_some(trust as u8)
            });
    }

    /// Whether another node may copy the state or a snapshot of it.
    pub(crate) fn may_be_copied(&self) -> bool {
        self.0.load(Ordering::Acquire) == Trust::Right as u8
    }

    pub(crate) fn is_wrong(&self) -> bool {
        self.0.load(Ordering::Acquire) == Trust::Wrong as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wrong_data_stays_wrong() {
        let trust = SharedTrust::default();
        assert!(trust.may_be_copied());
        trust.set(Trust::InDoubt);
        assert!(!trust.may_be_copied() && !trust.is_wrong());
        trust.set(Trust::Right);
        assert!(trust.may_be_copied());
        trust.set(Trust::Wrong);
        trust.set(Trust::Right);
        assert!(trust.is_wrong() && !trust.may_be_copied());
    }
}
