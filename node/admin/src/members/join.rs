//! Starts a node on this machine that joins the cluster of an invitation.

use std::fs;
use std::time::Duration;

use snakepit_backup::load_settings;
use snakepit_client::{Client, Endpoint, JoinResponse, Member};
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_local::{Layout, NodeRecord, PoolSpec, Record, check_ports, settings, spawn, stop};
use snakepit_proto::transport::NodeKeys;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::restore::StoppedNodes;
use snakepit_storage::{DataDir, Identity};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::Members;
use crate::change;

/// Maximum time to open a connection to the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two checks whether the node answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A node that wants to join.
#[derive(Debug)]
pub struct NewNode {
    /// The nodes in its invitation.
    pub endpoints: Vec<Endpoint>,
    /// What they have answered to the invitation.
    pub response: JoinResponse,
    /// The host at which they reach this machine; `None` for the one that it uses to reach them.
    pub address: Option<String>,
    /// Its port for clients.
    pub base_port: u16,
}

/// A node that the cluster expects.
pub struct Joining {
    /// The record of its directory.
    pub record: Record,
    /// A client of the other nodes.
    client: Client,
    /// Whether the node joins for the first time.
    pub is_new: bool,
    deadline: Instant,
}

impl Members<'_> {
    /// Add a node to the cluster, unless the directory has one with data. `pool` is awaited only for a new node.
    pub async fn prepare_join(
        &self,
        layout: &Layout,
        node: NewNode,
        pool: impl Future<Output = Result<Option<PoolSpec>>>,
    ) -> Result<Joining> {
        let existing = Record::find(layout)?;
        if let Some(record) = &existing {
            update_key(layout, record, &node.response, self.notes)?;
        }
        let deadline = Instant::now() + self.wait;
        let client_of = |record: &Record| self.connect.client_at(record, node.endpoints.clone());
        let mut existing = existing.filter(|record| !record.nodes.is_empty());
        if let Some(record) = &existing
            && !self.has_data(layout, record).await
        {
            // An earlier attempt has failed, perhaps because of options that are corrected now.
            withdraw(layout, &client_of(record)?, &record.nodes[0]).await?;
            existing = None;
        }
        let is_new = existing.is_none();
        let record = match existing {
            Some(record) => record,
            None => {
                let record = prepare(layout, &node, pool).await?;
                enrol(layout, &client_of(&record)?, record).await?
            }
        };
        let client = client_of(&record)?;
        Ok(Joining {
            record,
            client,
            is_new,
            deadline,
        })
    }

    /// Start the node, and wait until it has joined, or until `stop` ends. Returns the members.
    pub async fn join(
        &self,
        layout: &Layout,
        joining: &Joining,
        stop: impl Future<Output = ()>,
    ) -> Result<Vec<Member>> {
        let (node, client) = (&joining.record.nodes[0], &joining.client);
        let joined = tokio::select! {
            joined = start_and_wait(layout, client, node, joining.deadline, self.notes) => joined,
            () = stop => Err(failed!("stopped before the node had joined")),
        };
        let members = match joined {
            Ok(members) => members,
            Err(error) => return Err(self.give_up(layout, client, error).await),
        };
        if joining.is_new {
            change::check_votes(&members, &[node.id])?;
        }
        change::warn_if_lost(client, self.notes).await;
        Ok(members)
    }

    /// Whether the cluster has ever reached the node on this machine. In doubt, it has.
    async fn has_data(&self, layout: &Layout, record: &Record) -> bool {
        let node = &record.nodes[0];
        if node.running().is_some() {
            let status = async { Ok::<_, Error>(self.connect.client_of(record)?.status().await?) };
            return !status.await.is_ok_and(|status| status.members.is_empty());
        }
        let data = layout.data(node.id);
        match StoppedNodes::open(std::slice::from_ref(&data)) {
            Ok(nodes) => !nodes.are_empty(),
            Err(_) => DataDir::new(data).state().exists(),
        }
    }

    /// Say what a failed join has left.
    async fn give_up(&self, layout: &Layout, client: &Client, mut error: Error) -> Error {
        let Ok(record) = Record::load(layout) else {
            return error;
        };
        let hint = match self.has_data(layout, &record).await {
        true => "the join continues as long as the node is running; run the command again to wait for it".to_owned(),
        false => match withdraw(layout, client, &record.nodes[0]).await {
            Ok(()) => format!(
                "the node was removed again; check that the other nodes can reach this machine at {}, then run the command again",
                record.address.unwrap_or_default()
            ),
            Err(_) => format!("run the command again, or run `snakepit cluster remove {}`", record.nodes[0].id),
        },
    };
        error.hint = Some(hint);
        error
    }
}

/// Take back the join of a node that has no data, so that the command can be repeated with other options.
async fn withdraw(layout: &Layout, client: &Client, node: &NodeRecord) -> Result {
    let identity = Identity::read(&layout.data(node.id)).ok().flatten();
    let is_own = |member: &&Member| {
        identity
            .as_ref()
            .is_some_and(|own| own.incarnation == member.incarnation)
    };
    let members = client.leader_status().await?.members;
    if let Some(member) = members.iter().find(is_own) {
        client
            .change_nodes(Vec::new(), vec![member.node_id])
            .await?;
    }
    if node.running().is_some() {
        stop::kill(layout, node.id).await?;
    }
    Record::remove_nodes(layout, &[node.id])?;
    let _ = fs::remove_dir_all(layout.data(node.id));
    Ok(())
}

/// Add the node to the cluster before it starts, because its directory has the id in its name that the cluster chooses.
async fn enrol(layout: &Layout, client: &Client, mut record: Record) -> Result<Record> {
    let offered = record.nodes[0].id;
    let settings = load_settings(Some(&layout.settings(offered)))?;
    let mut identity = Identity::new(offered, &record.cluster_id).map_err(Error::failed)?;
    let address = settings.address(&identity.incarnation);
    let _ = fs::remove_file(layout.settings(offered));
    let _ = fs::remove_dir(layout.node(offered));
    let member = Member {
        node_id: offered,
        client_address: address.client,
        peer_address: address.peer,
        http_address: address.http,
        incarnation: address.incarnation,
        machine_version: u32::try_from(settings.raft.machine_version_max).unwrap_or(u32::MAX),
        voter: true,
        takes_any_id: true,
        ..Member::default()
    };
    identity.node_id = client.change_nodes(vec![member], Vec::new()).await?[0];
    record.nodes[0].id = identity.node_id;
    settings::write(layout, &record)?;
    identity
        .create(&layout.data(identity.node_id))
        .map_err(Error::failed)?;
    record.save(layout)?;
    Ok(record)
}

/// A machine that has joined before gets only a changed node key.
fn update_key(layout: &Layout, record: &Record, response: &JoinResponse, notes: Notes) -> Result {
    let (dir, id) = (layout.dir().display(), &record.cluster_id);
    if *id != response.cluster_id {
        return Err(failed!(
            "{dir} belongs to cluster {id}, not to {}",
            response.cluster_id
        )
        .hint("choose another directory with --dir"));
    }
    if NodeKeys::copy(&layout.node_key(), &response.node_key).map_err(Error::failed)? {
        tell!(
            notes,
            "the node key has changed; the node will use the new one within 10 s"
        );
    }
    Ok(())
}

/// Write the settings and keys of the new node.
async fn prepare(
    layout: &Layout,
    node: &NewNode,
    pool: impl Future<Output = Result<Option<PoolSpec>>>,
) -> Result<Record> {
    let response = &node.response;
    let mut record = Record::new(1, node.base_port);
    record.cluster_id.clone_from(&response.cluster_id);
    record.begun = true;
    record.nodes[0].id = response.node_id;
    check_ports(&record.nodes[0])
        .map_err(|error| error.hint("choose different ports with --base-port"))?;
    record.address = Some(match &node.address {
        Some(address) => address.clone(),
        None => own_address(&node.endpoints).await?,
    });
    record.pool = pool.await?;
    let dir = layout.dir();
    fs::create_dir_all(dir).map_err(Error::file("create directory", dir))?;
    NodeKeys::copy(&layout.node_key(), &response.node_key).map_err(Error::failed)?;
    record.node_key = Some(layout.node_key());
    if !response.signing_key.is_empty() && !layout.signing_key().exists() {
        settings::save_keys(layout, SigningKey::parse(response.signing_key.trim()))?;
    }
    settings::write(layout, &record)?;
    Ok(record)
}

/// The address from which this machine reaches the cluster.
async fn own_address(endpoints: &[Endpoint]) -> Result<String> {
    for endpoint in endpoints {
        let stream = TcpStream::connect(endpoint.authority());
        if let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, stream).await
            && let Ok(address) = stream.local_addr()
        {
            return Ok(address.ip().to_canonical().to_string());
        }
    }
    Err(Error::unavailable("no node of the cluster can be reached")
        .hint("pass this machine's address with --address"))
}

/// Start the node unless it runs, and wait until it has joined. Returns the members.
async fn start_and_wait(
    layout: &Layout,
    client: &Client,
    node: &NodeRecord,
    deadline: Instant,
    notes: Notes,
) -> Result<Vec<Member>> {
    let mut started = match node.running() {
        Some(_) => None,
        None => Some(spawn::start(layout, node, notes)?),
    };
    let joined = async {
        // A member that was only down must answer again too.
        let own = node.client.parse()?;
        while let Err(error) = client.status_at(&own).await {
            if Instant::now() >= deadline {
                return Err(error.into());
            }
            sleep(CHECK_INTERVAL).await;
        }
        change::wait(client, &[node.id], &[], deadline).await
    };
    tokio::select! {
        members = joined => members,
        error = spawn::first_failure(layout, started.as_mut_slice(), notes) => Err(error),
    }
}
