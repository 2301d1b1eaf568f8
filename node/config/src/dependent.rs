//! Derives defaults from other settings. Without them, changing a single value could make the configuration invalid.

use figment::Figment;

use crate::sources::assignment;
use crate::{ConfigError, Settings};

/// The number of heartbeats per election timeout, when the heartbeat interval is derived.
const HEARTBEATS: u64 = 4;
/// The minimum derived heartbeat interval, in milliseconds.
const HEARTBEAT_MIN_MS: u64 = 10;

/// The key of the setting that restricts a node to its Unix user.
pub(crate) const SAME_USER_ONLY: &str = "node.same_user_only";

/// A derived default: what it was derived from, its key, and its value.
type Default = (&'static str, String, String);

/// Adds the derived defaults. Values that the user set are never overridden.
pub(crate) fn add_defaults(mut sources: Figment) -> Result<Figment, ConfigError> {
    let settings: Settings = sources.extract()?;
    let mut defaults = advertised_addresses(&settings);
    let change_bytes_min = settings.limits.change_bytes_min();
    if settings.limits.change_bytes_max < change_bytes_min {
        let key = "limits.change_bytes_max".to_owned();
        defaults.push(("the value size limits", key, change_bytes_min.to_string()));
    }
    if settings.node.key.as_os_str().is_empty() && !settings.node.insecure {
        let reason = "the lack of node.key and node.insecure";
        defaults.push((reason, SAME_USER_ONLY.to_owned(), "true".to_owned()));
    }
    let is_set = |key| sources.find_metadata(key).is_some();
    let is_heartbeat_set = is_set("raft.heartbeat_interval_ms");
    let is_timeout_set = is_set("raft.election_timeout_min_ms");
    defaults.extend(raft_times(&settings, is_heartbeat_set, is_timeout_set));
    for (reason, key, value) in defaults {
        // Unlike `merge`, `join` keeps existing values.
        sources = sources.join(assignment(format!("default, from {reason}"), &key, &value));
    }
    Ok(sources)
}

fn advertised_addresses(settings: &Settings) -> Vec<Default> {
    let mut members = settings.members.iter();
    let own = members.find(|member| member.id == settings.node.id);
    let addresses = own.into_iter().flat_map(|member| member.addresses());
    addresses
        .map(|(name, address)| {
            let key = format!("advertise.{name}");
            ("[[member]] of this node", key, address.to_owned())
        })
        .collect()
}

/// Shortens the other Raft timings to fit, if the user only set a short election timeout.
fn raft_times(settings: &Settings, is_heartbeat_set: bool, is_timeout_set: bool) -> Vec<Default> {
    let mut defaults = Vec::new();
    let raft = &settings.raft;
    let two_heartbeats_ms = raft.heartbeat_interval_ms.saturating_mul(2);
    let mut timeout_ms = raft.election_timeout_min_ms;
    if raft.election_timeout_max_ms <= timeout_ms && !is_timeout_set {
        timeout_ms = raft.election_timeout_max_ms / 2;
        if is_heartbeat_set {
            timeout_ms = timeout_ms.max(two_heartbeats_ms.saturating_add(1));
        }
        let key = "raft.election_timeout_min_ms".to_owned();
        defaults.push(("raft.election_timeout_max_ms", key, timeout_ms.to_string()));
    }
    if timeout_ms <= two_heartbeats_ms && !is_heartbeat_set {
        let heartbeat_ms = (timeout_ms / HEARTBEATS).max(HEARTBEAT_MIN_MS);
        let key = "raft.heartbeat_interval_ms".to_owned();
        defaults.push(("the election timeout", key, heartbeat_ms.to_string()));
    }
    defaults
}
