//! Answers requests for jobs while this node is the leader. A request waits until there are jobs for it.

use std::io;

use snakepit_proto::capacity::SLOT_SHARES;
use snakepit_proto::peer::{FindJobsRequest, FindJobsResponse, Suggestion};
use snakepit_storage::StateStorage;
use tokio::sync::mpsc;

use super::consensus::Consensus;
use super::queues::Queues;
use crate::job_leader::{REQUESTS_MAX, Waiting};
use crate::runtime::{self, Instant, StateBackend};
use crate::store::job_index::JobIndex;

pub(super) async fn serve(group: Consensus, mut requests: mpsc::Receiver<Waiting>) {
    let (index, mut leadership) = (&group.index, group.leadership.clone());
    let mut changes = index.changes();
    // `None` until a node asks this leader.
    let mut known: Option<Queues> = None;
    let mut waiting: Vec<Waiting> = Vec::new();
    loop {
        let wake_at = waiting.iter().map(|it| it.deadline).min().map(|deadline| {
            let release = known.as_ref().and_then(Queues::next_release);
            release.map_or(deadline, |release| release.min(deadline))
        });
        tokio::select! {
            biased;
            request = requests.recv(), if waiting.len() < REQUESTS_MAX => match request {
                Some(new) => {
                    withdraw_earlier(&mut waiting, &new.request);
                    waiting.push(new);
                }
                None => return,
            },
            _ = changes.changed(), if known.is_some() => {}
            () = leadership.changed(), if known.is_some() => {}
            () = runtime::sleep_until(wake_at.unwrap_or_else(Instant::now)), if wake_at.is_some() => {}
        }
        changes.mark_unchanged();
        let is_leader = leadership.leader() == Some(leadership.local);
        let (mut queues, now) = (known.take().unwrap_or_default(), Instant::now());
        queues.update(index.take_queue_changes(is_leader), now);
        for waiting in &mut waiting {
            queues.decline(&mut waiting.request);
        }
        waiting.retain(|waiting| is_leader && !waiting.reply.is_closed());
        for ((node, pool), slots) in index.drain_taken_slots() {
            let requests = waiting.iter_mut().map(|waiting| &mut waiting.request);
            for request in requests.filter(|it| it.node_id == node && it.pool == pool) {
                request.room = request
                    .room
                    .saturating_sub(slots.saturating_mul(SLOT_SHARES));
            }
        }
        let has_jobs = index.has_ready_jobs();
        let gets_none =
            |it: &mut Waiting| it.request.room == 0 || (!has_jobs && it.deadline <= now);
        for waiting in waiting.extract_if(.., gets_none) {
            let _ = waiting.reply.send(response(Vec::new(), 0));
        }
        if waiting.is_empty() || !has_jobs {
            known = is_leader.then_some(queues);
            continue;
        }
        let (store, asked) = (group.store.clone(), std::mem::take(&mut waiting));
        let (index, now_ms) = (index.clone(), group.now_ms());
        let answered = runtime::blocking(move || {
            let left = answer(&store, &index, &mut queues, asked, now, now_ms)?;
            Ok((queues, left))
        });
        match answered.await {
            Ok((queues, left)) => (known, waiting) = (Some(queues), left),
            Err(error) => tracing::error!(%error, "the queues of jobs cannot be read"),
        }
    }
}

/// A request without room or a declined job only serves to end its sender's waiting request.
fn withdraw_earlier(waiting: &mut [Waiting], new: &FindJobsRequest) {
    if new.room == 0 && new.declined.is_none() {
        for Waiting { request, .. } in waiting {
            if (request.node_id, &request.pool, request.version)
                == (new.node_id, &new.pool, new.version)
            {
                request.room = 0;
            }
        }
    }
}

/// Answer the requests that get jobs or have waited long enough. Returns the others.
fn answer(
    store: &StateBackend,
    index: &JobIndex,
    queues: &mut Queues,
    mut asked: Vec<Waiting>,
    now: Instant,
    now_ms: u64,
) -> io::Result<Vec<Waiting>> {
    let mut left = Vec::new();
    asked.sort_by_cached_key(|waiting| queues.order_of(&waiting.request, index));
    for waiting in asked {
        let jobs = queues.choose(store, index, &waiting.request, now, now_ms)?;
        if jobs.is_empty() && now < waiting.deadline {
            left.push(waiting);
            continue;
        }
        let index = store.applied()?.last.map_or(0, |id| id.index);
        // If the sender has gone, the reservations end by themselves.
        let _ = waiting.reply.send(response(jobs, index));
    }
    Ok(left)
}

fn response(jobs: Vec<Suggestion>, index: u64) -> FindJobsResponse {
    FindJobsResponse {
        jobs,
        index,
        knows_declines: true,
    }
}
