//! `snakepit cluster join`: starts a node on this machine that joins the cluster of an invitation.

use std::fs;
use std::time::Duration;

use serde_json::json;
use snakepit_admin::Connect as _;
use snakepit_admin::change;
use snakepit_backup::load_settings;
use snakepit_client::{Client, ConnectionString, Endpoint, JoinResponse, Member};
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_local::{BASE_PORT, Layout, NodeRecord, Record, check_ports, settings, spawn, stop};
use snakepit_proto::transport::NodeKeys;
use snakepit_storage::restore::StoppedNodes;
use snakepit_storage::{DataDir, Identity};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::pool_args::PoolArgs;
use super::up::run_until_stopped;
use crate::input::signals::{stop_requested, stop_signals};
use crate::input::{ClusterDir, duration};
use crate::output::print_note;
use crate::{Context, Error, Result, failed, note};

/// Maximum time to open a connection to the cluster.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two checks whether the node answers.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The connection string that `snakepit cluster invite` has printed, or the path of a file with it
    #[arg(value_name = "INVITATION")]
    invitation: String,
    /// Host name or IP address at which the other nodes reach this machine [default: the one that it uses to reach them]
    #[arg(long, value_parser = settings::host, value_name = "HOST")]
    address: Option<String>,
    /// Port for clients. The ports for nodes, for HTTP, and for MCP clients and browsers are 100, 200 and 300 higher
    #[arg(long, default_value_t = BASE_PORT, value_parser = clap::value_parser!(u16).range(1..=65_000), value_name = "PORT")]
    base_port: u16,
    #[command(flatten)]
    pool: PoolArgs,
    /// Return when the node has joined, and leave it running
    #[arg(long)]
    detach: bool,
    /// Maximum time for the node to copy all data
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    let invitation = ConnectionString::load(&args.invitation).map_err(Error::usage)?;
    let guest = context.client_with(invitation.endpoints.clone(), invitation.access()?)?;
    let response = guest.join().await?;
    let layout = args.cluster.layout()?;
    let existing = Record::find(&layout)?;
    if let Some(record) = &existing {
        update_key(&layout, record, &response)?;
    }
    let (deadline, endpoints) = (Instant::now() + args.wait, invitation.endpoints);
    let client_of = |record: &Record| context.client_at(record, endpoints.clone());
    let mut existing = existing.filter(|record| !record.nodes.is_empty());
    if let Some(record) = &existing
        && !has_data(context, &layout, record).await
    {
        // An earlier attempt has failed, perhaps because of options that are corrected now.
        withdraw(&layout, &client_of(record)?, &record.nodes[0]).await?;
        existing = None;
    }
    let is_new = existing.is_none();
    let record = match existing {
        Some(record) => record,
        None => {
            let record = prepare(&layout, args, &endpoints, &response).await?;
            enrol(&layout, &client_of(&record)?, record).await?
        }
    };
    let (node, client) = (&record.nodes[0], client_of(&record)?);
    let stop = stop_signals()?;
    let was_running = node.running().is_some();
    let joined = tokio::select! {
        joined = start_and_wait(&layout, &client, node, deadline) => joined,
        () = stop_requested(stop.clone(), 1) => Err(failed!("stopped before the node had joined")),
    };
    let members = match joined {
        Ok(members) => members,
        Err(error) => return Err(give_up(context, &layout, &client, error).await),
    };
    if is_new {
        change::check_votes(&members, &[node.id])?;
    }
    change::warn_if_lost(&client, print_note).await;
    let own = members.iter().find(|member| member.node_id == node.id);
    let (id, address) = (node.id, own.map_or(&node.client, |own| &own.client_address));
    let sentence = format!(
        "node {id} at {address} has joined: {}",
        change::votes(&members)
    );
    context.done(&sentence, &json!({ "node": id, "client": address }))?;
    if args.detach || was_running {
        return Ok(());
    }
    run_until_stopped(&layout, &context.client_of(&record)?, stop).await
}

/// Whether the cluster has ever reached the node on this machine. In doubt, it has.
async fn has_data(context: &Context, layout: &Layout, record: &Record) -> bool {
    let node = &record.nodes[0];
    if node.running().is_some() {
        let status = async { Ok::<_, Error>(context.client_of(record)?.status().await?) };
        return !status.await.is_ok_and(|status| status.members.is_empty());
    }
    let data = layout.data(node.id);
    match StoppedNodes::open(std::slice::from_ref(&data)) {
        Ok(nodes) => !nodes.are_empty(),
        Err(_) => DataDir::new(data).state().exists(),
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

/// Say what a failed join has left.
async fn give_up(context: &Context, layout: &Layout, client: &Client, mut error: Error) -> Error {
    let Ok(record) = Record::load(layout) else {
        return error;
    };
    let hint = match has_data(context, layout, &record).await {
        true => "the cluster continues the join as long as the node runs; repeat the command to wait for it".to_owned(),
        false => match withdraw(layout, client, &record.nodes[0]).await {
            Ok(()) => format!(
                "the node was removed again; check that the other nodes reach this machine at {}, and repeat the command",
                record.address.unwrap_or_default()
            ),
            Err(_) => format!("repeat the command, or run `snakepit cluster remove {}`", record.nodes[0].id),
        },
    };
    error.hint = Some(hint);
    error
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
fn update_key(layout: &Layout, record: &Record, response: &JoinResponse) -> Result {
    let (dir, id) = (layout.dir().display(), &record.cluster_id);
    if *id != response.cluster_id {
        return Err(failed!(
            "{dir} belongs to cluster {id}, not to {}",
            response.cluster_id
        )
        .hint("choose another directory with --dir"));
    }
    if NodeKeys::copy(&layout.node_key(), &response.node_key).map_err(Error::failed)? {
        note!("the node key has changed; the node uses the new one within 10 s");
    }
    Ok(())
}

/// Write the settings and keys of the new node.
async fn prepare(
    layout: &Layout,
    args: &Args,
    endpoints: &[Endpoint],
    response: &JoinResponse,
) -> Result<Record> {
    let mut record = Record::new(1, args.base_port);
    record.cluster_id.clone_from(&response.cluster_id);
    record.begun = true;
    record.nodes[0].id = response.node_id;
    check_ports(&record.nodes[0])
        .map_err(|error| error.hint("choose different ports with --base-port"))?;
    record.address = Some(match &args.address {
        Some(address) => address.clone(),
        None => own_address(endpoints).await?,
    });
    record.pool = args.pool.spec(None).await?;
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
        .hint("name the address of this machine with --address"))
}

/// Start the node unless it runs, and wait until it has joined. Returns the members.
async fn start_and_wait(
    layout: &Layout,
    client: &Client,
    node: &NodeRecord,
    deadline: Instant,
) -> Result<Vec<Member>> {
    let mut started = match node.running() {
        Some(_) => None,
        None => Some(spawn::start(layout, node, print_note)?),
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
        error = spawn::first_failure(layout, started.as_mut_slice(), print_note) => Err(error),
    }
}
