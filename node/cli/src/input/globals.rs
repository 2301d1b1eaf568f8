//! Options of all commands: endpoints, principal, timeout and output format.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use snakepit_client::Consistency;

use super::arguments::duration;
use crate::output::Format;

/// Options of all commands.
#[derive(Clone, Debug, Args)]
pub(crate) struct Globals {
    /// Addresses of one or more nodes of the cluster, separated by commas, or a connection string, or the path of a file
    /// with one of them [default: the string of `snakepit login`, or 127.0.0.1:7001,7002,7003]
    #[arg(
        long,
        global = true,
        env = "SNAKEPIT_ENDPOINTS",
        // It may contain a token.
        hide_env_values = true,
        value_name = "HOST:PORT,…"
    )]
    pub endpoints: Option<String>,
    /// Connect as a node, with the node key in this file. This allows everything, without a user
    #[arg(long, global = true, value_name = "FILE")]
    pub node_key: Option<PathBuf>,
    /// Name of the caller in the audit log [env: SNAKEPIT_PRINCIPAL] [default: the user's name]
    // clap does not read the variable: it would also set the filter of `log replay`, which has the same name.
    #[arg(long, global = true, value_name = "NAME")]
    pub principal: Option<String>,
    /// Maximum time for a request, including retries
    #[arg(long, global = true, default_value = "30s", value_parser = duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Whether the user has set --timeout. Then commands wait for a cluster that does not run yet.
    #[arg(skip)]
    pub is_timeout_given: bool,
    /// Consistency of reads; a node without a majority answers only `stale` reads
    #[arg(
        long,
        global = true,
        default_value = "linearizable",
        value_name = "LEVEL"
    )]
    pub consistency: ConsistencyArg,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub output: Format,
    /// Show all columns of tables, and longer texts
    #[arg(long, global = true)]
    pub wide: bool,
}

/// Consistency of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConsistencyArg {
    /// A read sees all earlier writes
    Linearizable,
    /// The same, if the clocks of the nodes run at nearly the same speed
    Lease,
    /// A read may miss the latest writes
    Stale,
}

impl From<ConsistencyArg> for Consistency {
    fn from(argument: ConsistencyArg) -> Self {
        match argument {
            ConsistencyArg::Linearizable => Self::Linearizable,
            ConsistencyArg::Lease => Self::Lease,
            ConsistencyArg::Stale => Self::Stale,
        }
    }
}
