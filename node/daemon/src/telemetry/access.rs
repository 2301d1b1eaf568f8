//! Records denials and exports in the node's log. They aren't events, because any user could then fill the event log, which
//! is never truncated.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use snakepit_machine::Principal;
use snakepit_machine::wording::without_hint;
use snakepit_report::format::first_chars;
use tonic::{Code, Status};

use crate::locks::Locked as _;
use crate::tasks;

/// The name with which `log.level` selects these records.
const TARGET: &str = "snakepit_access";
/// The period of the rate limits.
const WINDOW: Duration = Duration::from_secs(60);
/// Maximum length of a text that a caller can choose.
const TEXT_CHARS: usize = 512;

/// What a record is about. Each user has a separate limit for each kind, and for each operation that exports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The caller could not be authenticated.
    Rejection,
    /// The caller lacks a permission.
    Denial,
    /// A bulk read of the log or of the state.
    Export,
    /// An export that `log diff` makes for each changed session. Its limit equals its last position.
    Diff,
    /// A read of one event or one call. The console and `blame` make many.
    Lookup,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Rejection => "rejection",
            Self::Denial => "denial",
            Self::Export | Self::Diff => "export",
            Self::Lookup => "lookup",
        }
    }

    fn records_per_window(self) -> u64 {
        match self {
            Self::Denial | Self::Export | Self::Diff => 600,
            Self::Rejection | Self::Lookup => 6,
        }
    }
}

/// The number of requests in the current window, by kind, user and operation. Users are authenticated, so there are few.
static COUNTS: Mutex<BTreeMap<(Kind, String, String), u64>> = Mutex::new(BTreeMap::new());

/// Who asked for what. Texts are empty if they are unknown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Access<'a> {
    pub user: &'a str,
    pub principal: &'a str,
    /// The gRPC method, or the listener if the method isn't known yet.
    pub operation: &'a str,
    pub session: &'a str,
    pub peer: Option<SocketAddr>,
}

impl<'a> Access<'a> {
    /// A request whose message was not read.
    pub(crate) fn at_gate(user: &'a str, operation: &'a str, peer: Option<SocketAddr>) -> Self {
        Self {
            user,
            principal: user,
            operation,
            session: "",
            peer,
        }
    }

    /// A request that acts for a principal.
    pub(crate) fn by(principal: &'a Principal, operation: &'a str, session: &'a str) -> Self {
        let user = principal.name.split('/').next();
        Self {
            user: user.filter(|_| principal.verified).unwrap_or_default(),
            principal: &principal.name,
            operation,
            session,
            peer: None,
        }
    }

    /// Records a failure of authentication or authorization, and ignores other errors.
    pub(crate) fn record_error(self, status: &Status) {
        match status.code() {
            Code::Unauthenticated => self.record(Kind::Rejection, status.message()),
            Code::PermissionDenied => self.record(Kind::Denial, status.message()),
            _ => {}
        }
    }

    /// Like [`Self::record_error`]. A rejection also has the user whom its token names, who may have been removed.
    pub(crate) fn record_error_of(self, claimed_user: Option<&str>, status: &Status) {
        match (claimed_user, status.code()) {
            (Some(name), Code::Unauthenticated) => {
                let detail = format!("claims to be user {name}: {}", status.message());
                self.record(Kind::Rejection, &detail);
            }
            _ => self.record_error(status),
        }
    }

    /// Writes a record, or counts it if the user is over the limit. `detail` is the reason, or what was read.
    pub(crate) fn record(self, kind: Kind, detail: &str) {
        let refusal_code = match kind {
            Kind::Rejection => Some("unauthenticated"),
            Kind::Denial => Some("permission_denied"),
            Kind::Export | Kind::Diff | Kind::Lookup => None,
        };
        if let Some(code) = refusal_code {
            metrics::counter!("snakepit_refused_requests_total", "code" => code).increment(1);
        }
        if count(kind, self.user, self.operation) > kind.records_per_window() {
            return;
        }
        let (access, user, operation) = (kind.name(), self.user, self.operation);
        let [principal, session, detail] = [self.principal, self.session, without_hint(detail)]
            .map(|text| first_chars(text, TEXT_CHARS));
        let peer = self.peer.map(|peer| peer.to_string()).unwrap_or_default();
        if refusal_code.is_some() {
            tracing::warn!(target: TARGET, access, user, principal, operation, session, peer, detail, "rejected a request");
        } else {
            tracing::info!(target: TARGET, access, user, principal, operation, session, peer, detail, "admitted a read");
        }
    }
}

/// Counts a request, and returns its number in the window. The first request of all begins the window.
fn count(kind: Kind, user: &str, operation: &str) -> u64 {
    // A caller could multiply the other limits by trying every method.
    let operation = match kind {
        Kind::Export | Kind::Diff => operation,
        Kind::Rejection | Kind::Denial | Kind::Lookup => "",
    };
    let mut counts = COUNTS.locked();
    if counts.is_empty() {
        tasks::spawn(async {
            tokio::time::sleep(WINDOW).await;
            report_suppressed();
        });
    }
    let count = counts
        .entry((kind, user.to_owned(), operation.to_owned()))
        .or_default();
    *count += 1;
    *count
}

/// Ends the window, and logs how many records were over each limit.
pub(crate) fn report_suppressed() {
    let counts = std::mem::take(&mut *COUNTS.locked());
    for ((kind, user, operation), count) in counts {
        let access = kind.name();
        match (count.saturating_sub(kind.records_per_window()), kind) {
            (0, _) => {}
            (suppressed, Kind::Lookup) => {
                tracing::info!(target: TARGET, access, user, operation, suppressed, "omitted records")
            }
            (suppressed, _) => {
                tracing::warn!(target: TARGET, access, user, operation, suppressed, "omitted records")
            }
        }
    }
}
