//! Workers that start before their settings take effect, so that a release gets traffic only once it is known to run.
//!
//! A standby worker belongs to no pool. It loads its adapter and sends its hello, and the node delays the answer. When the
//! settings take effect, the pool replaces its workers as usual, but takes standby workers instead of starting processes.

use std::sync::Arc;

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::worker::Hello;

use crate::connection::Credentials;
use crate::pool::shared::Shared;
use crate::problem::Problem;
use crate::process::worker_process::Process;
use crate::settings::PoolSettings;

/// Where the workers of a pool come from, if the pool does not simply start them.
pub enum Supply {
    /// It has none for now, because its code is not available. Calls wait, or are refused with this problem.
    Withheld(Option<String>),
    /// These replace its workers, even if its settings are unchanged.
    Standby(Standby),
}

/// Why a worker did not start.
#[derive(Clone, Debug, Default)]
pub struct StartFailure {
    /// One line, with a hint.
    pub reason: String,
    /// The last output of the process.
    pub log: String,
}

impl From<Problem> for StartFailure {
    fn from(problem: Problem) -> Self {
        let Problem { reason, log, .. } = problem;
        Self { reason, log }
    }
}

/// A ready worker for each place of a pool. Dropping this kills them.
pub struct Standby(pub(crate) Vec<StandbyWorker>);

pub(crate) struct StandbyWorker {
    pub(crate) place: usize,
    pub(crate) settings: Arc<PoolSettings>,
    pub(crate) process: Process,
    pub(crate) gate: Gate,
    pub(crate) tools: Vec<ToolSpec>,
}

/// Delays the answer to a worker's hello until it is dropped.
pub(crate) struct Gate {
    pub(crate) shared: Arc<Shared>,
    pub(crate) credentials: Credentials,
}

impl Drop for Gate {
    fn drop(&mut self) {
        let entry = self.shared.gates.lock().remove(&self.credentials.worker_id);
        entry.inspect(|entry| entry.opened.cancel());
    }
}

impl Shared {
    /// Returns at once, unless the hello comes from a standby worker.
    pub(crate) async fn wait_at_gate(&self, hello: &Hello) {
        let opened = self.gates.lock().get(&hello.worker_id).and_then(|entry| {
            entry.credentials.matches(hello).then(|| {
                let _ = entry.hellos.try_send(hello.clone());
                entry.opened.clone()
            })
        });
        if let Some(opened) = opened {
            opened.cancelled().await;
        }
    }
}

impl Standby {
    /// Why one of the workers has ended since it was ready, if any has.
    pub fn failure(&self) -> Option<StartFailure> {
        let ended = self.0.iter().find(|worker| worker.process.has_exited())?;
        Some(StartFailure {
            reason: "a new worker ended before it got any calls".into(),
            log: ended.process.recent_output(),
        })
    }

    /// Whether the workers have a tool.
    pub fn offers(&self, tool: &str) -> bool {
        let mut tools = self.0.iter().map(|worker| &worker.tools);
        tools.all(|tools| {
            tools
                .iter()
                .any(|it| it.name == tool || it.name == ANY_TOOL)
        })
    }

    /// The tools of the first worker.
    pub fn tools(&self) -> &[ToolSpec] {
        self.0.first().map_or(&[], |worker| &worker.tools)
    }
}
