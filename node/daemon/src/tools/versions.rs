//! The versions of a tool that are connected anywhere in the cluster.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use snakepit_pool::{PoolView, Provider, ToolCall};

use super::Catalog;

/// A [version of a tool](snakepit_pool::ToolVersion) in one pool on one node.
pub(crate) struct Version<T> {
    pub(crate) node: u64,
    pub(crate) pool: String,
    pub(crate) id: u64,
    pub(crate) code: String,
    pub(crate) only_calls: bool,
    /// Whether its pool is one of those that get the work in question.
    pub(crate) is_eligible: bool,
    /// What the caller has read from its spec.
    pub(crate) value: T,
}

impl<T> Version<T> {
    /// Whether it could get the job in question.
    pub(crate) fn takes_job(&self) -> bool {
        self.is_eligible && !self.only_calls
    }
}

impl Catalog {
    /// All versions of a tool, for work that names this `pool`. Those of a node that has just missed a poll still count, because
    /// waiting for them is safer than failing a job or retrying it on other code.
    pub(crate) fn versions<T>(
        &self,
        tool: &str,
        pool: &str,
        read: impl Fn(Provider<'_>) -> T,
    ) -> Vec<Version<T>> {
        let (mut versions, mut highest) = (Vec::new(), None);
        let mut add = |view: &dyn PoolView| {
            let Some(newest) = view.provider(tool) else {
                return;
            };
            let priority = (pool.is_empty() || view.name() == pool).then(|| newest.priority());
            highest = highest.max(priority);
            view.read_versions(tool, &mut |it| {
                let version = Version {
                    node: view.node(),
                    pool: view.name().to_owned(),
                    id: it.id,
                    code: it.code.to_owned(),
                    only_calls: it.only_calls,
                    is_eligible: priority.is_some(),
                    value: read(it.provider),
                };
                versions.push((priority, version));
            });
        };
        self.read_pools(&mut add);
        self.peers.read_unresponsive_pools(add);
        let versions = versions.into_iter().map(|(priority, version)| Version {
            is_eligible: version.is_eligible && priority == highest,
            ..version
        });
        versions.collect()
    }

    /// The code identities of the external workers that could run a job of the tool.
    pub(crate) fn external_codes(&self, tool: &str, pool: &str) -> BTreeSet<String> {
        let versions = self.versions(tool, pool, |_| ()).into_iter();
        let identified = versions.filter(|it| it.takes_job() && !it.code.is_empty());
        identified.map(|it| it.code).collect()
    }

    /// Copies of a call, one for each version that may accept arguments which others reject. `rejected_by` is the code identity
    /// of a worker that has rejected them, if it is known.
    pub(crate) fn for_other_versions(&self, call: &ToolCall, rejected_by: &str) -> Vec<ToolCall> {
        let schema = |tool: Provider<'_>| tool.spec.map(|spec| spec.input_schema_json.clone());
        let mut versions = self.versions(call.tool(), &call.pool, schema);
        let mut seen = BTreeSet::new();
        versions.retain(|it| it.is_eligible && seen.insert((it.code.clone(), it.value.clone())));
        if versions.len() < 2 {
            return Vec::new();
        }
        versions.retain(|it| it.code.is_empty() || it.code != rejected_by);
        let copy = |version: Version<_>| ToolCall {
            pool: version.pool,
            version: version.id,
            ..call.clone()
        };
        versions.into_iter().map(copy).collect()
    }
}

/// The [view](snakepit_raft::Workers::view) of the version `own`, which is among these.
pub(crate) fn view_of<T>(own: u64, versions: &[Version<T>]) -> u64 {
    let for_jobs = versions.iter().filter(|it| !it.only_calls);
    let known = BTreeSet::from_iter(for_jobs.map(|it| (&it.pool, it.id, &it.code)));
    BuildHasherDefault::<DefaultHasher>::default()
        .hash_one((own, known))
        .max(1)
}
