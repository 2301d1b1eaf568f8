//! `snakepit bench --op watch`: the time from just before a write until each watcher has its value.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use serde_json::Value as Json;
use snakepit_client::Client;
use snakepit_proto::bridge::bridge_service_client::BridgeServiceClient;
use snakepit_proto::bridge::{VariableUpdate, WatchVariablesRequest};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until, timeout};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

use super::Args;
use super::workload::Workload;
use crate::load_generator::{Connections, Tally, Timing};
use crate::{Result, failed};

/// What the writer and the watchers share.
#[derive(Default)]
struct Progress {
    /// When each version after the first one was sent; `None` during the warm-up.
    sent: Vec<Option<Instant>>,
    /// Whether the last one of them only tells the watchers to end.
    has_ended: bool,
    tally: Tally,
}

type Shared = Arc<Mutex<Progress>>;

/// Write and watch until the time is over or `stop` ends. Each update that reaches a watcher is one operation.
pub(super) async fn run(
    client: &Client,
    connections: &Connections,
    workload: &Workload,
    (args, timing): (&Args, Timing),
    stop: impl Future<Output = ()>,
) -> Result<Tally> {
    let (session, name) = workload.create_watched(client).await?;
    let watches = (0..args.watchers as usize)
        .map(|number| open(client, connections.for_client(number), &session, &name));
    let watches = timeout(timing.timeout, join_all(watches)).await;
    let (shared, mut watchers) = (Shared::default(), JoinSet::new());
    for watch in watches.map_err(|_| failed!("the watches did not start within --timeout"))? {
        match watch {
            Ok(updates) => drop(watchers.spawn(receive(updates, shared.clone()))),
            Err(status) => shared.lock().tally.fail(&format!("{:?}", status.code())),
        }
    }
    let value = Json::String(workload.value.clone());
    let begin = Instant::now() + timing.warmup;
    let mut ticks = interval(Duration::from_secs(1) / args.rate);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut stop = std::pin::pin!(stop);
    let elapsed = loop {
        let has_ended = tokio::select! {
            biased;
            () = &mut stop => true,
            () = sleep_until(begin + timing.duration) => true,
            _ = ticks.tick() => false,
        };
        let now = Instant::now();
        {
            let mut progress = shared.lock();
            progress
                .sent
                .push(Some(now).filter(|now| *now >= begin && !has_ended));
            progress.has_ended = has_ended;
        }
        client.set_variable(&session, &name, &value, None).await?;
        if has_ended {
            break now.saturating_duration_since(begin);
        }
    };
    if timeout(timing.timeout, watchers.join_all()).await.is_err() {
        shared.lock().tally.fail("late");
    }
    let tally = shared.lock().tally.clone();
    Ok(Tally { elapsed, ..tally })
}

/// Open a watch without retries, and wait for its first value.
async fn open(
    client: &Client,
    channel: Channel,
    session: &str,
    name: &str,
) -> Result<Streaming<VariableUpdate>, Status> {
    let mut request = Request::new(WatchVariablesRequest {
        session_id: session.to_owned(),
        variable_identifiers: vec![name.to_owned()],
        include_initial_values: true,
        ..Default::default()
    });
    client.options().access.authorize(request.metadata_mut());
    let response = BridgeServiceClient::new(channel)
        .watch_variables(request)
        .await?;
    let mut updates = response.into_inner();
    updates.message().await?;
    Ok(updates)
}

async fn receive(mut updates: Streaming<VariableUpdate>, shared: Shared) {
    let mut seen = 1;
    loop {
        let version = match updates.message().await {
            Ok(Some(update)) => update.variable.map_or(0, |variable| variable.version),
            Ok(None) => return shared.lock().tally.fail("ended"),
            Err(status) => return shared.lock().tally.fail(&format!("{:?}", status.code())),
        };
        if version != seen + 1 {
            shared
                .lock()
                .tally
                .fail(if version > seen { "missed" } else { "repeated" });
        }
        seen = version;
        let index = usize::try_from(version - 2).unwrap_or(0);
        let mut progress = shared.lock();
        if let Some(Some(sent)) = progress.sent.get(index) {
            let latency_ns = u64::try_from(sent.elapsed().as_nanos()).unwrap_or(u64::MAX);
            progress.tally.latency_ns.saturating_record(latency_ns);
            progress.tally.operations += 1;
        }
        if progress.has_ended && index + 1 >= progress.sent.len() {
            return;
        }
    }
}
