//! The workers of new nodes: their options, and waiting for them to start. Broken pools are reported, but do not stop
//! the cluster.

use std::time::Duration;

use snakepit_admin::pools::{
    CLUSTER_ORIGIN, PoolStatus, Readiness, broken_pool, fetch, wait_for_workers,
};
use snakepit_client::Client;
use snakepit_local::inherit::Setting;
use snakepit_local::python::{self, folder_of};
use snakepit_local::{ADAPTER, POOL, PoolSpec};
use tokio::time::Instant;

use crate::output::warn;
use crate::{Error, Result, note};

/// Time until the first progress message.
const FIRST_NOTE: Duration = Duration::from_secs(3);
/// Time between progress messages.
const NEXT_NOTE: Duration = Duration::from_secs(15);

/// Wait until each pool has a worker or a problem on each of its nodes. The nodes enforce a startup timeout.
pub(super) async fn wait(client: &Client) -> Result<Vec<PoolStatus>> {
    let mut next = Instant::now() + FIRST_NOTE;

    let progress = |pools: &[PoolStatus]| {
        if Instant::now() < next {
            return;
        }
        next = Instant::now() + NEXT_NOTE;
        for pool in pools {
            if let Readiness::Starting(time) = pool.readiness() {
                let name = &pool.name;
                note!(
                    "the nodes are ready; the workers of pool {name} are still starting ({time} so far)"
                );
            }
        }
    };
    wait_for_workers(|| fetch(client, |_| {}), None, progress).await
}

/// Print a warning for each pool without workers. If the command line configures the default pool, return the error of
/// that pool instead.
pub(super) fn report_broken(pools: &[PoolStatus], is_configured: bool) -> Option<Error> {
    let mut default_error = None;
    for pool in pools {
        let Readiness::Broken(reason) = pool.readiness() else {
            continue;
        };
        let name = &pool.name;
        let remedy = match pool.origin == CLUSTER_ORIGIN {
            true => format!(
                "change it with `snakepit pool set {name} …`, or remove it with `snakepit pool rm {name}`"
            ),
            false => "the cluster runs without this pool; to change its adapter, use `snakepit cluster down` and then `snakepit cluster up --adapter …`".to_owned(),
        };
        let error = broken_pool(name, &reason, &remedy);
        if is_configured && name == POOL {
            default_error = Some(error);
        } else {
            warn(&error);
        }
    }
    default_error
}

/// Default number of workers on each node.
pub(super) const WORKERS: u32 = 2;

#[derive(Debug, clap::Args)]
pub(super) struct PoolArgs {
    /// Number of workers per node [default: 2]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=256), value_name = "N")]
    pub workers: Option<u32>,
    /// Number of concurrent calls per worker; more than one run on threads [default: 1]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024), value_name = "N")]
    slots: Option<u32>,
    /// Adapter (Python module or class with tools) for the workers to load [default: snakepit.demo.showcase]
    #[arg(long, value_name = "PKG.MOD[.CLASS]")]
    pub adapter: Option<String>,
    /// Python interpreter for the workers [default: SNAKEPIT_PYTHON, the virtual environment that snakepit is installed
    /// in, or python3]
    #[arg(long, value_name = "PROGRAM")]
    python: Option<String>,
}

impl PoolArgs {
    /// Whether any of these options was passed.
    pub fn is_given(&self) -> bool {
        !self.settings().is_empty()
    }

    /// The settings of the default pool that these options choose.
    pub fn settings(&self) -> Vec<Setting> {
        let options: [(bool, &[&'static str]); 4] = [
            (self.workers.is_some(), &["size"]),
            (self.slots.is_some(), &["slots", "concurrency"]),
            (self.adapter.is_some(), &["adapter", "cwd"]),
            (self.python.is_some(), &["python", "venv"]),
        ];
        let given = options.into_iter().filter(|(is_given, _)| *is_given);
        let names = given.flat_map(|(_, names)| names);
        names.map(|name| ("pool", *name)).collect()
    }

    /// The first option that asks for other workers than those of `pool`.
    pub fn find_difference(&self, pool: Option<&PoolSpec>) -> Option<&'static str> {
        let Some(pool) = pool else {
            return (self.is_given() && self.workers != Some(0))
                .then_some("--workers or --adapter");
        };
        let differences = [
            (
                "--workers",
                self.workers.is_some_and(|it| it != pool.workers),
            ),
            (
                "--adapter",
                self.adapter.as_ref().is_some_and(|it| *it != pool.adapter),
            ),
            (
                "--python",
                self.python.as_ref().is_some_and(|it| *it != pool.python),
            ),
            (
                "--slots",
                self.slots.is_some_and(|it| it != pool.slots.unwrap_or(1)),
            ),
        ];
        let difference = differences.into_iter().find(|(_, differs)| *differs);
        difference.map(|(option, _)| option)
    }

    /// The pool for each node. Options that were not passed keep their old values.
    pub async fn spec(&self, old: Option<PoolSpec>) -> Result<Option<PoolSpec>> {
        let old = old.unwrap_or_else(|| PoolSpec {
            workers: WORKERS,
            adapter: ADAPTER.to_owned(),
            python: python::default(),
            cwd: None,
            slots: None,
            has_defaults: true,
        });
        let cwd = match &self.adapter {
            Some(adapter) => folder_of(adapter),
            None => old.cwd,
        };
        let spec = PoolSpec {
            cwd,
            slots: self.slots.or(old.slots),
            has_defaults: old.has_defaults,
            workers: self.workers.unwrap_or(old.workers),
            adapter: self.adapter.clone().unwrap_or(old.adapter),
            python: self.python.clone().unwrap_or(old.python),
        };
        if spec.workers == 0 {
            return Ok(None);
        }
        match python::check(&spec.python).await {
            Ok(()) => Ok(Some(spec)),
            Err(error) if self.is_given() => Err(error),
            Err(error) => {
                note!("starting without workers: {}", error.message);
                Ok(None)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use snakepit_client::Pool;

    use super::*;

    #[test]
    fn only_the_configured_pool_is_an_error() {
        let pool = |name: &str, ready| PoolStatus {
            name: name.into(),
            nodes: vec![Pool {
                ready,
                placed: true,
                desired: 1,
                problem: "no module x; hint: install x".into(),
                ..Pool::default()
            }],
            ..PoolStatus::default()
        };
        let pools = [pool("other", 0), pool(POOL, 0)];
        let error = report_broken(&pools, true).unwrap();
        assert_eq!(error.message, "pool default has no worker: no module x");
        assert!(error.hint.unwrap().starts_with("install x; "));
        assert_eq!(report_broken(&pools, false), None);
        assert_eq!(report_broken(&[pool(POOL, 1)], true), None);
    }
}
