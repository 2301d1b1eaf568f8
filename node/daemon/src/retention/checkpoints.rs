//! Saves signed checkpoints in `audit.checkpoint_dir`, for the operator to pass on to auditors.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use snakepit_evidence::checkpoint::{Checkpoint, origin};
use snakepit_proto::hex;
use snakepit_report::file;

use crate::replica::Replica;
use crate::tasks;

/// The minimum time between two checkpoints.
const INTERVAL: Duration = Duration::from_secs(60 * 60);
/// How often to look for new events after that.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Saves checkpoints until the future is dropped. Errors are logged, and the next checkpoint is tried as usual.
pub(crate) async fn save_checkpoints(replica: Arc<Replica>) {
    let dir = &replica.settings.audit.checkpoint_dir;
    let key = replica.signing_key.as_ref();
    let Some(key) = key.filter(|_| !dir.as_os_str().is_empty()) else {
        return;
    };
    let mut saved_size = 0;
    loop {
        while replica.state.head().position == saved_size {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (size, root) = replica.state.tree_head();
        let origin = origin(&replica.settings.node.cluster_id);
        let note = Checkpoint { origin, size, root }.sign(key);
        // After a restore, the same size can have another root. Both files are evidence.
        let path = dir.join(format!("{size:020}-{:.8}.checkpoint", hex(&root)));
        let dir = dir.clone();
        let saving = tasks::spawn_blocking(move || {
            std::fs::create_dir_all(dir)?;
            if path.exists() {
                return Ok(());
            }
            file::write(&path, note.as_bytes()).map_err(|error| io::Error::other(error.message))
        });
        match saving.await.map_err(io::Error::from).flatten() {
            Ok(()) => saved_size = size,
            Err(error) => {
                tracing::error!(%error, "cannot save a checkpoint in audit.checkpoint_dir")
            }
        }
        tokio::time::sleep(INTERVAL).await;
    }
}
