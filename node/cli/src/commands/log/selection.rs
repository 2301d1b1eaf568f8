//! The options that select events.

use std::path::PathBuf;

use snakepit_client::{EventFilter, EventQuery};
use snakepit_evidence::filter;

use crate::input::time_ms;
use crate::{Error, Result};

/// Selects events, and the source to read them from.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct EventOptions {
    /// Only events in this session
    #[arg(short, long, value_name = "ID")]
    pub session: Option<String>,
    /// First position to read
    #[arg(long, default_value_t = 1, value_name = "POSITION")]
    pub from: u64,
    /// Maximum number of events; 0 for all
    #[arg(long, default_value_t = 0, value_name = "N")]
    pub limit: u64,
    /// Last position to read [default: the end of the log]
    #[arg(long, value_name = "POSITION")]
    pub to: Option<u64>,
    #[command(flatten)]
    pub filters: Filters,
    /// Read from a backup (a directory or an s3:// URL) or a stopped node's data directory instead of a running cluster
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// An event must match all given filters.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Filters {
    /// Only events of this kind, for example VariableSet; may be repeated
    #[arg(long = "event", value_name = "KIND")]
    events: Vec<String>,
    /// Only events for this variable
    #[arg(long, value_name = "NAME")]
    variable: Option<String>,
    /// Only events caused by this principal
    #[arg(long, value_name = "NAME")]
    principal: Option<String>,
    /// Only calls to this tool, and the changes they made
    #[arg(long, value_name = "TOOL")]
    tool: Option<String>,
    /// Only calls on this worker, and the changes they made
    #[arg(long, value_name = "ID")]
    worker: Option<String>,
    /// Only calls that ran this code, and the changes they made
    #[arg(long, value_name = "CODE")]
    code: Option<String>,
    /// Only events from requests that this node received
    #[arg(long, value_name = "ID")]
    node: Option<u64>,
    /// Only events at or after this time, for example 2026-11-26T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    since: Option<u64>,
    /// Only events before this time
    #[arg(long, value_name = "TIME", value_parser = time_ms)]
    until: Option<u64>,
    /// Only this tool call, and the changes it made
    #[arg(long, value_name = "ID")]
    call: Option<String>,
    /// Only events caused by this request
    #[arg(long, value_name = "ID")]
    request: Option<String>,
}

impl Filters {
    /// Convert the options into a filter, and check it.
    pub fn filter(self) -> Result<EventFilter> {
        let filter = EventFilter {
            events: self.events,
            variable: self.variable.unwrap_or_default(),
            principal: self.principal.unwrap_or_default(),
            tool: self.tool.unwrap_or_default(),
            worker: self.worker.unwrap_or_default(),
            node: self.node.unwrap_or_default(),
            since_ms: self.since.unwrap_or_default(),
            until_ms: self.until.unwrap_or_default(),
            call_id: self.call.unwrap_or_default(),
            request_id: self.request.unwrap_or_default(),
            code: self.code.unwrap_or_default(),
        };
        filter::check(&filter).map_err(Error::usage)?;
        Ok(filter)
    }
}

impl EventOptions {
    pub fn query(self) -> Result<EventQuery> {
        Ok(EventQuery {
            from: self.from.max(1),
            to: self.to.unwrap_or_default(),
            limit: self.limit,
            session: self.session.unwrap_or_default(),
            filter: self.filters.filter()?,
            ..Default::default()
        })
    }
}
