//! Paths in a local cluster's directory.

use std::path::{Path, PathBuf};

use snakepit_report::{Error, Result};

/// The directory of a local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Layout {
    dir: PathBuf,
}

impl Layout {
    /// The paths in `dir`, or in the user's default directory. They are absolute, because later commands may run in a
    /// different working directory.
    pub fn new(dir: Option<&Path>) -> Result<Self> {
        let env = |name: &str| std::env::var_os(name).map(PathBuf::from);
        let dir = dir.map(Path::to_owned).or_else(|| default_dir(env));
        let dir = dir.ok_or_else(|| {
            Error::usage("neither XDG_STATE_HOME nor HOME is set; hint: set --dir")
        })?;
        let dir = std::path::absolute(&dir).map_err(Error::file("find", &dir))?;
        Ok(Self { dir })
    }

    /// The directory itself.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The nodes and their processes.
    pub fn record(&self) -> PathBuf {
        self.dir.join("cluster.json")
    }

    /// The private key, which signs checkpoints of the log.
    pub fn signing_key(&self) -> PathBuf {
        self.dir.join("cluster.key")
    }

    /// The public key, which verifies checkpoints.
    pub fn verifying_key(&self) -> PathBuf {
        self.dir.join("cluster.pub")
    }

    /// The secret of all nodes, if other machines can connect.
    pub fn node_key(&self) -> PathBuf {
        self.dir.join("node.key")
    }

    /// The file that is locked while the record is changed.
    pub fn lock(&self) -> PathBuf {
        self.dir.join("lock")
    }

    /// The file that exists until `snakepit cluster up --from` has restored its source, whose path it holds.
    pub fn restoring(&self) -> PathBuf {
        self.dir.join("restoring")
    }

    /// The folder of a node.
    pub fn node(&self, id: u64) -> PathBuf {
        self.dir.join(format!("node-{id}"))
    }

    /// The id in the name of a node's folder; `None` for other paths.
    pub fn node_id(folder: &Path) -> Option<u64> {
        let name = folder.file_name()?.to_str()?;
        name.strip_prefix("node-")?.parse().ok()
    }

    /// The settings file of a node.
    pub fn settings(&self, id: u64) -> PathBuf {
        self.node(id).join("node.toml")
    }

    /// The log, the state and the snapshots of a node.
    pub fn data(&self, id: u64) -> PathBuf {
        self.node(id).join("data")
    }

    /// The output of a node.
    pub fn log(&self, id: u64) -> PathBuf {
        self.node(id).join("log")
    }
}

fn default_dir(env: impl Fn(&str) -> Option<PathBuf>) -> Option<PathBuf> {
    let state = env("XDG_STATE_HOME").filter(|path| path.is_absolute());
    let state = state.or_else(|| env("HOME").map(|home| home.join(".local/state")))?;
    Some(state.join("snakepit/default"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_directory_follows_xdg() {
        let with = |xdg: Option<&'static str>| {
            default_dir(move |name| match name {
                "XDG_STATE_HOME" => xdg.map(PathBuf::from),
                _ => Some(PathBuf::from("/home/x")),
            })
        };
        assert_eq!(
            with(None).unwrap(),
            Path::new("/home/x/.local/state/snakepit/default")
        );
        assert_eq!(with(Some("/s")).unwrap(), Path::new("/s/snakepit/default"));
        assert_eq!(
            with(Some("s")).unwrap(),
            Path::new("/home/x/.local/state/snakepit/default")
        );
    }
}
