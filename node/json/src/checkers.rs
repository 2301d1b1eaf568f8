//! Caches compiled tool schemas, and runs checks with bounded time and threads, so that no check can stall the node.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use snakepit_proto::bridge::ToolSpec;
use tokio::sync::{Semaphore, oneshot};
use tonic::Status;

use crate::schema::Checker;
use crate::schema::budget::{Budget, STACK_BYTES_MAX};

/// The cache is cleared when it exceeds this size or reaches this number of schemas.
const CACHE_BYTES_MAX: usize = 256 << 20;
const KEPT_MAX: usize = 4_096;
/// Larger arguments and schemas are always checked on a dedicated thread.
const QUICK_BYTES_MAX: usize = 16 << 10;
/// Maximum number of check threads, in total and per schema. The second limit keeps one tool from taking them all.
const THREADS_MAX: usize = 16;
const SCHEMA_THREADS_MAX: usize = 4;

/// A cache of compiled schemas, and the threads that run expensive checks.
#[derive(Debug)]
pub struct Checkers {
    /// Keyed by the hash of the schema's text.
    kept: Mutex<HashMap<blake3::Hash, Arc<Schema>>>,
    threads: Arc<Semaphore>,
    time_limit: Duration,
}

#[derive(Debug)]
struct Schema {
    text_bytes: usize,
    checker: OnceLock<Result<Checker, String>>,
    threads: Arc<Semaphore>,
}

impl Schema {
    fn compiled(&self) -> Option<&Checker> {
        self.checker.get()?.as_ref().ok()
    }

    fn bytes(&self) -> usize {
        // `enum` values are kept as parsed trees, which are much larger than their text.
        32 * self.text_bytes + self.compiled().map_or(0, |checker| checker.bytes)
    }
}

impl Checkers {
    /// Creates an empty cache. Checks time out after `time_limit`.
    pub fn new(time_limit: Duration) -> Self {
        Self {
            kept: Mutex::default(),
            threads: Arc::new(Semaphore::new(THREADS_MAX)),
            time_limit,
        }
    }

    /// Runs `check` on arguments of size `bytes`. A cheap check runs inline, and any other on a dedicated thread.
    pub async fn run<T: Send + 'static>(
        &self,
        spec: &ToolSpec,
        bytes: usize,
        check: impl FnOnce(&Checker) -> T + Clone + Send + 'static,
    ) -> Result<T, Status> {
        let (text, json) = spec.input_schema();
        let schema = self.schema(&text);
        if let Some(checker) = schema.compiled()
            && bytes.max(text.len()) <= QUICK_BYTES_MAX
            && let Some(result) = Budget::Quick.run(checker.name_width, || check.clone()(checker))
        {
            return Ok(result);
        }
        let (waiting, tool) = (Arc::new(()), spec.name.clone());
        let caller = Arc::downgrade(&waiting);
        let own_threads = schema.threads.clone();
        let work = move || {
            let checker = schema.checker.get_or_init(|| compile(&tool, &json));
            let checker = checker.as_ref().map_err(|error| {
                Status::internal(format!(
                    "the tool did not run: its schema cannot be used: {error}; hint: tell its author"
                ))
            })?;
            let result = Budget::Full { bytes, caller }.run(checker.name_width, || check(checker));
            result.ok_or_else(too_complex)
        };
        let result = tokio::time::timeout(self.time_limit, self.on_thread(own_threads, work));
        result.await.map_err(|_| {
            Status::deadline_exceeded(
                "the tool did not run: the check of its arguments took longer than limits.request_timeout_ms; hint: send less, or retry",
            )
        })?
    }

    fn schema(&self, text: &str) -> Arc<Schema> {
        let hash = blake3::hash(text.as_bytes());
        let mut kept = self.kept.lock();
        if let Some(schema) = kept.get(&hash) {
            return schema.clone();
        }
        let bytes: usize = kept.values().map(|schema| schema.bytes()).sum();
        if bytes > CACHE_BYTES_MAX || kept.len() >= KEPT_MAX {
            kept.clear();
        }
        let schema = Arc::new(Schema {
            text_bytes: text.len(),
            checker: OnceLock::new(),
            threads: Arc::new(Semaphore::new(SCHEMA_THREADS_MAX)),
        });
        kept.insert(hash, schema.clone());
        schema
    }

    /// Runs `work` on a new thread. Tokio's threads have too little stack, and the node would wait for them at
    /// shutdown.
    async fn on_thread<T: Send + 'static>(
        &self,
        own_threads: Arc<Semaphore>,
        work: impl FnOnce() -> Result<T, Status> + Send + 'static,
    ) -> Result<T, Status> {
        let own_permit = own_threads.acquire_owned().await;
        let permit = self.threads.clone().acquire_owned().await;
        let (sender, result) = oneshot::channel();
        let thread = std::thread::Builder::new().name("schema-check".into());
        // If the spawn fails, the sender is dropped, which is reported below.
        let _ = thread.stack_size(4 * STACK_BYTES_MAX).spawn(move || {
            let _permits = (own_permit, permit);
            let _ = sender.send(work());
        });
        result.await.map_err(|_| {
            Status::internal(
                "the tool did not run: the node could not check its arguments; hint: retry",
            )
        })?
    }
}

fn compile(tool: &str, schema: &serde_json::Value) -> Result<Checker, String> {
    let checker = Checker::new(schema)?;
    if !checker.unchecked.is_empty() {
        let unchecked = &checker.unchecked;
        tracing::warn!(
            tool,
            ?unchecked,
            "parts of this tool's schema are not validated"
        );
    }
    Ok(checker)
}

fn too_complex() -> Status {
    Status::invalid_argument(
        "the tool did not run: its arguments are too complex to check against its schema; hint: send shorter or flatter values",
    )
}
