//! Finds links that deliver heartbeats but drop large messages, as a wrong MTU does.
//!
//! A timeout can't tell such a link from a slow one, or from a busy machine. So a probe races one large message against a
//! series of small ones, which those conditions delay just as much.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_proto::peer::raft_client::RaftClient;
use snakepit_proto::peer::{AcknowledgedRequest, CheckLeaderRequest, Report};
use tonic::Request;

use crate::peers::channels::{Channels, PeerChannel, Purpose};
use crate::peers::leadership::Leadership;
use crate::runtime;
use crate::status::is_quorum;

/// Fills a packet even with jumbo frames, and fits into TCP's initial congestion window.
const LARGE_BYTES: usize = 10_000;
/// A link is lossy once this many small messages have overtaken the large one.
const SMALL_MESSAGES: usize = 8;
const PAUSE: Duration = Duration::from_millis(250);
const SMALL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long another voter may take to probe its own links.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(5);
/// A node id in the metadata of `CheckLeader`. With it, `may_lead` also requires working links to a quorum without that
/// node.
const WITHOUT_NODE: &str = "snakepit-without-node";

/// The result of probing the link to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Link {
    /// The node can receive and store entries.
    Usable,
    /// Large messages arrive, but the node's disk is stalled.
    DiskStalled,
    /// Only small messages arrive.
    Lossy,
    /// Not even small messages arrive, so nothing is known about large ones.
    Silent,
}

#[derive(Clone)]
pub(crate) struct LinkProbe {
    pub(crate) channels: Arc<Channels>,
    pub(crate) leadership: Leadership,
}

impl LinkProbe {
    /// Probe the links to the other voters, except `without`.
    pub(crate) async fn probe_voters(&self, without: Option<u64>) -> BTreeMap<u64, Link> {
        let mut nodes = self.other_voters();
        nodes.retain(|node| Some(*node) != without);
        let links = join_all(nodes.iter().map(|node| self.probe(*node))).await;
        nodes.into_iter().zip(links).collect()
    }

    /// Whether this node could commit entries over these links.
    pub(crate) fn reaches_quorum(&self, links: &BTreeMap<u64, Link>) -> bool {
        is_quorum(&self.leadership.voter_sets(), |node| {
            node == self.leadership.local || links.get(&node) == Some(&Link::Usable)
        })
    }

    /// Whether the voters that could lead without this node form a quorum. One of them can then win an election, whichever
    /// has the longest log.
    pub(crate) async fn can_others_lead(&self) -> bool {
        let inquiries = self.other_voters().into_iter().map(|node| async move {
            // Term 0 has no leader, so the voter doesn't wait for one to fail.
            let mut request = Request::new(CheckLeaderRequest { term: 0 });
            let local = self.leadership.local;
            request.metadata_mut().insert(WITHOUT_NODE, local.into());
            let mut client = self.client(node, Purpose::Control)?;
            let response = runtime::timeout(INQUIRY_TIMEOUT, client.check_leader(request)).await;
            response.ok()?.ok()?.get_ref().may_lead.then_some(node)
        });
        let able: BTreeSet<u64> = join_all(inquiries).await.into_iter().flatten().collect();
        is_quorum(&self.leadership.voter_sets(), |node| able.contains(&node))
    }

    /// The receiving side of [`Self::can_others_lead`]. True for requests that don't ask about links.
    pub(crate) async fn allows_leading(&self, request: &Request<CheckLeaderRequest>) -> bool {
        let without = request.metadata().get(WITHOUT_NODE);
        let without = without.and_then(|node| node.to_str().ok()?.parse::<u64>().ok());
        without.is_none() || self.reaches_quorum(&self.probe_voters(without).await)
    }

    /// A leader that is being probed checks its own links. If forwarded writes don't reach it, it has no pending entry that
    /// would make it suspicious.
    pub(crate) fn notice(&self, request: &AcknowledgedRequest) {
        let is_leader = self.leadership.leader() == Some(self.leadership.local);
        if is_leader && request.incarnation.is_empty() {
            self.channels.links.suspect();
        }
    }

    async fn probe(&self, node: u64) -> Link {
        // New connections can fail while open ones work, for example without DNS. That says nothing about message sizes.
        let connect = async {
            while self.send(node, Purpose::Probe, 0).await.is_none() {
                runtime::sleep(PAUSE).await;
            }
        };
        if runtime::timeout(SMALL_TIMEOUT, connect).await.is_err() {
            return Link::Silent;
        }
        let large = async {
            loop {
                match self.send(node, Purpose::Probe, LARGE_BYTES).await {
                    Some(report) if report.is_disk_stalled => return Link::DiskStalled,
                    Some(_) => return Link::Usable,
                    None => runtime::sleep(PAUSE).await,
                }
            }
        };
        let small = async {
            for _ in 0..SMALL_MESSAGES {
                runtime::sleep(PAUSE).await;
                let sent = runtime::timeout(SMALL_TIMEOUT, self.send(node, Purpose::Control, 0));
                if !matches!(sent.await, Ok(Some(_))) {
                    return Link::Silent;
                }
            }
            Link::Lossy
        };
        tokio::select! {
            biased;
            link = large => link,
            link = small => link,
        }
    }

    /// Send a message that has no effect, and needs neither Raft nor the disk: a query for an unknown data directory.
    async fn send(&self, node: u64, purpose: Purpose, bytes: usize) -> Option<Report> {
        let incarnation = "-".repeat(bytes);
        let mut client = self.client(node, purpose)?;
        let response = client.acknowledged(AcknowledgedRequest { incarnation });
        Some(response.await.ok()?.into_inner().report.unwrap_or_default())
    }

    fn client(&self, node: u64, purpose: Purpose) -> Option<RaftClient<PeerChannel>> {
        let address = self.leadership.address_of(node)?;
        Some(RaftClient::new(self.channels.get(node, &address, purpose)))
    }

    fn other_voters(&self) -> Vec<u64> {
        let mut voters = self.leadership.voters();
        voters.retain(|node| *node != self.leadership.local);
        voters
    }
}
