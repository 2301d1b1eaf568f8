//! `snakepit worker logs`: prints the output that nodes keep of their workers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use snakepit_client::{Client, ClientError, ReadWorkerLogsResponse, WorkerLogCursor};
use snakepit_report::format::{counted, time};

use crate::input::signals::stopped;
use crate::output::warn;
use crate::shared::worker_output;
use crate::{Context, Error, Result, failed, note};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) async fn run(context: &Context, client: &Client, follow: bool) -> Result {
    let mut reader = Reader::default();
    if !follow {
        return reader.print_new(context, client).await;
    }
    let polls = async {
        loop {
            if let Err(error) = reader.print_new(context, client).await {
                return error;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        () = stopped() => Ok(()),
        error = polls => Err(error),
    }
}

#[derive(Default)]
struct Reader {
    /// How far each node has been read.
    cursors: BTreeMap<u64, WorkerLogCursor>,
    /// The nodes whose last request failed. Each outage is reported once.
    failing: BTreeSet<u64>,
}

impl Reader {
    /// Print the new lines of all members, by time.
    async fn print_new(&mut self, context: &Context, client: &Client) -> Result {
        let status = client.status().await?;
        let members = match status.members.is_empty() {
            true => Vec::from_iter(status.own),
            false => status.members,
        };
        let pages = members.iter().map(|member| {
            let after = self.cursors.get(&member.node_id).copied();
            client.worker_logs(member.node_id, after.unwrap_or_default())
        });
        let pages = join_all(pages).await;
        let mut lines = Vec::new();
        for (member, page) in members.iter().zip(pages) {
            let node = member.node_id;
            match page {
                Ok(page) => {
                    self.advance(node, &page);
                    // A clock that steps back must not reorder the lines of its node.
                    let mut latest_ms = 0;
                    for line in page.lines {
                        latest_ms = line.time_ms.max(latest_ms);
                        lines.push((latest_ms, node, line));
                    }
                }
                Err(error @ ClientError::Denied(_)) => return Err(error.into()),
                Err(error) if self.failing.insert(node) => {
                    warn(&Error::from(error).context(&format!("no output from node {node}")));
                }
                Err(_) => {}
            }
        }
        if self.cursors.is_empty() {
            return Err(failed!("no node has returned the output of its workers"));
        }
        lines.sort_by_key(|(time_ms, ..)| *time_ms);
        let mut lines = lines.iter();
        lines.try_for_each(|(_, node, line)| {
            let prefix = format!("{} node {node} {}: ", time(line.time_ms), line.worker_id);
            worker_output::print(context, *node, &prefix, line)
        })
    }

    /// Move past a page, and report any gap before it.
    fn advance(&mut self, node: u64, page: &ReadWorkerLogsResponse) {
        let next = page.next.unwrap_or_default();
        let (previous, was_failing) = (self.cursors.insert(node, next), self.failing.remove(&node));
        if previous.is_some_and(|previous| previous.run != next.run) {
            note!("node {node} has restarted, so its last lines before that may be missing");
        } else if was_failing {
            note!("node {node} is back");
        }
        if page.dropped > 0 {
            let lines = counted(page.dropped, "older line");
            note!("node {node} has dropped {lines} from memory; its own log has all output");
        }
    }
}
