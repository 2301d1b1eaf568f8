//! The only code that takes the text of an error apart.
//!
//! The text is a message, perhaps followed by `; hint: ` and a hint. Responses have headers for the missing object and
//! the limit. But a stored rejection has only its kind and its text, and older nodes do not send these headers.

use crate::Limits;

/// Stands between a message and its hint.
const HINT: &str = "; hint: ";

/// The limits that errors name besides [`Limits`].
const NODE_LIMITS: [&str; 6] = [
    "concurrent_requests_max",
    "message_bytes_max",
    "propose_queue_bytes_max",
    "propose_queue_max",
    "received_bytes_max",
    "watches_max",
];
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

/// The name of the setting whose limit an error reports. Only for the kinds `invalid` and `exhausted`.
pub fn limit(text: &str) -> Option<&'static str> {
    let message = without_hint(text);
    let places = Limits::NAMES.iter().chain(&NODE_LIMITS).filter_map(|name| {
        let place = message.rfind(name)?;
        let is_limit = |words: &&str| message[..place].ends_with(words);
        BEFORE_LIMIT.iter().any(is_limit).then_some((place, *name))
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

/// What an error of the kind `not_found` is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MissingObject {
    /// A session.
    Session,
    /// A variable.
    Variable,
    /// A program.
    Program,
    /// A job.
    Job,
}

impl MissingObject {
    /// The name in responses.
    pub fn name(self) -> &'static str {
        match self {
            Self::Session => "session",
            Self::Variable => "variable",
            Self::Program => "program",
            Self::Job => "job",
        }
    }

    /// The object with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        let mut all = [Self::Session, Self::Variable, Self::Program, Self::Job].into_iter();
        all.find(|object| object.name().eq_ignore_ascii_case(name))
    }

    /// The object in the text of an error of the kind `not_found`. The line of a program may come before it.
    pub fn in_text(text: &str) -> Option<Self> {
        let (before, _) = text.split_once(" not found: ")?;
        Self::from_name(before.rsplit(' ').next()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Rejection;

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
            assert_eq!(rejection.at_line("a.py:3").missing(), Some(object));
        }
        assert_eq!(Rejection::invalid(name).missing(), None);
    }

    #[test]
    fn the_limit_does_not_depend_on_names_of_variables() {
        let large = Rejection::value_too_large("a, sessions_max", 2, 1);
        assert_eq!(large.limit(), Some("value_bytes_max"));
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
