//! What every command gets: the global options, with methods to connect and to print results as they specify.

use std::path::Path;
use std::sync::Once;
use std::time::Duration;

use serde::Serialize;
use snakepit_admin::Connect;
use snakepit_admin::members::Members;
use snakepit_client::{Access, Client, ClientOptions, ConnectionString, Endpoint, local_user};
use snakepit_evidence::source::LogSource;
use snakepit_local::{Record, is_starting};
use snakepit_proto::transport::{NodeKeys, PublicKey};
use snakepit_report::terminal::Stream;

use crate::input::{Globals, login};
use crate::output::list::List;
use crate::output::{Cell, Column, Format, Tone, line, lines, object, print_note, table, titled};
use crate::{Error, Result, note};

/// Nodes that `snakepit cluster up` starts by default.
const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7001,7002,7003";

/// The global options of a command.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    pub globals: Globals,
}

impl Context {
    /// Whether the user has set --endpoints or `SNAKEPIT_ENDPOINTS`.
    pub fn names_endpoints(&self) -> bool {
        self.globals.endpoints.is_some()
    }

    /// Where to connect: to --endpoints, else to the saved login, else to the default ports on this machine.
    fn connection_string(&self) -> Result<ConnectionString> {
        let login = match self.names_endpoints() {
            true => None,
            false => login::read()?,
        };
        let text = self.globals.endpoints.as_deref().or(login.as_deref());
        ConnectionString::load(text.unwrap_or(DEFAULT_ENDPOINTS)).map_err(Error::usage)
    }

    /// The node keys from --node-key, or else from `file`.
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

    /// The user whose token the command sends, if it sends one.
    pub fn token_user(&self) -> Option<String> {
        if self.globals.node_key.is_some() {
            return None;
        }
        let access = self.connection_string().ok()?.access().ok()?;
        access.user().map(str::to_owned)
    }

    /// A client for the endpoints that the user has set, or for the default ones.
    pub fn client(&self) -> Result<Client> {
        let string = self.connection_string()?;
        let access = match self.node_keys(None)? {
            Some(keys) => Access::node(keys),
            None => string.access()?,
        };
        let mut options = self.options(access);
        // A script with its own endpoints may start at the same time as its cluster.
        let has_endpoints = self.names_endpoints() || login::read()?.is_some();
        if has_endpoints && !Stream::Error.is_terminal() && options.is_starting.is_some() {
            options.is_starting = Some(keep_waiting);
        }
        Ok(Client::new(string.endpoints, options)?)
    }

    /// Like [`Self::client`], for a command that works with relative times or shows ages.
    pub async fn client_with_clock(&self) -> Result<Client> {
        let client = self.client()?;
        client.read_clock().await?;
        Ok(client)
    }

    /// The events in the directory of a stopped node or a backup, or those of the running cluster, whose clock this reads.
    pub async fn events_in(&self, dir: Option<&Path>) -> Result<LogSource> {
        match dir {
            Some(dir) => LogSource::open(dir),
            None => Ok(LogSource::Cluster(self.client_with_clock().await?)),
        }
    }

    /// A handle for membership changes, which wait up to `wait`.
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

/// Warn once that nothing listens at the endpoints, and keep waiting for a cluster.
fn keep_waiting() -> bool {
    static SAID: Once = Once::new();
    SAID.call_once(|| {
        note!("no cluster runs here yet, so this command waits for one\nhint: start one with `snakepit cluster up`");
    });
    true
}

/// Printing results.
impl Context {
    pub fn is_json(&self) -> bool {
        self.globals.output == Format::Json
    }

    /// Print a table, or an array of JSON objects.
    pub fn table<'a, T: 'a>(
        &self,
        columns: &[Column<T>],
        items: impl IntoIterator<Item = &'a T>,
    ) -> Result {
        let titles: Vec<_> = columns.iter().map(|(title, ..)| *title).collect();
        self.table_of(&titles, columns, items)
    }

    /// Like [`Self::table`], but without --wide, a table has only the columns with these titles.
    pub fn table_of<'a, T: 'a>(
        &self,
        titles: &[&str],
        columns: &[Column<T>],
        items: impl IntoIterator<Item = &'a T>,
    ) -> Result {
        let mut list = self.list(titles, columns);
        items.into_iter().try_for_each(|item| list.push(item))?;
        list.finish()
    }

    /// Like [`Self::table`], for items that need not fit into memory.
    pub fn stream_table<T>(
        &self,
        columns: &[Column<T>],
        mut items: impl Iterator<Item = Result<T>>,
    ) -> Result {
        let titles: Vec<_> = columns.iter().map(|(title, ..)| *title).collect();
        let mut list = self.list(&titles, columns);
        items.try_for_each(|item| list.push(&item?))?;
        list.finish()
    }

    /// Begin a list that looks like that of [`Self::table_of`].
    pub fn list<T>(&self, titles: &[&str], columns: &[Column<T>]) -> List<T> {
        if self.is_json() {
            return List::json(columns.to_vec());
        }
        let is_wide = self.globals.wide;
        let is_shown =
            |(title, ..): &&Column<T>| !title.is_empty() && (is_wide || titles.contains(title));
        let shown = columns.iter().filter(is_shown).copied();
        List::table(shown.collect(), self.style())
    }

    /// Use colours if standard output is a terminal and NO_COLOR is not set.
    fn style(&self) -> table::Style {
        let is_plain = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        table::Style {
            has_colours: Stream::Output.is_terminal() && !is_plain,
            is_wide: self.globals.wide,
        }
    }

    /// Print the titles and values of one object, one pair per line, or a JSON object.
    pub fn record<T>(&self, columns: &[Column<T>], item: &T) -> Result {
        if self.is_json() {
            return self.json(&object(columns, item));
        }
        self.fields(titled(columns, item))
    }

    /// Print names and values, one pair per line.
    pub fn fields<'a>(&self, fields: impl IntoIterator<Item = (&'a str, Cell)>) -> Result {
        let rows = fields.into_iter().map(|(name, mut cell)| {
            if matches!(cell.tone, Tone::Number | Tone::Long | Tone::Value) {
                cell.tone = Tone::Plain;
            }
            cell.short = None;
            vec![Cell::toned(name, Tone::Dim), cell]
        });
        let layout = &mut table::Layout::default();
        table::print(&table::render(&[], rows.collect(), self.style(), layout))
    }

    /// Print indented JSON.
    pub fn json(&self, value: &impl Serialize) -> Result {
        lines(&serde_json::to_string_pretty(value).map_err(Error::failed)?)
    }

    /// Print JSON on one line.
    pub fn json_line(&self, value: &impl Serialize) -> Result {
        line(&serde_json::to_string(value).map_err(Error::failed)?)
    }

    /// Print a sentence that says what was done, or `json` if the format is JSON.
    pub fn done(&self, sentence: &str, json: &impl Serialize) -> Result {
        self.done_in_lines([sentence], json)
    }

    /// Like [`Self::done`], with several lines.
    pub fn done_in_lines(
        &self,
        lines: impl IntoIterator<Item = impl AsRef<str>>,
        json: &impl Serialize,
    ) -> Result {
        if self.is_json() {
            return self.json(json);
        }
        lines.into_iter().try_for_each(|text| line(text.as_ref()))
    }
}
