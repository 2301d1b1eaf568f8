//! Access rules: who may read, write and watch a variable. They are a JSON document with a rule for each action, see
//! `docs/operations/security.md`.

use serde::Deserialize;
use serde_json::Value as Json;

use crate::{ACCESS_BYTES_MAX, ID_BYTES_MAX, Reason, Rejection, RejectionKind, glob};

crate::text_enum! {
    /// Actions that rules can allow.
    pub enum Action as name {
        /// Read its values.
        Read = "read",
        /// Change it.
        Write = "write",
        /// Receive its changes.
        Watch = "watch",
    }
}

/// The client that wants to act.
#[derive(Clone, Copy, Debug, Default)]
pub struct Actor<'a> {
    /// The principal; empty if the client gave no name.
    pub principal: &'a str,
    /// The tool whose call sends the request; empty if none.
    pub tool: &'a str,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rules {
    read: Option<Rule>,
    write: Option<Rule>,
    watch: Option<Rule>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    #[serde(default)]
    principals: Vec<String>,
    #[serde(default)]
    tools: Vec<String>,
}

impl Rule {
    fn allows(&self, actor: Actor<'_>) -> bool {
        let any = |globs: &[String], name: &str| globs.iter().any(|glob| glob::matches(glob, name));
        any(&self.principals, actor.principal)
            || (!actor.tool.is_empty() && any(&self.tools, actor.tool))
    }
}

/// Check that a document consists of valid rules.
pub(crate) fn check_document(document: &str) -> Result<(), Rejection> {
    if document.len() > ACCESS_BYTES_MAX {
        return Err(Rejection::invalid(format!(
            "access_control_json has {} bytes, the limit is {ACCESS_BYTES_MAX}; hint: name groups by globs",
            document.len()
        ))
        .because(Reason::TooLarge));
    }
    if !document.is_empty() {
        parse(document)?;
    }
    Ok(())
}

/// Whether the rule for writing names callers, but nobody can have one of these names, because they are too long. Then
/// nobody could replace the rules.
pub(crate) fn names_nobody(document: &str) -> bool {
    let write = parse(document).ok().and_then(|rules| rules.write);
    let Some(Rule { principals, tools }) = write else {
        return false;
    };
    let mut names = principals.iter().chain(&tools).peekable();
    let is_too_long =
        |glob: &String| glob.bytes().filter(|byte| *byte != b'*').count() > ID_BYTES_MAX;
    names.peek().is_some() && names.all(is_too_long)
}

/// Check that a variable's rules allow an action.
pub fn check(
    document: &str,
    name: &str,
    action: Action,
    actor: Actor<'_>,
) -> Result<(), Rejection> {
    if document.is_empty() {
        return Ok(());
    }
    let rules = parse(document)?;
    let rule = match action {
        Action::Read => rules.read.as_ref(),
        Action::Write => rules.write.as_ref(),
        Action::Watch => rules.watch.as_ref().or(rules.read.as_ref()),
    };
    match rule {
        Some(rule) if !rule.allows(actor) => {
            let who = match (actor.principal, actor.tool) {
                ("", "") => "a caller without a principal".to_owned(),
                (principal, "") => format!("principal {principal:?}"),
                ("", tool) => format!("tool {tool}"),
                (principal, tool) => format!("principal {principal:?} through tool {tool}"),
            };
            Err(Rejection::new(
                RejectionKind::Denied,
                format!(
                    "{who} may not {} variable {name}; hint: ask its owner for access, see access_control_json",
                    action.name()
                ),
            ))
        }
        _ => Ok(()),
    }
}

fn parse(document: &str) -> Result<Rules, Rejection> {
    let invalid = |reason: String| {
        Rejection::invalid(format!(
            "access_control_json is not a set of rules: {reason}; hint: send {{\"write\": {{\"principals\": [\"alice\"]}}}}"
        ))
    };
    let json: Json = crate::json::read(document).map_err(|error| invalid(error.to_string()))?;
    // serde would also accept a list for a struct.
    let rules = json
        .as_object()
        .ok_or_else(|| invalid("it is not a JSON object".into()))?;
    if let Some((action, _)) = rules.iter().find(|(_, rule)| !rule.is_object()) {
        return Err(invalid(format!(
            "the rule for {action} is not a JSON object"
        )));
    }
    serde_json::from_str(document).map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn may(document: &str, action: Action, principal: &str, tool: &str) -> bool {
        check(document, "x", action, Actor { principal, tool }).is_ok()
    }

    #[test]
    fn rules_allow_only_the_named_clients() {
        let rules =
            r#"{"read":{"principals":["team-*"]},"write":{"principals":["a"],"tools":["train"]}}"#;
        assert!(may(rules, Action::Read, "team-1", ""));
        assert!(!may(rules, Action::Read, "a", "train"));
        assert!(may(rules, Action::Write, "a", ""));
        assert!(may(rules, Action::Write, "", "train"));
        assert!(!may(rules, Action::Write, "", ""));
        assert!(may(rules, Action::Watch, "team-1", "") && !may(rules, Action::Watch, "a", ""));
        assert!(!may(r#"{"read":{}}"#, Action::Read, "a", "t"));
        assert!(may("", Action::Write, "", "") && may("{}", Action::Write, "", ""));
        assert!(may(
            r#"{"read":{"principals":["*"]}}"#,
            Action::Read,
            "",
            ""
        ));
    }

    #[test]
    fn invalid_documents_are_rejected() {
        for bad in [
            "[]",
            "{",
            r#"{"raed":{}}"#,
            r#"{"read":{"who":[]}}"#,
            r#"{"read":["a"]}"#,
            r#"{"read":[["a"],[]]}"#,
            "[null,null,null]",
            r#"{"read":null}"#,
        ] {
            let rejection = check_document(bad).unwrap_err();
            assert_eq!(rejection.kind, RejectionKind::Invalid, "{bad}");
        }
        assert!(check_document(&" ".repeat(ACCESS_BYTES_MAX + 1)).is_err());
    }
}
