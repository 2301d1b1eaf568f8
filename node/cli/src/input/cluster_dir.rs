//! The option that names the directory of a local cluster.

use std::path::PathBuf;

use snakepit_admin::Connect as _;
use snakepit_client::Client;
use snakepit_local::{Layout, NodeRecord, Record};

use super::login;
use crate::{Context, Result};

/// The directory of a local cluster.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ClusterDir {
    /// Directory of the local cluster [default: snakepit/default in your state directory]
    #[arg(long, env = "SNAKEPIT_CLUSTER_DIR", value_name = "DIR")]
    dir: Option<PathBuf>,
}

impl ClusterDir {
    /// Whether the user has chosen no directory.
    pub fn is_default(&self) -> bool {
        self.dir.is_none()
    }

    pub fn layout(&self) -> Result<Layout> {
        Layout::new(self.dir.as_deref())
    }

    /// The option that other commands need to find the same directory; empty if they need none.
    pub fn option(&self) -> String {
        let variable = std::env::var_os("SNAKEPIT_CLUSTER_DIR");
        match &self.dir {
            Some(dir) if variable.is_none() => format!(" --dir {}", dir.display()),
            _ => String::new(),
        }
    }

    /// A client for the cluster in this directory, and its nodes. If --endpoints is given or the directory has no
    /// cluster, the client uses the endpoints, and no nodes are known. The same applies if there is a login, and no
    /// directory is chosen.
    pub fn connect(&self, context: &Context) -> Result<(Client, Vec<NodeRecord>)> {
        let is_elsewhere = context.names_endpoints() || (self.is_default() && login::exists());
        if !is_elsewhere && let Some(record) = Record::find(&self.layout()?)? {
            return Ok((context.client_of(&record)?, record.nodes));
        }
        Ok((context.client()?, Vec::new()))
    }
}
