//! Checks that a reader continues the history that it has read. After a restore, the same position can hold another event.

use std::io;

use snakepit_report::format::time;
use snakepit_storage::StateStore;

use crate::log::decode;
use crate::removal::remark;

/// Parse a chain hash of 64 hexadecimal digits.
pub fn parse_hash(text: &str) -> Option<Vec<u8>> {
    Some(blake3::Hash::from_hex(text).ok()?.as_bytes().to_vec())
}

/// Whether the log has an event at this position, with this chain hash.
///
/// # Errors
///
/// If the event cannot be read.
pub fn has_event(state: &StateStore, position: u64, hash: &[u8]) -> io::Result<bool> {
    Ok(position <= state.head().position && state.chain_hash(position)? == hash)
}

/// The positions of the restores that may have replaced an event, in order.
fn restores_until(state: &StateStore, position: u64) -> Vec<u64> {
    let history = state.history().ok().flatten();
    let restores = history
        .into_iter()
        .flat_map(|it| it.beginnings.iter().skip(1));
    let restores = restores.map(|it| it.position).filter(|it| *it <= position);
    restores.collect()
}

/// The position after which to read again if an event was replaced; 0 if no restore explains that. A hash doesn't tell
/// which restores its reader has seen, so this is before the earliest one. A removal may have replaced any event.
pub fn position_before_restore(state: &StateStore, position: u64) -> u64 {
    if state.removals().is_ok_and(|removals| !removals.is_empty()) {
        return 0;
    }
    let restores = restores_until(state, position);
    restores.first().map_or(0, |first| first.saturating_sub(1))
}

/// Why a reader cannot continue after a position, with a hint. It names each restore that may have replaced the event.
pub fn replaced_message(state: &StateStore, position: u64) -> String {
    let positions = restores_until(state, position);
    let describe = |position| match state.event(position).and_then(|it| decode(&it)) {
        Ok(event) => format!("at position {position} on {}", time(event.time_ms)),
        Err(_) => format!("at position {position}"),
    };
    let restores: Vec<_> = positions.iter().copied().map(describe).collect();
    let problem = format!("event {position}, the event to resume after, is not in the log");
    if let Some(remark) = state.removals().ok().and_then(remark) {
        return format!(
            "{problem}: the cluster was restored, and {remark}; hint: the events that you have may include removed \
             ones; discard them, and read again from position 1"
        );
    }
    match positions.first() {
        None => format!("{problem}; hint: check that it was read from this cluster"),
        Some(first) => format!(
            "{problem}: the cluster was restored {}; hint: keep the events that you have, and read again from \
             position {first}",
            restores.join(" and ")
        ),
    }
}
