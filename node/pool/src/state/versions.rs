//! Workers whose code differs. Each version asks for its own jobs, and their attempts follow its rules.

use std::sync::Arc;
use std::time::Instant;

use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::{CodeVersion, PoolCapacity};
use snakepit_proto::worker as worker_proto;

use crate::call::CallResult;
use crate::job::JobRoom;
use crate::state::{DistinctSpecs, State, Worker, is_earlier_version};

impl Worker {
    /// The code identity that tells its version from others with the same specs. A node's own workers have none, because their
    /// versions overlap only briefly, and no job is handed over between them.
    pub(crate) fn external_code(&self) -> &str {
        if self.kind.is_external() {
            &self.hello.code
        } else {
            ""
        }
    }

    /// Whether its version has a tool, and isn't being replaced by one with other parameters.
    pub(crate) fn runs(&self, tool: &str) -> bool {
        self.offers(tool) && !self.outdated_tools.contains(tool)
    }
}

impl State {
    /// One ready worker of each version.
    pub(crate) fn versions(&self) -> impl Iterator<Item = &Worker> {
        let is_first = |worker: &&Worker| {
            let first = self.ready().find(|it| it.version == worker.version);
            first.is_some_and(|first| first.key() == worker.key())
        };
        let count = if self.versions_differ { usize::MAX } else { 1 };
        self.ready().filter(is_first).take(count)
    }

    /// The versions that can run jobs now. With strict affinity there are none, because a job must be able to run anywhere.
    pub(crate) fn job_rooms(&self, now: Instant) -> impl Iterator<Item = JobRoom> {
        self.versions().filter_map(move |&Worker { version, .. }| {
            let slots = self.offered_job_slots(version, now);
            (slots > 0 && !self.settings.affinity.is_strict()).then(|| JobRoom {
                pool: self.settings.name.clone(),
                version,
                slots,
                kind: self.kind,
                tools: self.job_tools(version, now),
            })
        })
    }

    /// See [`PoolView::has_earlier_workers`](crate::PoolView::has_earlier_workers).
    pub(crate) fn has_earlier_workers(&self) -> bool {
        self.workers.iter().any(|it| is_earlier_version(it.version))
    }

    /// Whether a version never gets jobs from this node.
    pub(crate) fn is_only_for_calls(&self, version: u64) -> bool {
        let mut workers = self.ready().filter(|it| it.version == version);
        self.settings.affinity.is_strict() || workers.all(Worker::is_secondary)
    }

    /// Call this after a worker has joined or left.
    pub(super) fn compare_workers(&mut self) {
        let size = |worker: &Worker| worker.connection.settings.message_bytes_max;
        let pairs = || self.workers.windows(2).map(|pair| (&pair[0], &pair[1]));
        self.workers_differ = pairs().any(|(one, other)| {
            one.tools.indexes.keys().ne(other.tools.indexes.keys()) || size(one) != size(other)
        });
        self.versions_differ = pairs().any(|(one, other)| one.version != other.version);
        self.rejections
            .retain(|(version, _)| self.workers.iter().any(|it| it.version == *version));
        // External processes are not replaced, so their versions may differ forever.
        let own = self.regular().filter(|worker| !worker.kind.is_external());
        let Some(newest) = own.max_by_key(|it| it.key()).map(|it| it.tools.clone()) else {
            return;
        };
        let is_outdated = |old: &&ToolSpec| {
            let new = newest.spec(&old.name);
            new.is_some_and(|new| new.input_schema_json != old.input_schema_json)
        };
        for worker in &mut self.workers {
            worker.outdated_tools.clear();
            if !Arc::ptr_eq(&worker.tools, &newest) {
                let outdated = worker.tools.specs.iter().filter(is_outdated);
                worker
                    .outdated_tools
                    .extend(outdated.map(|spec| spec.name.clone()));
            }
        }
    }

    /// Note whether a version could run a job. Each claim counts towards a rate limit, so after a rejection, other versions
    /// should get that tool's jobs first.
    pub(super) fn record_acceptance(
        &mut self,
        version: u64,
        tool: &str,
        result: &worker_proto::Result,
    ) {
        let is_rejected = result.error.as_ref().is_some_and(|error| {
            let is_blocked =
                error.suspension.is_some() && CallResult::of_answer(result) == CallResult::Raised;
            is_blocked || error.rejects_arguments()
        });
        if !is_rejected {
            self.rejections.retain(|it| it.0 != version || it.1 != tool);
        } else if self
            .spec(tool)
            .and_then(|it| it.durable)
            .is_some_and(|it| it.rate_runs > 0)
        {
            self.rejections.insert((version, tool.to_owned()));
        }
    }

    /// Add the versions to a report that has the pool's tools. No spec may be left out, because other nodes would use the
    /// newest one in its place. So their size is limited when an external worker is admitted.
    pub(crate) fn report_versions(&self, report: &mut PoolCapacity) {
        let mut variants = DistinctSpecs::default();
        for worker in self.versions() {
            let mut version = CodeVersion {
                code: worker.external_code().to_owned(),
                ..CodeVersion::default()
            };
            let mut undeclared_tools = Vec::new();
            for (index, newest) in (0..).zip(&report.tools) {
                if !worker.runs(&newest.name) {
                    version.missing_tools.push(index);
                } else if worker.tools.spec(&newest.name).is_none() {
                    undeclared_tools.push(index);
                }
            }
            let specs = worker.tools.indexes.values();
            let own_variants = specs
                .map(|index| &worker.tools.specs[*index])
                .filter(|spec| worker.runs(&spec.name) && self.spec(&spec.name) != Some(spec))
                .map(|spec| variants.insert(spec) as u32);
            let only_calls = self.is_only_for_calls(worker.version);
            // Nodes of 0.10.0 read the code identities from this list.
            if !only_calls && !version.code.is_empty() {
                report.versions.push(version.clone());
            }
            report.all_versions.push(CodeVersion {
                id: worker.version,
                variants: own_variants.collect(),
                undeclared_tools,
                only_calls,
                ..version
            });
        }
        report.tool_variants = variants.specs.into_iter().cloned().collect();
    }
}
