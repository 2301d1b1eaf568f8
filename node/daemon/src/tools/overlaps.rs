//! Handles tools that pools of equal rank have although they belong to different projects or adapters. Such an overlap is
//! refused when a deploy or a pool's new settings would create it. If one exists anyway, a request must say which pool it means.
//!
//! Stored jobs without a pool are not checked, so they still run in any pool that has their tool.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use snakepit_machine::WorkerLabel;
use snakepit_pool::{CodeSource, PoolKind, PoolSettings, PoolView, labels};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_report::format::first_names;

use super::Catalog;
use crate::failure::Failure;

/// The tools of the templates of `snakepit init` and `snakepit gen adapter`. A second project from a template must deploy.
const TEMPLATE_TOOLS: [&str; 5] = ["add_up", "chat", "count", "greet", "review_refund"];
/// How long a pool's new adapter may take to load before the pool is stored without a check.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
const NAMES_SHOWN: usize = 10;

/// For each other pool, the tools that it shares with a pool.
#[derive(Debug, Default)]
pub(super) struct Overlaps(BTreeMap<String, BTreeSet<String>>);

impl Overlaps {
    /// The reason to refuse the change that creates these overlaps, if there is one.
    pub(super) fn refusal(&self) -> Option<String> {
        let problem = self.describe(|tool| !TEMPLATE_TOOLS.contains(&tool))?;
        Some(format!(
            "{problem}, so calls that name no pool would fail; hint: rename the tools, or pass --force or force=True if every caller names its pool"
        ))
    }

    /// The warning about overlaps that were allowed.
    pub(super) fn warning(&self) -> Option<String> {
        let problem = self.describe(|_| true)?;
        Some(format!(
            "{problem}, so their callers must now name a pool; hint: pass --pool or pool=, or rename the tools"
        ))
    }

    fn describe(&self, counts: impl Fn(&str) -> bool) -> Option<String> {
        self.0.iter().find_map(|(pool, tools)| {
            let tools: Vec<_> = tools.iter().filter(|it| counts(it)).cloned().collect();
            let names = first_names(&tools, NAMES_SHOWN);
            (!tools.is_empty()).then(|| format!("the pool {pool} also has the tools {names}"))
        })
    }
}

impl Catalog {
    /// The pool that a request without one must use, or an empty name if any pool with the tool will do. `sender` is the
    /// label of the worker that sent the request, if any: a tool means its own project's tools. The error is the
    /// reason to refuse new work.
    pub(crate) fn choose_pool(&self, tool: &str, sender: &str) -> Result<String, String> {
        let mut providers = Vec::new();
        self.read_pools(|view| {
            if view.provider(tool).is_some_and(|it| it.spec.is_some()) {
                providers.push((view.kind(), view.code_source()));
            }
        });
        let highest_rank = providers.iter().map(|(kind, _)| *kind).max();
        providers.retain(|(kind, _)| Some(*kind) == highest_rank);
        providers.dedup();
        let sources = || providers.iter().map(|(_, source)| source);
        if !sources().any(|one| sources().any(|other| one.differs_from(other))) {
            return Ok(String::new());
        }
        let mut pools = BTreeSet::from_iter(sources().map(|source| source.pool.clone()));
        let worker = WorkerLabel::parse(sender).worker;
        let own = self.collect_from("", |view| {
            has_worker(view, worker).then(|| view.name().to_owned())
        });
        own.iter().find_map(|pool| pools.take(pool)).ok_or_else(|| {
            format!(
                "tool {tool} is ambiguous, because the pools {} have different code for it; hint: choose one with pool= or --pool, or rename the tool",
                Vec::from_iter(pools).join(" and ")
            )
        })
    }

    /// The overlaps that a pool would create if the nodes ran it with these tools.
    pub(super) fn new_overlaps(&self, source: &CodeSource, tools: &[ToolSpec]) -> Overlaps {
        let mut added = BTreeSet::from_iter(tools.iter().map(|spec| spec.name.clone()));
        added.retain(|tool| tool != ANY_TOOL && self.tool_spec(tool, &source.pool).is_none());
        let mut overlaps = Overlaps::default();
        self.read_pools(|view| {
            for spec in view.specs().filter(|spec| added.contains(&spec.name)) {
                if is_rival(view, source) {
                    let shared = overlaps.0.entry(view.name().to_owned()).or_default();
                    shared.insert(spec.name.clone());
                }
            }
        });
        overlaps
    }

    /// Loads a pool's new adapter in a worker that gets no calls, and fails if it would create an overlap. A pool whose
    /// tools this node can't find out passes, because a pool may be added before its adapter is installed.
    pub(super) async fn check_overlaps(&self, settings: &PoolSettings) -> Result<(), Failure> {
        let source = CodeSource::of(settings, PoolKind::Managed);
        let rivals = self.collect_from("", |view| is_rival(view, &source).then_some(()));
        let missing_labels =
            labels::missing(&self.replica.settings.node.labels, &settings.placement);
        let runs_here = !settings.is_fleet() && settings.size > 0 && missing_labels.is_empty();
        // A custom command may not know the protocol of one-shot workers.
        if rivals.is_empty() || !runs_here || !settings.command.is_empty() {
            return Ok(());
        }
        let started = tokio::time::timeout(PROBE_TIMEOUT, self.pools.start_check_worker(settings));
        let Ok(Ok(worker)) = started.await else {
            return Ok(());
        };
        let refusal = self.new_overlaps(&source, worker.tools()).refusal();
        worker.stop().await;
        refusal.map_or(Ok(()), |reason| Err(Failure::Refused(reason)))
    }
}

/// Whether a pool has the rank of one that the nodes run, but different code.
fn is_rival(view: &dyn PoolView, source: &CodeSource) -> bool {
    view.kind() == PoolKind::Managed && view.code_source().differs_from(source)
}

/// Whether a worker belongs to a pool. A replaced worker is no longer listed, but a node's own have their pool in their id.
fn has_worker(view: &dyn PoolView, worker: &str) -> bool {
    worker.starts_with(&format!("{}-{}.", view.name(), view.node()))
        || view.workers().iter().any(|(id, _)| id == worker)
}
