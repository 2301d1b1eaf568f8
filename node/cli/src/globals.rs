//! Options of all commands: endpoints, principal, timeout and output format.

use std::path::{Path, PathBuf};
use std::sync::Once;
use std::time::Duration;

use clap::{Args, ValueEnum};
use snakepit_client::{Access, Client, ClientOptions, ConnectionString, Consistency, Endpoint};
use snakepit_evidence::terminal::{Stream, is_control};
use snakepit_node::user;
use snakepit_proto::transport::{NodeKeys, PublicKey};

use crate::arguments::duration;
use crate::cluster::record;
use crate::output::Format;
use crate::{CliError, Result, login, note};

/// Nodes that `snakepit cluster up` starts by default.
const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7001,7002,7003";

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

/// The options of all commands, with the functions that use them: those here send requests, those in `output.rs` print
/// results.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub globals: Globals,
    /// Whether tables have colours.
    pub is_styled: bool,
}

impl Context {
    /// Use colours if standard output is a terminal and NO_COLOR is not set.
    pub fn new(globals: Globals) -> Self {
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Self {
            globals,
            is_styled: Stream::Output.is_terminal() && !is_plain,
        }
    }

    /// Whether the user has set --endpoints or `SNAKEPIT_ENDPOINTS`.
    pub fn names_endpoints(&self) -> bool {
        self.globals.endpoints.is_some()
    }

    /// Where the user wants to connect: to the nodes of --endpoints, of the login, or of a cluster on this machine.
    fn connection_string(&self) -> Result<ConnectionString> {
        let login = match self.names_endpoints() {
            true => None,
            false => login::read()?,
        };
        let text = self.globals.endpoints.as_deref().or(login.as_deref());
        ConnectionString::load(text.unwrap_or(DEFAULT_ENDPOINTS)).map_err(CliError::usage)
    }

    /// The keys in the file of --node-key, or in this one.
    fn node_keys(&self, file: Option<&Path>) -> Result<Option<NodeKeys>> {
        let path = self.globals.node_key.as_deref().or(file);
        path.map(NodeKeys::load)
            .transpose()
            .map_err(CliError::failed)
    }

    /// The public key of the cluster that the user wants to connect to, if it is known.
    pub fn public_key(&self) -> Result<Option<PublicKey>> {
        match self.node_keys(None)? {
            Some(keys) => Ok(keys.public_keys().first().copied()),
            None => Ok(self.connection_string()?.key()),
        }
    }

    /// A client for the endpoints that the user has set, or for the default ones.
    pub fn client(&self) -> Result<Client> {
        let string = self.connection_string()?;
        let access = match self.node_keys(None)? {
            Some(keys) => Access::node(keys),
            None => string.access()?,
        };
        let mut options = self.options(access);
        // A script with its own endpoints may start together with its cluster.
        let has_endpoints = self.names_endpoints() || login::read()?.is_some();
        if has_endpoints && !Stream::Error.is_terminal() && options.is_starting.is_some() {
            options.is_starting = Some(keep_waiting);
        }
        Ok(Client::new(string.endpoints, options)?)
    }

    /// A client for a cluster with nodes on this machine. They know the user, unless the cluster has a node key.
    pub fn client_for(&self, endpoints: Vec<Endpoint>, node_key: Option<&Path>) -> Result<Client> {
        let keys = self.node_keys(node_key)?;
        let access = keys.map_or_else(Access::default, Access::node);
        self.client_with(endpoints, access)
    }

    pub fn client_with(&self, endpoints: Vec<Endpoint>, access: Access) -> Result<Client> {
        Ok(Client::new(endpoints, self.options(access))?)
    }

    fn options(&self, access: Access) -> ClientOptions {
        let variable = || {
            Some(
                std::env::var_os("SNAKEPIT_PRINCIPAL")?
                    .to_string_lossy()
                    .into(),
            )
        };
        let principal = self.globals.principal.clone().or_else(variable);
        if principal
            .as_ref()
            .is_some_and(|name| name.contains(is_control))
        {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| {
                note!("warning: the principal has control characters, which the event log keeps\nhint: check --principal and SNAKEPIT_PRINCIPAL");
            });
        }
        // The token names the user already.
        let default = || match access.has_token() {
            true => String::new(),
            false => user::name(),
        };
        ClientOptions {
            principal: principal.unwrap_or_else(default),
            access,
            timeout: self.globals.timeout,
            consistency: self.globals.consistency.into(),
            finds_nodes: true,
            is_starting: (!self.globals.is_timeout_given).then_some(record::is_starting),
            ..ClientOptions::default()
        }
    }
}

/// Say once that nothing listens at the endpoints, and wait for a cluster all the same.
fn keep_waiting() -> bool {
    static SAID: Once = Once::new();
    SAID.call_once(|| {
        note!("no cluster runs here yet, so this command waits for one\nhint: start one with `snakepit cluster up`");
    });
    true
}
