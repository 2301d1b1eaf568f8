//! A node's interpreter, and its copy of the worker runtime.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde::Deserialize;
use snakepit_report::{Error, Result};

use crate::{fingerprint, programs};

/// A node's interpreter, and its copy of the worker runtime.
#[derive(Clone, Debug, Deserialize)]
pub struct Runtime {
    /// Such as `3.11`.
    pub python_version: String,
    /// What the runtime requires, such as `protobuf<8,>=7.35.1`.
    pub requirements: Vec<String>,
    pub(crate) executable: PathBuf,
    /// The interpreter itself, outside any virtual environment.
    pub(crate) base_executable: PathBuf,
    /// Relative to a virtual environment.
    pub(crate) site_packages: PathBuf,
    /// The modules and metadata of the runtime and its dependencies: their paths in a package folder, and on this node.
    pub(crate) links: BTreeMap<String, PathBuf>,
}

impl Runtime {
    /// Ask an interpreter. Call this again to notice an upgrade.
    pub async fn detect(python: &str) -> Result<Self> {
        let mut command = programs::command(python);
        command.args(["-Pc", include_str!("runtime.py")]);
        let runtime = programs::run(command).await.and_then(|output| {
            let description = output.lines().last().unwrap_or_default();
            serde_json::from_str(description).map_err(Error::failed)
        });
        runtime.map_err(|error| {
            error.after(&format!("cannot use {python}")).hint(
                "install Python 3.11 or later and Snakepit's Python package on the node, or choose another interpreter with SNAKEPIT_PYTHON on the node or with the `python` setting; `snakepit doctor` shows what is missing",
            )
        })
    }

    /// Changes with every upgrade, because the names of metadata folders contain versions.
    pub(crate) fn key(&self) -> String {
        let interpreter = [&self.executable, &self.base_executable];
        let paths = self.links.values().chain(interpreter);
        fingerprint(paths.map(|path| path.as_os_str().as_encoded_bytes()))
    }
}
