//! The options for the workers of new nodes.

use snakepit_local::python::{self, folder_of};
use snakepit_local::{ADAPTER, PoolSpec};

use crate::{Result, note};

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
    /// Whether an option configures the workers.
    pub fn is_given(&self) -> bool {
        self.workers.is_some()
            || self.slots.is_some()
            || self.adapter.is_some()
            || self.python.is_some()
    }

    /// The workers of each node. Options that are not given keep their old values.
    pub async fn spec(&self, old: Option<PoolSpec>) -> Result<Option<PoolSpec>> {
        let old = old.unwrap_or_else(|| PoolSpec {
            workers: WORKERS,
            adapter: ADAPTER.to_owned(),
            python: python::default(),
            cwd: None,
            slots: None,
        });
        let cwd = match &self.adapter {
            Some(adapter) => folder_of(adapter),
            None => old.cwd,
        };
        let spec = PoolSpec {
            cwd,
            slots: self.slots.or(old.slots),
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
