//! The context of a command: where it connects, and as whom.

use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use snakepit_admin::Connect;
use snakepit_admin::members::Members;
use snakepit_client::{Access, Client, ClientOptions, ConnectionString, Endpoint, local_user};
use snakepit_evidence::source::LogSource;
use snakepit_local::{Record, is_starting};
use snakepit_proto::transport::{NodeKeys, PublicKey};
use snakepit_report::terminal::{Stream, is_control};

use crate::input::{Globals, login};
use crate::output::print_note;
use crate::{Error, Result, note};

/// Nodes that `snakepit cluster up` starts by default.
const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7001,7002,7003";

/// The options of all commands, with the functions that use them: those here send requests, those in `output` print
/// results.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub globals: Globals,
}

impl Context {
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
        ConnectionString::load(text.unwrap_or(DEFAULT_ENDPOINTS)).map_err(Error::usage)
    }

    /// The keys in the file of --node-key, or in this one.
    fn node_keys(&self, file: Option<&Path>) -> Result<Option<NodeKeys>> {
        let path = self.globals.node_key.as_deref().or(file);
        path.map(NodeKeys::load).transpose().map_err(Error::failed)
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

    /// The events in the directory of a stopped node or a backup, or those of the running cluster.
    pub fn events_in(&self, dir: Option<&Path>) -> Result<LogSource> {
        dir.map_or_else(|| Ok(LogSource::Cluster(self.client()?)), LogSource::open)
    }

    /// For changes of the members, which may take this time.
    pub fn members(&self, wait: Duration) -> Members<'_> {
        Members {
            connect: self,
            wait,
            notes: print_note,
        }
    }

    pub fn client_with(&self, endpoints: Vec<Endpoint>, access: Access) -> Result<Client> {
        Ok(Client::new(endpoints, self.options(access))?)
    }

    fn options(&self, access: Access) -> ClientOptions {
        let variable = std::env::var_os("SNAKEPIT_PRINCIPAL");
        let variable = variable.map(|name| name.to_string_lossy().into_owned());
        let principal = self.globals.principal.clone().or(variable);
        if principal
            .as_ref()
            .is_some_and(|name| name.contains(is_control))
        {
            static WARNED: Once = Once::new();
            WARNED.call_once(|| {
                note!("warning: the principal contains control characters, which will be recorded in the event log\nhint: check --principal and SNAKEPIT_PRINCIPAL");
            });
        }
        // The token names the user already.
        let default = || match access.has_token() {
            true => String::new(),
            false => local_user::name(),
        };
        ClientOptions {
            principal: principal.unwrap_or_else(default),
            access,
            timeout: self.globals.timeout,
            consistency: self.globals.consistency.into(),
            finds_nodes: true,
            is_starting: (!self.globals.is_timeout_given).then_some(is_starting),
            ..ClientOptions::default()
        }
    }
}

impl Connect for Context {
    fn named_client(&self) -> Result<Option<Client>> {
        self.names_endpoints().then(|| self.client()).transpose()
    }

    fn client_at(&self, record: &Record, endpoints: Vec<Endpoint>) -> Result<Client> {
        let keys = self.node_keys(record.node_key.as_deref())?;
        self.client_with(endpoints, keys.map_or_else(Access::default, Access::node))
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
