//! The time of the writes that have waited for the end of an outage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use snakepit_raft::{Clocks, SystemClocks};
use snakepit_storage::LogStorage as _;

use crate::cluster::{Cluster, IDS, create, eventually, others, quick_elections};

const HOUR_MS: u64 = 3_600_000;

/// The clocks of this machine, plus the time that the test has skipped.
#[derive(Debug, Default)]
struct SkippingClocks(AtomicU64);

impl Clocks for SkippingClocks {
    fn wall_ms(&self) -> u64 {
        SystemClocks.wall_ms() + self.0.load(Ordering::Relaxed)
    }

    fn elapsed(&self) -> Duration {
        SystemClocks.elapsed() + Duration::from_millis(self.0.load(Ordering::Relaxed))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_write_after_an_outage_has_the_true_time() {
    let clocks = Arc::new(SkippingClocks::default());
    let mut cluster = Cluster::start_nodes(quick_elections()).await;
    cluster.clocks = clocks.clone();
    for id in IDS {
        cluster.kill(id);
        cluster.start(id).await;
    }
    cluster.initialize().await;
    cluster.write(1, create("before")).await;
    cluster.settle().await;
    for (session, restarts_leader) in [("lost-majority", false), ("all-down", true)] {
        let leader = cluster.leader().await;
        let mut down = others(leader).to_vec();
        down.extend(restarts_leader.then_some(leader));
        down.iter().for_each(|id| cluster.kill(*id));
        // A killed node may still finish a response, whose reading of the clock must not count as recent.
        for id in &down {
            drop(crate::cluster::open(cluster.dir(*id), *id).await);
        }
        clocks.0.fetch_add(HOUR_MS, Ordering::Relaxed);
        if restarts_leader {
            cluster.start(leader).await;
        }
        let (sent_ms, store) = (clocks.wall_ms(), cluster.store(leader));
        let write = tokio::spawn(cluster.write(leader, create(session)));
        for id in others(leader) {
            cluster.start(id).await;
        }
        write.await.unwrap();
        let events = || store.session_events(session, 0, 1, usize::MAX).unwrap();
        eventually("the write is applied", || !events().is_empty()).await;
        let event = snakepit_proto::events::decode(&events()[0].bytes).unwrap();
        let early_ms = sent_ms.saturating_sub(event.time_ms);
        assert!(early_ms < HOUR_MS / 2, "{session}: {early_ms} ms early");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_has_applied_no_event_notices_an_outage() {
    let clocks = Arc::new(SkippingClocks::default());
    let mut cluster = Cluster::form(quick_elections()).await;
    cluster.clocks = clocks.clone();
    IDS.into_iter().for_each(|id| cluster.kill(id));
    // The crash loses what isn't synced: the state and the commit mark.
    for id in IDS {
        let (log, state) = crate::cluster::open(cluster.dir(id), id).await;
        let (done, flushed) = std::sync::mpsc::sync_channel(1);
        log.save_committed(None).unwrap();
        let callback = Box::new(move |result| done.send(result).unwrap());
        log.save_vote(log.vote().unwrap().unwrap(), callback)
            .unwrap();
        flushed.recv().unwrap().unwrap();
        drop((log, state));
        std::fs::remove_dir_all(cluster.dir(id).join("state")).unwrap();
    }
    clocks.0.fetch_add(HOUR_MS, Ordering::Relaxed);
    for id in IDS {
        cluster.start(id).await;
    }
    let leader = cluster.leader().await;
    cluster.write(leader, create("after")).await;
    let events = cluster.store(leader).events(1, 100, usize::MAX).unwrap();
    let decoded = events
        .iter()
        .flat_map(|it| snakepit_proto::events::decode(&it.bytes));
    let names = Vec::from_iter(decoded.map(|event| event.payload.name()));
    assert!(names.contains(&"OutageEnded"), "{names:?}");
}
