//! What each page gets: a client, and the fields of the address or of a form.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{self, FromRequest};
use axum::http::{Method, StatusCode};
use snakepit_client::{Client, Consistency, clock};
use snakepit_report::times::Time;

use crate::html::{Problem, Result};
use crate::links;
use crate::overview::{Overview, OverviewCache};

/// Maximum time for one request to the cluster. A page without a majority says so after this time.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Who serves the pages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Host {
    /// A node. If it dies, open pages link to the other nodes.
    Node,
    /// The command `snakepit console`. Its client finds another node by itself.
    Command,
}

/// What all pages share.
#[derive(Clone)]
pub(crate) struct Console {
    pub client: Arc<dyn Fn() -> Client + Send + Sync>,
    pub host: Host,
    pub overview: Arc<OverviewCache>,
}

/// One request of a browser.
pub(crate) struct Request {
    pub client: Client,
    pub host: Host,
    overview: Arc<OverviewCache>,
    fields: BTreeMap<String, String>,
}

impl FromRequest<Console> for Request {
    type Rejection = Problem;

    async fn from_request(request: extract::Request, console: &Console) -> Result<Self> {
        let form = match *request.method() {
            Method::POST => Bytes::from_request(request, &()).await.map_err(|_| {
                let message =
                    "the form is larger than 2 MB; hint: send large values with `snakepit call`";
                Problem::new(StatusCode::PAYLOAD_TOO_LARGE, message)
            })?,
            _ => request.uri().query().unwrap_or_default().to_owned().into(),
        };
        let fields = serde_urlencoded::from_bytes(&form);
        Ok(Self {
            client: (console.client)().with_timeout(TIMEOUT),
            host: console.host,
            overview: console.overview.clone(),
            fields: fields.map_err(|error| Problem::invalid(error.to_string()))?,
        })
    }
}

impl Request {
    /// A client that asks no leader. After one ordinary read, its node has everything that this read has seen.
    pub fn quick_client(&self) -> Client {
        self.client.clone().with_consistency(Consistency::Stale)
    }

    /// A client whose inbox also has the questions for others, if it may see them.
    pub fn inbox_client(&self) -> Client {
        match self.host {
            Host::Node => self.client.clone().with_principal(""),
            Host::Command => self.client.clone().with_whole_inbox(),
        }
    }

    /// Needs no quorum.
    pub async fn overview(&self) -> Arc<Overview> {
        let client = self.inbox_client().with_consistency(Consistency::Stale);
        self.overview.get(&client).await
    }

    /// The time in a field, in milliseconds since 1970; 0 if it is empty.
    pub fn time_ms(&self, name: &str) -> Result<u64> {
        match self.text(name).trim() {
            "" => Ok(0),
            text => parse_time_ms(text),
        }
    }

    /// The text of a field; empty if it is missing.
    pub fn text(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// The text of a search field, without the spaces that come with pasted text.
    pub fn filter(&self, name: &str) -> &str {
        match self.text(links::EXACT) {
            "" => self.text(name).trim(),
            _ => self.text(name),
        }
    }

    /// The text of a field that must not be empty.
    pub fn required(&self, name: &str) -> Result<&str> {
        match self.text(name) {
            "" => Err(Problem::invalid(format!(
                "the URL is missing the parameter {name}; hint: open this page through a link in the console"
            ))),
            text => Ok(text),
        }
    }

    /// The number in a field; 0 if it is empty.
    pub fn number(&self, name: &str) -> Result<u64> {
        let text = self.text(name);
        number(text)
            .ok_or_else(|| Problem::invalid(format!("{name} is {text:.100}; hint: use an integer")))
    }
}

/// A time in milliseconds since 1970. Pages read the cluster's clock when they get their version.
pub(crate) fn parse_time_ms(text: &str) -> Result<u64> {
    // Pages show times with this suffix.
    let time = text.trim_end_matches(" UTC").parse::<Time>();
    Ok(time.map_err(Problem::invalid)?.ms(clock::now_ms()))
}

/// A whole number, also as pages show it: with commas between its thousands. 0 for an empty text.
pub(crate) fn number(text: &str) -> Option<u64> {
    match text.trim() {
        "" => Some(0),
        text => text.replace(',', "").parse().ok(),
    }
}
