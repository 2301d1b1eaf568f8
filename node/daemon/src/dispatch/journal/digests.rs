//! Digests of a call's arguments and result. They are stored in the log and compared across releases, so their inputs
//! must never change.

use std::borrow::Cow;
use std::collections::BTreeMap;

use snakepit_json::canonical;
use snakepit_pool::ToolCall;
use snakepit_proto::bridge::ExecuteToolResponse;

use crate::replica::is_sealed;

/// The options that can affect what a tool does. Others, such as timeouts and ids, may differ between retries.
const SEMANTIC_OPTIONS: [&str; 2] = ["metadata", "pool"];

/// BLAKE3 of length-prefixed parts.
fn digest<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut hasher = blake3::Hasher::new();
    for part in parts {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    }
    hasher.finalize().as_bytes().to_vec()
}

/// BLAKE3 of the tool's name and its arguments, sorted by name. `canonicalize` makes it ignore JSON formatting.
pub(super) fn arguments_digest(call: &ToolCall, canonicalize: bool) -> Vec<u8> {
    let is_declared = |name: &&str| call.request.parameters.contains_key(*name);
    digest_with_options(
        call,
        &SEMANTIC_OPTIONS
            .into_iter()
            .filter(is_declared)
            .collect::<Vec<_>>(),
        canonicalize,
    )
}

/// Every digest that the original of a retried call could have logged. There are several for two reasons. Old logs
/// have text digests, see `request::former_ids`. And the original may have included any subset of the options,
/// depending on which ones its version of the tool declared.
pub(crate) fn equivalent_digests(call: &ToolCall) -> Vec<Vec<u8>> {
    let is_sent = |name: &&str| call.optional_arguments.contains_key(*name);
    let sent_options: Vec<_> = SEMANTIC_OPTIONS.into_iter().filter(is_sent).collect();
    let mut option_subsets = vec![&[][..]];
    option_subsets.extend(sent_options.chunks(1));
    option_subsets.extend(sent_options.as_chunks::<2>().0.iter().map(|it| &it[..]));
    option_subsets
        .into_iter()
        .flat_map(|options| {
            [true, false].map(|canonicalize| digest_with_options(call, options, canonicalize))
        })
        .collect()
}

/// The digest of a call's arguments, including only the optional ones named in `options`.
fn digest_with_options(call: &ToolCall, options: &[&str], canonicalize: bool) -> Vec<u8> {
    let mut arguments: BTreeMap<_, _> = call.request.parameters.iter().collect();
    for (name, value) in &call.optional_arguments {
        match options.contains(&name.as_str()) {
            true => arguments.insert(name, value),
            false => arguments.remove(name),
        };
    }
    let contents = Vec::from_iter(arguments.values().map(|value| match canonicalize {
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

/// Omits the digest for a sealed session, where it would let others test guesses about the contents.
pub(super) fn digest_unless_sealed(session_id: &str, digest: impl FnOnce() -> Vec<u8>) -> Vec<u8> {
    let digest = (!is_sealed(session_id)).then(digest);
    digest.unwrap_or_default()
}
