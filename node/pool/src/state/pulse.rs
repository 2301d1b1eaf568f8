//! The last heartbeat of an external worker.

use snakepit_proto::worker::Heartbeat;

/// What the heartbeats of an external worker say. Those written in other languages may send none.
#[derive(Clone, Copy)]
pub(super) struct Pulse {
    pub is_secondary: bool,
    pub is_full: bool,
    pub is_overdue: bool,
}

impl Pulse {
    pub(super) fn of(beat: &Heartbeat) -> Self {
        Self {
            is_secondary: beat.is_secondary,
            is_full: beat.is_full,
            is_overdue: false,
        }
    }
}
