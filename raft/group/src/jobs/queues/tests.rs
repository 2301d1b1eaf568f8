//! Generated cases of pools that can't run some jobs, as in a fleet with several versions.

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use snakepit_machine::{
    Body, Command, Commit, CommitJobs, CreateSession, Limits, Origin, Proposal, StopJobs,
    StopOutcome, StoppedJob, SubmitJob, VERSIONS,
};
use snakepit_storage::{ApplyEntry, EntryId, EntryPayload, MemoryStateStore};

use snakepit_proto::peer::DeclinedJob;

use super::*;
use crate::store::job_index::open_job;

const SESSION: &str = "s";
const TOOLS: [&str; 2] = ["a", "b"];
const NOW_MS: u64 = 1;

fn apply(store: &MemoryStateStore, body: Body) {
    let index = store.applied().unwrap().last.map_or(1, |id| id.index + 1);
    let origin = Origin::default();
    let entry = ApplyEntry {
        id: EntryId { term: 1, index },
        payload: EntryPayload::Proposal(Proposal {
            time_ms: NOW_MS,
            version: *VERSIONS.end(),
            limits: Limits::default(),
            commands: vec![Command { origin, body }],
        }),
    };
    store.apply(vec![entry]).unwrap()[0][0].as_ref().unwrap();
}

fn store_with_session() -> MemoryStateStore {
    let store = MemoryStateStore::new("no-snapshots");
    let session = CreateSession {
        session_id: SESSION.into(),
        metadata: BTreeMap::new(),
        ttl_ms: 60_000,
        config: Default::default(),
        subject: String::new(),
    };
    apply(&store, Body::CreateSession(session));
    store
}

fn submit(name: &str, tool: &str) -> Body {
    Body::CommitJobs(CommitJobs {
        commit: Commit {
            session_id: SESSION.into(),
            ..Commit::default()
        },
        submit: vec![SubmitJob {
            name: name.into(),
            tool: tool.into(),
            key: name.into(),
            digest: vec![1; 32],
            ..SubmitJob::default()
        }],
        end: None,
    })
}

/// Takes a job out of its queue, as a claim does.
fn cancel(name: String) -> Body {
    Body::StopJobs(StopJobs {
        session_id: SESSION.into(),
        jobs: vec![StoppedJob {
            name,
            ..StoppedJob::default()
        }],
        outcome: StopOutcome::Cancelled,
        ..StopJobs::default()
    })
}

fn request(node_id: u64, random: &mut StdRng) -> FindJobsRequest {
    let offered = TOOLS[..random.random_range(1..=TOOLS.len())].iter();
    let tools = offered.map(|name| OfferedTool {
        name: (*name).into(),
        is_default: true,
        shares: SLOT_SHARES,
        ..OfferedTool::default()
    });
    FindJobsRequest {
        node_id,
        tools: tools.collect(),
        room: random.random_range(1..=3) * SLOT_SHARES,
        ..FindJobsRequest::default()
    }
}

fn declining(
    store: &MemoryStateStore,
    pool: &FindJobsRequest,
    name: String,
    unsuited_view: Option<u64>,
) -> FindJobsRequest {
    let row = open_job(store, SESSION, &name).unwrap().unwrap();
    FindJobsRequest {
        declined: Some(DeclinedJob {
            tool: row.tool.clone(),
            order: row.order,
            session_id: SESSION.into(),
            unsuited_view,
            name,
            ..DeclinedJob::default()
        }),
        ..pool.clone()
    }
}

/// Without any time passing, and although the pools ask in any order, and decide only later.
#[test]
fn every_declined_job_reaches_the_pool_that_can_run_it_and_visits_none_twice() {
    for seed in 0..300 {
        let mut random = StdRng::seed_from_u64(seed);
        let nodes = random.random_range(2..=5);
        let mut requests: Vec<_> = (1..=nodes).map(|id| request(id, &mut random)).collect();
        let views = random.random_range(1..=3);
        for request in &mut requests {
            let view = random.random_range(0..views);
            request.tools.iter_mut().for_each(|tool| tool.view = view);
        }
        let store = store_with_session();
        let index = JobIndex::follow(&store).unwrap();
        let (mut queues, now) = (Queues::default(), Instant::now());
        // The node and the view that each open job needs, and the suggestions that await a decision.
        let (mut needs, mut pending, mut visits) = (BTreeMap::new(), Vec::new(), Vec::new());
        for step in 0..2_000 {
            queues.update(index.take_queue_changes(true), now);
            let pool = &requests[random.random_range(0..requests.len())];
            if step < 100 && random.random_bool(0.3) {
                let tool = &pool.tools[random.random_range(0..pool.tools.len())];
                apply(&store, submit(&step.to_string(), &tool.name));
                needs.insert(step.to_string(), (pool.node_id, tool.view));
            }
            if pending.is_empty() || random.random_bool(0.4) {
                let jobs = queues.choose(&store, &index, pool, now, NOW_MS).unwrap();
                pending.extend(jobs.into_iter().map(|job| (pool, job.name)));
                continue;
            }
            let (pool, name) = pending.swap_remove(random.random_range(0..pending.len()));
            let (visit, view) = ((pool.node_id, name.clone()), pool.tools[0].view);
            assert!(!visits.contains(&visit), "seed {seed}: {visit:?} again");
            visits.push(visit);
            if needs[&name].0 == pool.node_id {
                needs.remove(&name);
                apply(&store, cancel(name));
                continue;
            }
            let unsuited_view = (needs[&name].1 != view).then_some(view);
            queues.decline(&mut declining(&store, pool, name, unsuited_view));
        }
        assert!(needs.is_empty(), "seed {seed}: {needs:?} never arrived");
    }
}

#[test]
fn a_returned_job_does_not_bring_back_the_unsuited_ones_behind_it() {
    let mut pool = request(1, &mut StdRng::seed_from_u64(0));
    (pool.room, pool.tools[0].view) = (SLOT_SHARES, 7);
    let store = store_with_session();
    let index = JobIndex::follow(&store).unwrap();
    for name in ["skipped", "second", "third"] {
        apply(&store, submit(name, TOOLS[0]));
    }
    let (mut queues, mut now, mut seen) = (Queues::default(), Instant::now(), Vec::new());
    for _ in 0..2 {
        queues.update(index.take_queue_changes(true), now);
        while let Some(job) = queues
            .choose(&store, &index, &pool, now, NOW_MS)
            .unwrap()
            .pop()
        {
            let unsuited_view = (job.name != "skipped").then_some(7);
            seen.push(job.name.clone());
            queues.decline(&mut declining(&store, &pool, job.name, unsuited_view));
        }
        now = queues.next_release().unwrap();
    }
    assert_eq!(seen, ["skipped", "second", "third", "skipped"]);
}
