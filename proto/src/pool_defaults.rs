//! The defaults of new pools.
//!
//! Stored definitions and settings files omit their defaults, so the built-in ones can never change. Whoever creates a
//! pool writes these into its definition instead.

use serde_json::{Map, Value as Json};

/// The `cancel_grace_ms` of new pools.
pub const CANCEL_GRACE_MS: u64 = 30_000;
/// The `drain_timeout_ms` of new pools. The packaged service, manifest and Compose file allow this much.
pub const DRAIN_TIMEOUT_MS: u64 = 300_000;

/// The settings that a new pool gets unless its definition has them.
pub fn all() -> [(&'static str, Json); 3] {
    [
        ("cancel_grace_ms", CANCEL_GRACE_MS.into()),
        ("drain_timeout_ms", DRAIN_TIMEOUT_MS.into()),
        ("typed_results", true.into()),
    ]
}

/// Add the defaults to the definition of a pool outside a project.
pub fn add(definition: &mut Map<String, Json>) {
    // A fleet's containers decide whether results are typed, and nodes give every fleet these timeouts.
    if definition.get("served_by").is_some_and(|user| user != "") {
        return;
    }
    for (name, value) in all() {
        // Setting the grace period would turn `cancel_yield_ms` off.
        if name != "cancel_grace_ms" || !definition.contains_key("cancel_yield_ms") {
            definition.entry(name).or_insert(value);
        }
    }
}
