//! The only code that takes the text of an error apart.
//!
//! The text is a message, perhaps followed by `; hint: ` and a hint. New errors carry their [`Details`] as data. But a
//! stored rejection has only its kind and its text.

pub use crate::details::MissingObject;
use crate::details::{Details, Reason, limit_names};
use crate::{Rejection, RejectionKind};

/// Stands between a message and its hint.
const HINT: &str = "; hint: ";
const NO_SESSION: &str = "Session not found: ";
const INVALID_VALUE: &str =
    "the value does not match the type or the constraints; hint: set it alone to see the error";
/// Why a leader refuses writes. The node that has forwarded them may run another release, and recognises this text.
pub const NO_SPACE: &str = "the disks of the cluster are nearly full, so only deletions are accepted; hint: delete sessions, archive \
    events with `snakepit log archive`, or add space, then retry";
/// Begins the reason of a job that its rate limit holds back. Such a job is not stuck.
pub const WAITS_FOR_RATE: &str = "waits for the rate limit";
/// The reason of a job that was postponed because of a conflict. It also ends the reason of a job that was stopped then.
pub const DISCARDED_AFTER_CONFLICT: &str =
    "another caller changed what the tool had read, so its changes were discarded";

/// Begins the reason of a lost job that may have crashed its worker. The size of its group follows.
const SUSPECT: &str = "crash suspect, ";
const ALONE: &str = "alone";
const PER_WORKER: &str = " per worker";

/// What messages say before the name of a limit. Elsewhere, such a name can be that of a variable.
const BEFORE_LIMIT: [&str; 8] = [
    "the limit ",
    "which is ",
    "times ",
    "exceed ",
    "limits.",
    "one message, ",
    " bytes, ",
    "many watches, ",
];

/// The text of an error with a hint. An empty hint adds nothing.
pub fn join_hint(message: &str, hint: &str) -> String {
    match hint {
        "" => message.to_owned(),
        hint => format!("{message}{HINT}{hint}"),
    }
}

/// The message and the hint in the text of an error.
///
/// The hint begins at the last separator. Earlier ones belong to what the message quotes: the input of a user, or an
/// inner error whose hint does not fit the whole operation.
pub fn split_hint(text: &str) -> (&str, Option<&str>) {
    match text.rsplit_once(HINT) {
        Some((message, hint)) => (message, Some(hint)),
        None => (text, None),
    }
}

/// The text of an error without its hint.
pub fn without_hint(text: &str) -> &str {
    split_hint(text).0
}

/// Whether the problem of a worker is that its node has killed it. Lists of workers have only this text.
pub fn is_kill_by_node(problem: &str) -> bool {
    problem.starts_with("killed by its node")
}

/// Whether a job was postponed because of a conflict, and not at its tool's request. The event only has this text.
pub fn is_postponed_by_conflict(reason: &str) -> bool {
    reason == DISCARDED_AFTER_CONFLICT
}

/// The reason of a lost job, with how many equally suspect jobs a worker may run from now on. With 0, it must run alone.
pub fn with_suspect_group(group_max: Option<usize>, reason: &str) -> String {
    match group_max {
        None => reason.to_owned(),
        Some(0) => format!("{SUSPECT}{ALONE}: {reason}"),
        Some(count) => format!("{SUSPECT}{count}{PER_WORKER}: {reason}"),
    }
}

/// That number. A job's row has only this text, and can't get another field.
pub fn suspect_group(reason: &str) -> Option<usize> {
    match reason.strip_prefix(SUSPECT)?.split_once(": ")?.0 {
        ALONE => Some(0),
        group => group.strip_suffix(PER_WORKER)?.parse().ok(),
    }
}

/// The name of the setting whose limit an error reports. Only for the kinds `invalid` and `exhausted`.
pub fn limit(text: &str) -> Option<&'static str> {
    let message = without_hint(text);
    let places = limit_names().filter_map(|name| {
        let place = message.rfind(name)?;
        let is_limit = |words: &&str| message[..place].ends_with(words);
        BEFORE_LIMIT.iter().any(is_limit).then_some((place, name))
    });
    // The names that users have chosen come first.
    places.max().map(|(_, name)| name)
}

/// The size that a node allows, if gRPC has refused a larger request. Such an error has no headers.
pub fn message_bytes_max(text: &str) -> Option<usize> {
    let (_, rest) = text.split_once("message length too large")?;
    let (_, rest) = rest.split_once("the limit is: ")?;
    rest.split(' ').next()?.parse().ok()
}

/// The text of a node's error, for people of the command line. Nodes name headers and requests, but they need the options.
pub fn with_options(text: &str) -> String {
    let text = text.replace(
        "set x-snakepit-consistency: stale",
        "use --consistency stale",
    );
    text.replace(
        "send the request to the leader",
        "name the leader's address with --endpoints",
    )
}

/// Why the change of a member waits. The status has only a text, such as `leaves: it waits for a new node`.
pub fn reason_of_change(change: &str) -> Option<&str> {
    Some(change.split_once(": ")?.1)
}

/// The rejections that other code recognises by their texts.
impl Rejection {
    /// There is no such session. Same wording as in Snakepit.
    pub fn no_session(session_id: &str) -> Self {
        Self::no_object(MissingObject::Session, format!("{NO_SESSION}{session_id}"))
    }

    /// There is no such variable. Same wording as in Snakepit.
    pub fn no_variable(identifier: &str) -> Self {
        Self::no_object(
            MissingObject::Variable,
            format!("Variable not found: {identifier}"),
        )
    }

    /// There is no such program.
    pub fn no_program(program_id: &str) -> Self {
        Self::no_object(
            MissingObject::Program,
            format!("Program not found: {program_id}"),
        )
    }

    /// Its details. Those of a stored rejection are taken from its text.
    pub fn details(&self) -> Details {
        self.known_details.unwrap_or_else(|| {
            let (kind, text) = (self.kind, self.message.as_str());
            let has_limit = matches!(kind, RejectionKind::Invalid | RejectionKind::Exhausted);
            let limit = limit(text).filter(|_| has_limit);
            Details {
                reason: match text {
                    NO_SPACE => Some(Reason::DiskFull),
                    _ => limit.and_then(reason_of_limit),
                },
                limit,
                missing: MissingObject::in_text(text).filter(|_| kind == RejectionKind::NotFound),
            }
        })
    }

    /// What does not exist.
    pub fn missing(&self) -> Option<MissingObject> {
        self.details().missing
    }

    /// The id of the session, if this is [`Self::no_session`].
    pub fn missing_session(&self) -> Option<&str> {
        self.missing().and(self.message.strip_prefix(NO_SESSION))
    }

    /// The name of the setting whose limit is reached.
    pub fn limit(&self) -> Option<&'static str> {
        self.details().limit
    }

    /// Replaces the rejection of an invalid value in a sealed session, because that is logged and may quote the value.
    pub fn unquoted_invalid_value() -> Self {
        Self::invalid(INVALID_VALUE)
    }

    /// Whether this is [`Self::unquoted_invalid_value`], perhaps with the line of a program.
    pub fn is_unquoted_invalid_value(&self) -> bool {
        self.kind == RejectionKind::Invalid && self.message.contains(INVALID_VALUE)
    }

    /// Whether the leader has refused the command because of full disks.
    pub fn is_without_space(&self) -> bool {
        self.details().reason == Some(Reason::DiskFull)
    }
}

/// The reason of a stored rejection that names a limit.
fn reason_of_limit(limit: &str) -> Option<Reason> {
    Some(match limit {
        "ttl_max_ms" => return None,
        "sessions_max" | "global_programs_max" | "jobs_per_session_max" => Reason::Overloaded,
        _ if limit.starts_with("propose_queue") => Reason::Overloaded,
        _ if limit.ends_with("_bytes_max") || limit == "batch_variables_max" => Reason::TooLarge,
        _ => Reason::Full,
    })
}

impl MissingObject {
    /// The object in the text of an error of the kind `not_found`. The line of a program may come before it.
    pub fn in_text(text: &str) -> Option<Self> {
        let (before, _) = text.split_once(" not found: ")?;
        Self::from_name(&before.rsplit(' ').next()?.to_ascii_lowercase())
    }
}

/// The hint for a cluster that is near or at its limit of sessions.
pub const FEWER_SESSIONS: &str = "delete sessions with `snakepit session rm --matching PATTERN --idle TIME`, let them \
     expire with `snakepit session set-ttl --matching PATTERN --ttl TIME`, create them with a TTL";

/// The prefix of an archive's problem if only its bases fail. The status has only this text.
pub const NO_BASE: &str = "no base can be made, so restores and audits replay more events";

/// Whether a job's reason says that its rate limit is holding it back.
pub fn is_rate_limited(reason: &str) -> bool {
    reason.starts_with(WAITS_FOR_RATE)
}

/// Whether a worker's problem is a failed start, rather than the exit of a worker that was ready. The phrases come from
/// `snakepit-pool`, and lists of workers have only this text.
pub fn is_start_failure(problem: &str) -> bool {
    let exits = [
        "exited with code ",
        "killed by signal ",
        "ended for an unknown reason",
    ];
    let is_crash = exits.iter().any(|exit| problem.starts_with(exit))
        && !problem.contains(" before it was ready");
    !problem.is_empty() && !is_crash && !is_kill_by_node(problem)
}

/// Whether a pool's hint promises that its workers will start once the cause is fixed.
pub fn promises_automatic_start(hint: &str) -> bool {
    hint.ends_with("start automatically")
}

/// Rewrite an error that suggests the job option `option` to suggest `--flag`. `None` if it makes no such suggestion.
pub fn suggest_flag(text: &str, option: &str, flag: &str) -> Option<String> {
    let suggestion = format!("the option {option}?");
    text.ends_with(&suggestion)
        .then(|| text.replace(&suggestion, &format!("--{flag}?")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(rejection: Rejection) -> Rejection {
        Rejection {
            known_details: None,
            ..rejection
        }
    }

    #[test]
    fn only_stored_rejections_are_judged_by_their_text() {
        let new = Rejection::exhausted(NO_SPACE);
        assert!(!new.is_without_space() && stored(new).is_without_space());
        let new = Rejection::invalid("the value of x has 2 bytes, the limit value_bytes_max is 1");
        assert_eq!(new.details(), Details::default());
        let old = stored(new.clone());
        assert_eq!(old.details().reason, Some(Reason::TooLarge));
        assert!(!old.is_value_too_large() && !new.is_value_too_large());
    }

    #[test]
    fn a_hint_is_found_after_any_message() {
        let inner = join_hint("no leader", "retry");
        for message in ["plain", "", "\"a; hint: b\" is not a name", &inner] {
            let text = join_hint(message, "do this");
            assert_eq!(split_hint(&text), (message, Some("do this")));
        }
        assert_eq!(split_hint(&join_hint("plain", "")), ("plain", None));
    }

    #[test]
    fn the_missing_object_does_not_depend_on_its_name() {
        let name = "Session not found: x; hint: y";
        for (rejection, object) in [
            (Rejection::no_session(name), MissingObject::Session),
            (Rejection::no_variable(name), MissingObject::Variable),
            (Rejection::no_program(name), MissingObject::Program),
            (Rejection::no_job(name, name), MissingObject::Job),
        ] {
            let session = (object == MissingObject::Session).then_some(name);
            assert_eq!(rejection.missing_session(), session);
            assert_eq!(rejection.missing(), Some(object));
            assert_eq!(stored(rejection).at_line("a.py:3").missing(), Some(object));
        }
        assert_eq!(Rejection::invalid(name).missing(), None);
    }

    #[test]
    fn the_limit_does_not_depend_on_names_of_variables() {
        let large =
            crate::commands::check_value_size("a, sessions_max", u64::MAX, &Default::default());
        let large = large.unwrap_err();
        assert_eq!(stored(large.clone()).limit(), Some("value_bytes_max"));
        assert!(large.is_value_too_large() && !large.is_unquoted_invalid_value());
        let invalid = Rejection::unquoted_invalid_value().at_line("a.py:3");
        assert!(invalid.is_unquoted_invalid_value() && !invalid.is_value_too_large());
        for (text, expected) in [
            ("variable pools_max has type integer", None),
            ("it is large; hint: raise limits.pools_max", None),
            ("eight times change_bytes_max", Some("change_bytes_max")),
            ("9 bytes, message_bytes_max is 8", Some("message_bytes_max")),
            ("Unknown type: x, pools_max", None),
            ("the limit propose_queue_max", Some("propose_queue_max")),
        ] {
            assert_eq!(limit(text), expected, "{text}");
        }
    }
}
