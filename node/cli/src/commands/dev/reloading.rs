//! Restarts the workers when the project changes, and prints their output and whether they have started.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use snakepit_admin::pools::{Replacement, is_serving};
use snakepit_admin::releases::tell_findings;
use snakepit_client::{Client, WorkerAction, WorkerLogCursor};
use snakepit_local::project::Project;
use snakepit_local::sources::Sources;
use snakepit_local::{Layout, Record, python};
use snakepit_report::format::{counted, first_names, human_ms};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::pool;
use crate::output::{print_note, warn};
use crate::shared::worker_output;
use crate::{Context, Error, Result, failed, note};

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// In a large project, the pause between two scans is this many times as long as a scan.
const PAUSE_FACTOR: u32 = 4;
/// Time limit for a request to a single node.
const NODE_TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for the check of open jobs, which a node ends after about a minute.
const CHECK_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of changed files to name.
const FILES_SHOWN: usize = 3;
const REMEMBERED_LINES_MAX: usize = 10_000;

/// The id of a running node, and a client for it.
type Node = (u64, Client);

pub(super) struct Reloader<'a> {
    context: &'a Context,
    client: &'a Client,
    layout: &'a Layout,
    dir: &'a Path,
    python: Option<String>,
    /// How far the output of each node has been printed.
    cursors: BTreeMap<u64, WorkerLogCursor>,
    /// `None` until the cluster has accepted the project's settings.
    reload: Option<Reload>,
}

/// The latest restart of the workers.
struct Reload {
    project: Project,
    old_workers: Vec<String>,
    /// The nodes that have not restarted their workers yet.
    pending: BTreeSet<u64>,
    began: Instant,
    /// The outcome that the user was told last.
    reported: Option<Replacement>,
    /// The first lines that workers have printed since it began.
    printed: BTreeSet<String>,
    /// The check of open jobs, which the next reload cancels.
    job_check: JoinSet<()>,
}

impl<'a> Reloader<'a> {
    pub fn new(
        context: &'a Context,
        client: &'a Client,
        layout: &'a Layout,
        dir: &'a Path,
        python: Option<String>,
    ) -> Self {
        Self {
            context,
            client,
            layout,
            dir,
            python,
            cursors: BTreeMap::new(),
            reload: None,
        }
    }

    /// Run until all nodes are down.
    pub async fn run(mut self) -> Result {
        let mut sources = Sources::new(self.dir);
        let mut venv = python::environment_in(self.dir);
        self.load(&self.nodes()?).await;
        loop {
            let scan_began = Instant::now();
            let (changed, nodes) = (sources.changes().await, self.nodes()?);
            let mut pause = POLL_INTERVAL;
            if nodes.is_empty() {
                note!(
                    "all nodes are down; their logs are in {}",
                    self.layout.dir().display()
                );
                return Ok(());
            } else if venv != python::environment_in(self.dir) {
                venv = python::environment_in(self.dir);
                note!("reloading: .venv changed");
                self.load(&nodes).await;
            } else if changed.is_empty() {
                pause = pause.max(scan_began.elapsed() * PAUSE_FACTOR);
            } else {
                let names = changed.iter().flat_map(|path| path.strip_prefix(self.dir));
                let names: Vec<_> = names.map(|name| name.display().to_string()).collect();
                note!("reloading: {} changed", first_names(&names, FILES_SHOWN));
                self.load(&nodes).await;
            }
            self.restart(&nodes).await;
            // In this order, a traceback comes before the error that it explains.
            let outcome = self.outcome(&nodes).await;
            self.print_output(&nodes).await?;
            if let Some((outcome, has_workers)) = outcome {
                self.report(outcome, has_workers).await;
            }
            sleep(pause).await;
        }
    }

    fn nodes(&self) -> Result<Vec<Node>> {
        let nodes = Record::load(self.layout)?.nodes;
        let running = nodes.iter().filter(|node| node.running().is_some());
        let clients = running.map(|node| {
            let client = self.client.at(&node.client.parse()?)?;
            Ok((node.id, client.with_timeout(NODE_TIMEOUT)))
        });
        clients.collect()
    }

    /// Apply the settings, and begin a restart of the workers.
    async fn load(&mut self, nodes: &[Node]) {
        let project = async {
            let project = pool::read(self.dir, self.python.as_deref())?;
            pool::apply(self.client, &project).await.map(|()| project)
        };
        let project = match project.await {
            Ok(project) => project,
            Err(error) => return print_error(error.append_hint("save a change to try again")),
        };
        self.reload = Some(Reload {
            project,
            old_workers: Vec::new(),
            pending: nodes.iter().map(|(id, _)| *id).collect(),
            began: Instant::now(),
            reported: None,
            printed: BTreeSet::new(),
            job_check: JoinSet::new(),
        });
    }

    /// Restart the workers of the nodes that still run the old code.
    async fn restart(&mut self, nodes: &[Node]) {
        let Some(reload) = &mut self.reload else {
            return;
        };
        let pending = std::mem::take(&mut reload.pending);
        for (id, node) in nodes.iter().filter(|(id, _)| pending.contains(id)) {
            let restart = node.control_workers(WorkerAction::Restart, "", &reload.project.name);
            match restart.await {
                Ok(ids) => reload.old_workers.extend(ids.value),
                Err(error) => {
                    reload.pending.insert(*id);
                    warn(
                        &Error::from(error)
                            .context(&format!("node {id} keeps the old code for now")),
                    );
                }
            }
        }
    }

    /// What has become of the latest restart, and whether any worker serves calls. `None` if that isn't known yet.
    async fn outcome(&self, nodes: &[Node]) -> Option<(Replacement, bool)> {
        let reload = self.reload.as_ref().filter(|it| it.pending.is_empty())?;
        let (elapsed, mut workers) = (reload.began.elapsed(), Vec::new());
        for (_, node) in nodes {
            let mut found = node.list_workers().await.ok()?.value;
            found.retain(|worker| worker.pool == reload.project.name);
            // A node needs a moment to start a new pool.
            found.first()?;
            workers.extend(found);
        }
        let outcome = Replacement::of(&reload.old_workers, workers.iter(), elapsed);
        Some((outcome, workers.iter().any(is_serving)))
    }

    async fn report(&mut self, outcome: Replacement, has_workers: bool) {
        let Some(reload) = &mut self.reload else {
            return;
        };
        let (name, python) = (&reload.project.name, pool::interpreter(&reload.project));
        if outcome == Replacement::Replaced && reload.reported.as_ref() != Some(&outcome) {
            if let Err(error) = pool::remove_renamed(self.client, name).await {
                warn(&error);
            }
            pool::list_schedules(self.client, name).await;
        }
        match &outcome {
            Replacement::Starting(_) => return,
            _ if reload.reported.as_ref() == Some(&outcome) => return,
            Replacement::Replaced if reload.reported.is_some() => note!("serving {name}"),
            Replacement::Replaced => {
                let time = human_ms(reload.began.elapsed().as_millis() as u64);
                note!("serving {name} after {time}");
            }
            Replacement::Failed(reason) => {
                // Python only says that `snakepit` is missing, and a user would then install the wrong package.
                let problem = match &python {
                    Some(python) => python::unusable(python).await,
                    None => None,
                };
                let error = problem.unwrap_or_else(|| failed!("a worker failed: {reason}"));
                print_error(error);
                if has_workers {
                    note!("the previous code keeps serving");
                }
            }
        }
        if outcome == Replacement::Replaced && reload.job_check.is_empty() {
            reload
                .job_check
                .spawn(check_jobs(self.client.clone(), name.clone()));
        }
        reload.reported = Some(outcome);
    }

    async fn print_output(&mut self, nodes: &[Node]) -> Result {
        let reported = self.reload.as_ref().and_then(|it| it.reported.as_ref());
        let is_broken = matches!(reported, Some(Replacement::Failed(_)));
        for (id, node) in nodes {
            let cursor = self.cursors.entry(*id).or_default();
            let Ok(page) = node.worker_logs(0, *cursor).await else {
                continue;
            };
            *cursor = page.next.unwrap_or_default();
            if page.dropped > 0 {
                let (lines, log) = (counted(page.dropped, "line"), self.layout.log(*id));
                note!("skipped {lines} of output; see {}", log.display());
            }
            let prefix = match nodes.len() {
                1 => String::new(),
                _ => format!("node {id} | "),
            };
            for line in &page.lines {
                // A failure can come from a start with the previous code, so new lines may be those of a healthy worker.
                let printed = self.reload.as_mut().map(|it| &mut it.printed);
                let printed = printed.filter(|it| it.len() < REMEMBERED_LINES_MAX);
                let is_new = printed.is_some_and(|it| it.insert(line.text.clone()));
                if is_shown(&line.text, is_broken && !is_new) {
                    worker_output::print(self.context, *id, &prefix, line)?;
                }
            }
        }
        Ok(())
    }
}

/// Name the open jobs that the saved code breaks.
async fn check_jobs(client: Client, pool: String) {
    match client.with_timeout(CHECK_TIMEOUT).check_jobs(&pool).await {
        Ok(check) if check.findings.is_empty() => {}
        Ok(check) => tell_findings(&check, print_note),
        Err(error) => note!("note: the open jobs were not checked: {error}"),
    }
}

fn print_error(error: Error) {
    error.tell("error", print_note);
}

/// Whether to print a line of a worker. Nodes retry a broken adapter, which would repeat its traceback forever.
fn is_shown(text: &str, is_broken: bool) -> bool {
    let mut words = text.split(' ');
    match (words.next(), words.next().unwrap_or_default()) {
        // These say that a worker serves, or why it doesn't. The command reports both itself.
        (Some("INFO" | "CRITICAL"), "snakepit.worker:") => false,
        (_, logger) => !is_broken || logger.starts_with("tool.") || logger == "snakepit.tool:",
    }
}
