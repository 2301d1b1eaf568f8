//! Validates a job's arguments against its tool's parameters at submission. Without this check, a misspelled option
//! would be passed on as an argument, and the job would start immediately and fail unnoticed.

use std::collections::BTreeSet;

use serde_json::Value as Json;
use snakepit_proto::bridge::{SessionUse, ToolSpec};
use snakepit_proto::session::Submit;

use crate::failure::Failure;

/// Maximum number of names listed in an error message.
const NAMES_MAX: usize = 20;
/// Names in error messages are truncated to this many characters.
const NAME_CHARS_MAX: usize = 64;

/// Each submit option, with the names that other job queues use for it. `snakepit.testing` has the same table.
const OPTION_ALIASES: &[(&str, &str)] = &[
    ("job_name", "name id job_id task_id idempotency_key"),
    ("replace_job", "replace"),
    ("delay_s", "delay delay_ms countdown"),
    ("start_at", "at eta run_at"),
    ("when_ended", "after depends_on"),
    ("cron", "schedule"),
    ("idempotent", "acks_late"),
    ("retries", "retry max_retries attempts max_attempts"),
    ("retry_delay_s", "retry_delay retry_backoff backoff"),
    ("timeout_s", "timeout timeout_ms time_limit deadline"),
    ("pool", "queue"),
];
/// Options that are set on a tool, not on a submit.
const TOOL_OPTIONS: &[&str] = &["serial", "running_max", "rate"];

/// The parameters of a tool that rejects unknown arguments.
#[derive(Debug)]
pub(crate) struct Parameters {
    names: BTreeSet<String>,
    required: Vec<String>,
    needs_session: bool,
}

impl Parameters {
    /// Reads the parameters from a tool's schema. Returns `None` if the tool may accept other arguments, or if its
    /// schema doesn't say.
    pub(crate) fn from_spec(spec: &ToolSpec) -> Option<Self> {
        let schema: Json = serde_json::from_str(&spec.input_schema_json).ok()?;
        if !spec.exact_arguments
            || schema["additionalProperties"] != false
            || !schema["patternProperties"].is_null()
        {
            return None;
        }
        let required = schema["required"].as_array().into_iter().flatten();
        let required = required.filter_map(Json::as_str).map(str::to_owned);
        Some(Self {
            names: schema["properties"].as_object()?.keys().cloned().collect(),
            required: required.collect(),
            needs_session: spec.session_use() == SessionUse::Required,
        })
    }

    /// Returns what is wrong with the arguments, and a hint. Neither quotes argument values.
    pub(crate) fn find_mismatch(
        &self,
        submit: &Submit,
        has_session: bool,
    ) -> Option<(String, String)> {
        if self.needs_session && !has_session {
            let hint = "use session.submit or --session, or let the tool take Session | None";
            return Some(("needs a session".to_owned(), hint.to_owned()));
        }
        let argument_names = submit.parameters.keys();
        let argument_names = argument_names.chain(submit.binary_parameters.keys());
        if let Some(name) = argument_names
            .filter(|name| !self.names.contains(*name))
            .min()
        {
            let name: String = name.chars().take(NAME_CHARS_MAX).collect();
            return Some((format!("has no parameter {name}"), self.hint(&name)));
        }
        let is_missing = |name: &&String| {
            !submit.parameters.contains_key(*name)
                && !submit.binary_parameters.contains_key(*name)
                && !submit.parameters_if_declared.contains_key(*name)
        };
        let missing: Vec<_> = self.required.iter().filter(is_missing).collect();
        let problem = || format!("needs an argument for {}", format_names(&missing));
        (!missing.is_empty()).then(|| (problem(), "give arguments by name".to_owned()))
    }

    fn hint(&self, unknown: &str) -> String {
        if TOOL_OPTIONS.contains(&unknown) {
            return format!("give {unknown} to @durable, not to the submit");
        }
        let is_alias = |aliases: &str| aliases.split(' ').any(|alias| alias == unknown);
        if let Some((option, _)) = OPTION_ALIASES.iter().find(|(_, aliases)| is_alias(aliases)) {
            return format!("did you mean the option {option}?");
        }
        let parameters = self.names.iter().map(|name| ("parameter", &**name));
        let candidates = parameters.chain(OPTION_ALIASES.iter().map(|(name, _)| ("option", *name)));
        let candidates = candidates.filter(|(_, name)| name.len() <= NAME_CHARS_MAX);
        let distance = |name: &str| strsim::osa_distance(name, unknown);
        match candidates.min_by_key(|(_, name)| distance(name)) {
            Some((kind, name)) if distance(name) <= unknown.len() / 3 => {
                format!("did you mean the {kind} {name}?")
            }
            _ if self.names.is_empty() => "it takes no arguments".to_owned(),
            _ => format!("its parameters are {}", format_names(&self.names)),
        }
    }
}

/// Fails if no version of the tool accepts the arguments. If no version is known, any arguments pass.
pub(crate) fn check(
    submit: &Submit,
    has_session: bool,
    versions: &[Parameters],
) -> Result<(), Failure> {
    let problems = versions
        .iter()
        .map(|version| version.find_mismatch(submit, has_session));
    let problems: Option<Vec<_>> = problems.collect();
    match problems.as_deref() {
        Some([(problem, hint), ..]) => Err(Failure::Invalid(format!(
            "tool {} {problem}, so no job was submitted; hint: {hint}",
            submit.tool
        ))),
        _ => Ok(()),
    }
}

/// Formats names as a comma-separated list for an error message, truncating long lists and long names.
pub(crate) fn format_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    let names = names.into_iter().take(NAMES_MAX + 1).enumerate();
    let names = names.map(|(index, name)| match index {
        NAMES_MAX => "…".to_owned(),
        _ => name.as_ref().chars().take(NAME_CHARS_MAX).collect(),
    });
    names.collect::<Vec<_>>().join(", ")
}
