//! A one-shot worker that predicts what its code would do to open jobs. It belongs to no pool and has no credentials.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::StreamExt as _;
use prost::Message;
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::worker::{Hello, JobVerdict, OpenJob};
use tokio::io::AsyncWriteExt as _;
use tokio::net::UnixStream;
use tokio_util::codec::{FramedRead, LengthDelimitedCodec};

use crate::connection::Credentials;
use crate::pools::Pools;
use crate::process::worker_process::Process;
use crate::settings::PoolSettings;

/// The variables with which a worker could reach its node.
const CONNECTION_VARIABLES: [&str; 3] = [
    "SNAKEPIT_WORKER_SOCKET",
    "SNAKEPIT_WORKER_FRAMES",
    "SNAKEPIT_WORKER_TOKEN",
];
/// How long the adapter's `cleanup` may take.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// A running one-shot worker. Dropping it kills the process.
pub struct CheckWorker {
    process: Process,
    frames: FramedRead<UnixStream, LengthDelimitedCodec>,
    tools: Vec<ToolSpec>,
}

impl Pools {
    /// Start a one-shot worker, and wait until it has loaded its adapter.
    pub async fn start_check_worker(&self, settings: &PoolSettings) -> io::Result<CheckWorker> {
        let shared = &self.inner.shared;
        let credentials = Credentials::new(&settings.name, shared.node_id, 0);
        let mut variables = shared.variables(settings, &credentials, 0);
        variables.retain(|(name, _)| !CONNECTION_VARIABLES.contains(name));
        variables.push(("SNAKEPIT_PROCESS", "check".to_owned()));
        let (ours, theirs) = std::os::unix::net::UnixStream::pair()?;
        ours.set_nonblocking(true)?;
        let spawned = shared
            .spawner
            .spawn_check(settings, variables, theirs.into());
        let mut worker = CheckWorker {
            process: spawned.await?,
            frames: LengthDelimitedCodec::builder()
                .max_frame_length(settings.message_bytes_max)
                .new_read(UnixStream::from_std(ours)?),
            tools: Vec::new(),
        };
        worker.tools = worker.receive::<Hello>().await?.tools;
        Ok(worker)
    }

    /// The variables that a pool's oldest current worker got from `env` and `env_file`. The file may have changed since.
    /// They include secrets, so never log or store them.
    pub fn serving_environment(&self, pool: &str) -> Option<BTreeMap<String, String>> {
        let pool = self.find(pool)?;
        let generation = pool.generation.load(Ordering::Relaxed);
        let children = pool.children.lock().clone();
        let workers = children.iter().filter_map(|child| {
            let status = child.status();
            let started = status.started.filter(|_| status.generation == generation)?;
            Some((started, status.secrets.clone()))
        });
        let (_, secrets) = workers.min_by_key(|(started, _)| *started)?;
        let mut variables = Arc::unwrap_or_clone(secrets);
        variables.extend(pool.settings().env.clone());
        Some(variables)
    }

    /// The settings of a pool that runs on this node.
    pub fn settings_of(&self, pool: &str) -> Option<Arc<PoolSettings>> {
        Some(self.find(pool)?.settings())
    }
}

impl CheckWorker {
    /// The tools of the adapter.
    pub fn tools(&self) -> &[ToolSpec] {
        &self.tools
    }

    /// The description of a tool, or else that of a wildcard adapter.
    pub fn tool(&self, name: &str) -> Option<&ToolSpec> {
        let find = |name: &str| self.tools.iter().find(|it| it.name == name);
        find(name).or_else(|| find(ANY_TOOL))
    }

    /// Check one job. The worker can't be used after an error or a cancellation.
    pub async fn check(&mut self, job: &OpenJob) -> io::Result<JobVerdict> {
        let length = u32::try_from(job.encoded_len()).map_err(io::Error::other)?;
        let mut frame = length.to_be_bytes().to_vec();
        job.encode(&mut frame)?;
        self.frames.get_mut().write_all(&frame).await?;
        self.receive().await
    }

    /// Let the adapter clean up, and wait until the process has released its memory.
    pub async fn stop(mut self) {
        drop(self.frames);
        let _ = tokio::time::timeout(EXIT_TIMEOUT, self.process.exited()).await;
        self.process.end().await;
    }

    async fn receive<T: Message + Default>(&mut self) -> io::Result<T> {
        let frame = tokio::select! {
            frame = self.frames.next() => frame,
            // Its children may keep the socket open.
            () = self.process.exited() => None,
        };
        Ok(T::decode(
            frame.ok_or(io::ErrorKind::UnexpectedEof)??.freeze(),
        )?)
    }
}
