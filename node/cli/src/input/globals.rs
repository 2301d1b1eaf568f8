//! Options of all commands: endpoints, principal, timeout and output format.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use snakepit_client::Consistency;

use super::arguments::duration;
use crate::output::Format;

/// Set on each option, because clap's `next_help_heading` would also apply to arguments declared after these.
const HEADING: &str = "Global options";

/// Options of all commands.
#[derive(Clone, Debug, Args)]
pub(crate) struct Globals {
    /// Comma-separated node addresses, a connection string, or a file that contains either [default: the connection
    /// string saved by `snakepit login`, or 127.0.0.1:7001,7002,7003]
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        env = "SNAKEPIT_ENDPOINTS",
        // It may contain a token.
        hide_env_values = true,
        value_name = "HOST:PORT,…"
    )]
    pub endpoints: Option<String>,
    /// Authenticate with the node key in this file instead of as a user; grants full access
    #[arg(long, global = true, help_heading = HEADING, value_name = "FILE")]
    pub node_key: Option<PathBuf>,
    /// Caller name to record in the audit log [env: SNAKEPIT_PRINCIPAL] [default: your user name]
    // clap does not read the variable: it would also set the filter of `log replay`, which has the same name.
    #[arg(long, global = true, help_heading = HEADING, value_name = "NAME")]
    pub principal: Option<String>,
    /// Timeout for each request, including retries
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        default_value = "30s",
        value_parser = duration,
        value_name = "TIME"
    )]
    pub timeout: Duration,
    /// Whether the user has set --timeout. Then commands wait for a cluster that does not run yet.
    #[arg(skip)]
    pub is_timeout_given: bool,
    /// Whether the command is `cluster join` with an explicit `--wait`.
    #[arg(skip)]
    pub is_join_wait_given: bool,
    /// Whether the command is `calls` with an explicit `--since`.
    #[arg(skip)]
    pub is_calls_since_given: bool,
    /// Read consistency level; without a quorum, a node serves only `stale` reads
    #[arg(
        long,
        global = true,
        help_heading = HEADING,
        default_value = "linearizable",
        value_name = "LEVEL"
    )]
    pub consistency: ConsistencyArg,
    /// Output format
    #[arg(
        short,
        long,
        global = true,
        help_heading = HEADING,
        default_value = "table",
        value_name = "FORMAT"
    )]
    pub output: Format,
    /// Show all table columns, and truncate less text
    #[arg(long, global = true, help_heading = HEADING)]
    pub wide: bool,
}

/// Consistency of reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum ConsistencyArg {
    /// Reads see all earlier writes
    Linearizable,
    /// Like linearizable, provided that the nodes' clocks run at nearly the same rate
    Lease,
    /// Reads may miss the latest writes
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
