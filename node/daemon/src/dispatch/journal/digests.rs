//! The digests of the arguments and of the result of a call.

use std::borrow::Cow;
use std::collections::BTreeMap;

use snakepit_json::canonical;
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolResponse;

use crate::replica::is_sealed;

/// The options that can change what a tool does. A repeated call may have other time limits and ids.
const DATA_OPTIONS: [&str; 2] = ["metadata", "pool"];

/// BLAKE3 of several parts, each with its length before it.
fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().as_bytes().to_vec()
}

/// BLAKE3 of the tool's name and of the arguments, in the order of their names. `by_value` ignores how their JSON is
/// spelled.
pub(super) fn arguments_digest(call: &ToolCall, by_value: bool) -> Vec<u8> {
    let is_declared = |name: &&str| call.request.parameters.contains_key(*name);
    digest_with(
        call,
        &DATA_OPTIONS
            .into_iter()
            .filter(is_declared)
            .collect::<Vec<_>>(),
        by_value,
    )
}

/// The digests that the first attempt of a call with a key can have. Earlier releases give no options to tools, and the
/// tool that decides this may be gone. They also know only digests of the text.
pub(crate) fn digests_of_same_call(call: &ToolCall) -> Vec<Vec<u8>> {
    let is_sent = |name: &&str| call.optional_arguments.contains_key(*name);
    let sent: Vec<_> = DATA_OPTIONS.into_iter().filter(is_sent).collect();
    let mut choices = vec![&[][..]];
    choices.extend(sent.chunks(1).chain(sent.chunks_exact(2)));
    choices
        .into_iter()
        .flat_map(|options| [true, false].map(|by_value| digest_with(call, options, by_value)))
        .collect()
}

/// The digest of a call's arguments, with these of its optional ones.
fn digest_with(call: &ToolCall, options: &[&str], by_value: bool) -> Vec<u8> {
    let mut arguments: BTreeMap<_, _> = call.request.parameters.iter().collect();
    for (name, value) in &call.optional_arguments {
        match options.contains(&name.as_str()) {
            true => arguments.insert(name, value),
            false => arguments.remove(name),
        };
    }
    let contents = Vec::from_iter(arguments.values().map(|value| match by_value {
        true => canonical::content(value),
        false => Cow::Borrowed(&value.value[..]),
    }));
    let mut parts = vec![call.tool().as_bytes()];
    for ((name, value), content) in arguments.into_iter().zip(&contents) {
        parts.extend([name.as_bytes(), value.type_url.as_bytes(), content]);
    }
    for (name, payload) in &call.request.binary_parameters {
        parts.extend([name.as_bytes(), payload]);
    }
    digest(parts)
}

/// BLAKE3 of the type, the value and the payload that a call returned.
pub(super) fn result_digest(response: &ExecuteToolResponse) -> Vec<u8> {
    let mut parts: Vec<&[u8]> = Vec::with_capacity(3);
    if let Some(value) = &response.result {
        parts.extend([value.type_url.as_bytes(), &value.value]);
    }
    parts.push(&response.binary_result);
    digest(parts)
}

/// The digest, or nothing for a sealed session: a digest would allow others to test guesses about its contents.
pub(super) fn unless_sealed(session_id: &str, digest: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let digest = (!is_sealed(session_id)).then(digest);
    digest.unwrap_or_default()
}
