//! What a caller says about its request besides the message. Headers have the same names in all protocols.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use hyper::HeaderMap;
use snakepit_machine::{
    ID_BYTES_MAX, Principal, RowsError, RowsExt as _, SessionConfig, UserRow, glob,
};
use snakepit_pool::CallContext;
use snakepit_proto::headers;
use snakepit_proto::values::Arrays;
use snakepit_raft::Consistency;
use snakepit_storage::StateStore;

use crate::failure::{Failure, check_length};
use crate::gate::roles_keep_to_own_jobs;
use crate::telemetry::correlation;
use crate::telemetry::trace::TraceContext;

/// A request ends a tenth of its timeout before the caller's deadline, but at most this much earlier. At the deadline
/// itself, the caller would stop waiting and not learn whether the request took effect.
const DEADLINE_MARGIN_MAX: Duration = Duration::from_millis(100);

/// Values of the header [`headers::CONSISTENCY`].
const CONSISTENCIES: [(&str, Consistency); 3] = [
    ("linearizable", Consistency::Linearizable),
    ("lease", Consistency::Lease),
    ("stale", Consistency::Stale),
];
/// Values of the header [`headers::ARRAYS`].
const ARRAYS: [(&str, Arrays); 2] = [("json", Arrays::Json), ("raw", Arrays::Raw)];

/// The ids of the sessions for jobs without one begin with this.
pub(crate) const JOBS_PREFIX: &str = "jobs:";

/// The mark of the sessions that nodes create for jobs. Clients can create sessions with the same ids, and these are
/// ordinary ones. But in all releases, clients give this time in whole seconds, and nobody can change it later.
pub(crate) const JOBS_CONFIG: SessionConfig = SessionConfig {
    enable_caching: false,
    cache_ttl_ms: 1,
    enable_telemetry: false,
};

/// Whether a session has [`JOBS_CONFIG`]. `None` if it does not exist.
pub(crate) fn has_jobs_mark(
    store: &StateStore,
    session_id: &str,
) -> Result<Option<bool>, RowsError> {
    let cached = store.cached_rows().session(session_id);
    let session = cached.or_else(|_| store.rows().session(session_id))?;
    Ok(session.map(|session| session.config == JOBS_CONFIG))
}

/// The session that keeps the jobs which a user has submitted without one. Callers without a token have no name.
pub(crate) fn jobs_session(user: &str) -> String {
    match user {
        "" => format!("{JOBS_PREFIX}local"),
        // This user must not get the session of all callers without a token. No name has an underscore.
        "local" => format!("{JOBS_PREFIX}local_"),
        user => format!("{JOBS_PREFIX}{user}"),
    }
}

/// A user whom this node has verified, for example by a token. The check of a connection adds it to the extensions of
/// each request.
#[derive(Clone, Default)]
pub struct VerifiedUser {
    /// The name of the user.
    pub name: String,
    /// The names of the user's roles.
    pub roles: Vec<String>,
    /// Patterns of the sessions that the user may use; empty: all sessions.
    pub sessions: Vec<String>,
    /// Tells which sessions keep the jobs of users. `None` if this user may use those of all.
    pub store: Option<Arc<StateStore>>,
}

impl fmt::Debug for VerifiedUser {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {:?} {:?}", self.name, self.roles, self.sessions)
    }
}

impl PartialEq for VerifiedUser {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.roles, &self.sessions) == (&other.name, &other.roles, &other.sessions)
    }
}

impl VerifiedUser {
    /// The name of callers with the node key. No row has it.
    pub(crate) const NODE_KEY: &str = "node-key";

    pub(crate) fn of_row(name: &str, row: &UserRow) -> Self {
        Self {
            name: name.to_owned(),
            roles: row.roles.clone(),
            sessions: row.sessions.clone(),
            store: None,
        }
    }

    /// The same user, kept out of the sessions for the jobs of others if its roles demand this.
    pub(crate) fn in_store(self, store: &Arc<StateStore>) -> Self {
        Self {
            store: roles_keep_to_own_jobs(&self.roles).then(|| store.clone()),
            ..self
        }
    }

    /// Whether the user may use a session. Data that belongs to no session is allowed.
    pub(crate) fn may_use(&self, session_id: &str) -> bool {
        let matches = |pattern: &String| glob::matches(pattern, session_id);
        (session_id.is_empty() || self.sessions.is_empty() || self.sessions.iter().any(matches))
            && !self.is_of_other_user(session_id)
    }

    /// Whether the user may use the jobs of a session. Its own session is open only for this, because its id may have
    /// been that of an ordinary session, whose past can still be read.
    pub(crate) fn may_use_jobs(&self, session_id: &str) -> bool {
        self.may_use(session_id)
            || (session_id == jobs_session(&self.name) && self.keeps_jobs(session_id) == Some(true))
    }

    /// Whether a session keeps the jobs of somebody else, and is closed to this user.
    pub(crate) fn is_of_other_user(&self, session_id: &str) -> bool {
        session_id.starts_with(JOBS_PREFIX)
            && session_id != jobs_session(&self.name)
            && self.keeps_jobs(session_id) != Some(false)
    }

    /// Whether a session has the mark. `None` if it cannot be read.
    fn keeps_jobs(&self, session_id: &str) -> Option<bool> {
        match &self.store {
            Some(store) if session_id.len() <= ID_BYTES_MAX => {
                Some(has_jobs_mark(store, session_id).ok()? == Some(true))
            }
            _ => Some(false),
        }
    }

    /// The same user for the requests of a tool. Its sessions are those of the call, whoever runs the tool.
    pub(crate) fn for_tools(&self) -> Self {
        Self {
            sessions: Vec::new(),
            store: None,
            ..self.clone()
        }
    }

    /// The principal of a request in which the user declares this name. The user's own name comes first, so that nobody
    /// can take the name of somebody else.
    pub(crate) fn principal(&self, declared: &str) -> Principal {
        let name = match declared {
            "" => self.name.clone(),
            declared => format!("{}/{declared}", self.name),
        };
        Principal {
            name,
            verified: true,
        }
    }
}

/// Everything about a request except its message. The default is a request of this node itself.
#[derive(Debug, Default)]
pub(crate) struct RequestOptions {
    /// Who sent the request, if the node has verified it.
    pub user: Option<Arc<VerifiedUser>>,
    /// The tool call that sent the request, if any.
    pub call: Option<CallContext>,
    /// The token that names this call; may be empty.
    pub call_token: String,
    /// Whether a read shall not extend the life of its session.
    pub is_no_use: bool,
    /// Whether a job asks to use all sessions of its user. The gate has checked that its worker may.
    pub wants_all_sessions: bool,
    /// The name that the caller declares; may be empty.
    pub principal: String,
    /// Id of the request, so that a retry takes effect only once; may be empty.
    pub request_id: String,
    /// Whether an earlier attempt of the request may have taken effect.
    pub is_repeat: bool,
    /// Whether a call may only wait for the job that an earlier attempt has submitted.
    pub resumes_job: bool,
    /// The optimization whose locks the request holds; may be empty.
    pub optimization_id: String,
    /// How long the request may take. The caller waits a little longer.
    pub time_limit: Option<Duration>,
    /// How fresh the data must be, if the caller specified it.
    pub consistency: Option<Consistency>,
    /// The format in which the caller receives embeddings and tensors.
    pub arrays: Arrays,
    /// Id of a tool call, so that a retry gets the response to the first attempt; may be empty.
    pub idempotency_key: String,
    /// Connects everything that belongs to the same piece of work; may be empty.
    pub correlation_id: String,
    /// The trace and the current span of the caller; may be empty.
    pub trace: TraceContext,
}

impl RequestOptions {
    /// Whether a request asks to use other sessions than that of its call.
    pub(crate) fn wants_all_sessions(request: &HeaderMap) -> bool {
        request.get(headers::SESSIONS).is_some_and(|it| it == "all")
    }

    /// Reads the headers of a request. They do not prove who sent it, so `user` and `call` are empty.
    pub(crate) fn of_headers(headers: &HeaderMap) -> Result<Self, Failure> {
        let repeat = headers::text(headers, headers::REPEAT)?;
        Ok(Self {
            user: None,
            call: None,
            call_token: headers::text(headers, headers::CALL_TOKEN)?
                .unwrap_or_default()
                .into_owned(),
            is_no_use: headers::text(headers, headers::USE)?.as_deref() == Some("no"),
            wants_all_sessions: Self::wants_all_sessions(headers),
            principal: id_header(headers, headers::PRINCIPAL)?,
            request_id: id_header(headers, headers::REQUEST_ID)?,
            is_repeat: matches!(repeat.as_deref(), Some("yes" | "job")),
            resumes_job: repeat.as_deref() == Some("job"),
            optimization_id: id_header(headers, headers::OPTIMIZATION_ID)?,
            time_limit: grpc_timeout(headers)?.map(subtract_margin),
            consistency: choice(headers, headers::CONSISTENCY, &CONSISTENCIES)?,
            arrays: choice(headers, headers::ARRAYS, &ARRAYS)?.unwrap_or_default(),
            idempotency_key: id_header(headers, headers::IDEMPOTENCY_KEY)?,
            correlation_id: correlation::of_headers(headers)?,
            trace: TraceContext::of(headers),
        })
    }
}

fn subtract_margin(timeout: Duration) -> Duration {
    timeout - (timeout / 10).min(DEADLINE_MARGIN_MAX)
}

/// The name or the id in a header; empty if the header is missing.
fn id_header(headers: &HeaderMap, name: &str) -> Result<String, Failure> {
    let id = headers::text(headers, name)?.unwrap_or_default();
    check_length(name, &id, ID_BYTES_MAX)?;
    Ok(id.into_owned())
}

/// The value that a header selects; `None` if the header is missing.
fn choice<T: Copy>(
    headers: &HeaderMap,
    name: &str,
    choices: &[(&str, T)],
) -> Result<Option<T>, Failure> {
    let Some(text) = headers::text(headers, name)? else {
        return Ok(None);
    };
    let choice = choices.iter().find(|(choice, _)| *choice == text);
    choice.map(|(_, value)| Some(*value)).ok_or_else(|| {
        let choices: Vec<_> = choices.iter().map(|(choice, _)| *choice).collect();
        let choices = choices.join(", ");
        Failure::Invalid(format!("{name} is {text}; hint: use one of {choices}"))
    })
}

/// `grpc-timeout`: up to eight digits and a unit, see the gRPC specification.
fn grpc_timeout(headers: &HeaderMap) -> Result<Option<Duration>, Failure> {
    let Some(value) = headers::text(headers, "grpc-timeout")? else {
        return Ok(None);
    };
    let invalid = || {
        Failure::Invalid(format!(
            "grpc-timeout is {value}; hint: use up to eight digits and one of H M S m u n"
        ))
    };
    let (number, unit) = value
        .split_at_checked(value.len().saturating_sub(1))
        .filter(|(number, _)| (1..=8).contains(&number.len()))
        .ok_or_else(invalid)?;
    let number: u64 = number.parse().map_err(|_| invalid())?;
    let timeout = match unit {
        "H" => Duration::from_secs(number * 3_600),
        "M" => Duration::from_secs(number * 60),
        "S" => Duration::from_secs(number),
        "m" => Duration::from_millis(number),
        "u" => Duration::from_micros(number),
        "n" => Duration::from_nanos(number),
        _ => return Err(invalid()),
    };
    Ok(Some(timeout))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &'static str, value: &str) -> Result<RequestOptions, Failure> {
        let mut headers = HeaderMap::new();
        headers.insert(name, value.parse().unwrap());
        RequestOptions::of_headers(&headers)
    }

    #[test]
    fn timeouts_are_parsed_and_end_before_the_deadline() {
        let time_limit = |value| parse("grpc-timeout", value).map(|options| options.time_limit);
        assert_eq!(time_limit("100m").unwrap(), Some(Duration::from_millis(90)));
        assert_eq!(
            time_limit("2S").unwrap(),
            Some(Duration::from_millis(1_900))
        );
        for invalid in ["", "m", "1x", "123456789S", "-1S"] {
            assert!(time_limit(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn missing_headers_have_defaults() {
        let options = RequestOptions::of_headers(&HeaderMap::new()).unwrap();
        assert_eq!(options.consistency, None);
        assert_eq!(options.arrays, Arrays::Json);
        assert_eq!(options.time_limit, None);
        assert!(options.user.is_none() && options.call.is_none() && !options.is_repeat);
    }

    #[test]
    fn choices_name_the_allowed_values() {
        let stale = parse(headers::CONSISTENCY, "stale").unwrap();
        assert_eq!(stale.consistency, Some(Consistency::Stale));
        let error = parse(headers::CONSISTENCY, "fresh")
            .unwrap_err()
            .to_string();
        assert!(error.contains("linearizable, lease, stale"), "{error}");
    }

    #[test]
    fn the_name_of_a_verified_user_comes_first() {
        let user = VerifiedUser {
            name: "billing".into(),
            ..VerifiedUser::default()
        };
        let name = |declared| {
            let principal = user.principal(declared);
            assert!(principal.verified);
            principal.name
        };
        assert_eq!(name(""), "billing");
        assert_eq!(name("ann"), "billing/ann");
    }

    #[test]
    fn patterns_limit_the_sessions_of_a_user() {
        let user = |sessions: &[&str]| VerifiedUser {
            name: "ann".into(),
            sessions: sessions.iter().map(|&pattern| pattern.into()).collect(),
            ..VerifiedUser::default()
        };
        assert!(user(&[]).may_use("any"));
        let limited = user(&["team-a/*", "shared"]);
        for (session_id, allowed) in [
            ("team-a/1", true),
            ("shared", true),
            ("", true),
            ("b", false),
            ("jobs:ann", false),
        ] {
            assert_eq!(limited.may_use(session_id), allowed, "{session_id}");
        }
    }

    #[test]
    fn no_user_has_the_jobs_of_callers_without_a_token() {
        assert_ne!(jobs_session("local"), jobs_session(""));
    }
}
