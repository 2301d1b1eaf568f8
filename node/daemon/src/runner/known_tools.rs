//! Remembers the tools of this node's pools across restarts, in `tools.json` in the data directory. While a pool cannot
//! start, this keeps its jobs from an adapter that accepts any name, or from an offer with the same tool.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex};

use snakepit_pool::Pools;
use snakepit_storage::identity::write_json;
use tokio_util::sync::CancellationToken;

use crate::locks::Locked as _;

/// The names of the tools, by pool.
type Names = BTreeMap<String, BTreeSet<String>>;

pub(super) struct KnownTools(Arc<Mutex<Names>>);

impl KnownTools {
    /// Reads the file, and keeps it up to date until `stop`. It is only a cache, so a missing or damaged one counts as empty.
    pub(super) fn start(data_dir: &Path, pools: &Pools, stop: &CancellationToken) -> Self {
        let path = data_dir.join("tools.json");
        let stored = std::fs::read(&path).ok();
        let stored = stored.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let names = Arc::new(Mutex::new(stored.unwrap_or_default()));
        let (known, pools) = (Self(Arc::clone(&names)), pools.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            let mut changes = pools.changes();
            loop {
                let before: Names = names.locked().clone();
                let current = |(pool, tools): (String, Option<_>)| {
                    let tools = tools.or_else(|| before.get(&pool).cloned())?;
                    Some((pool, tools))
                };
                let now: Names = pools.tool_names().into_iter().filter_map(current).collect();
                if now != before {
                    names.locked().clone_from(&now);
                    let path = path.clone();
                    let written = tokio::task::spawn_blocking(move || write_json(&path, &now));
                    if let Ok(Err(error)) = written.await {
                        tracing::warn!(%error, "cannot save the list of tools");
                    }
                }
                if changes.changed().await.is_err() {
                    return;
                }
            }
        }));
        known
    }

    /// Whether any pool had a tool when it last ran.
    pub(super) fn any_had(&self, tool: &str) -> bool {
        self.0.locked().values().any(|tools| tools.contains(tool))
    }
}
