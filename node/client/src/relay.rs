//! Reaches one particular member: at its own address, or else through an endpoint that relays the requests.

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use tonic::transport::Channel;

use crate::attempt::join;
use crate::cluster::MEMBER_TIMEOUT;
use crate::endpoint::RelayTo;
use crate::error::Result;
use crate::{Client, ClientError, Endpoint, Member, StatusResponse, is_member};

/// A member that responds.
#[derive(Clone, Debug)]
pub struct Reached {
    /// Sends requests of the services `Cluster` and `Audit` to this member only.
    pub client: Client,
    /// The status that it has returned.
    pub status: StatusResponse,
}

impl Client {
    /// Find a way to a member. Its own address may be unreachable behind a port forward, a tunnel or a load balancer.
    ///
    /// # Errors
    ///
    /// `Unavailable` if it does not respond.
    pub async fn reach(&self, member: &Member) -> Result<Reached> {
        let mut reasons = match self.reach_directly(member).await {
            Ok(reached) => return Ok(reached),
            Err(error) => vec![error.reason().to_owned()],
        };
        let mut attempts = FuturesUnordered::new();
        for endpoint in self.endpoints() {
            attempts.push(self.reach_through(endpoint, member));
        }
        while let Some(result) = attempts.next().await {
            match result {
                Ok(reached) => return Ok(reached),
                Err(error) => reasons.push(error.reason().to_owned()),
            }
        }
        Err(ClientError::Unavailable(join(&reasons).into()))
    }

    /// [`Self::reach`] several members concurrently.
    pub async fn locate(&self, members: Vec<Member>) -> Vec<(Member, Result<Reached>)> {
        let calls = members.into_iter().map(async |member| {
            let reached = self.reach(&member).await;
            (member, reached)
        });
        join_all(calls).await
    }

    /// Whether requests go through an endpoint that is not the member's own address.
    pub fn is_relayed(&self) -> bool {
        self.relay_to.is_some()
    }

    /// For nodes: the connection to the current endpoint, on which to relay a request as it is.
    pub fn channel(&self) -> Channel {
        self.node().1.channel
    }

    async fn reach_directly(&self, member: &Member) -> Result<Reached> {
        let endpoint = member.client_address.parse()?;
        let status = self.impatient().status_at(&endpoint).await?;
        check_identity(&endpoint, &status, member)?;
        let client = self.at(&endpoint)?;
        Ok(Reached { client, status })
    }

    /// Requests name the member even if it is the node at the endpoint, because a load balancer may pick another next time.
    async fn reach_through(&self, endpoint: Endpoint, member: &Member) -> Result<Reached> {
        let mut client = self.at(&endpoint)?;
        client.relay_to = Some(RelayTo(member.node_id));
        let status = client.impatient().probe().await?;
        check_identity(&member.client_address.parse()?, &status, member)?;
        Ok(Reached { client, status })
    }

    pub(crate) fn impatient(&self) -> Self {
        self.with_timeout_at_most(MEMBER_TIMEOUT)
    }
}

fn check_identity(endpoint: &Endpoint, status: &StatusResponse, member: &Member) -> Result<()> {
    if is_member(status, member) {
        return Ok(());
    }
    let id = status.node_id;
    let text =
        format!("{endpoint} is the address of node {id}, but with a different data directory");
    Err(ClientError::Unavailable(text.into()))
}
