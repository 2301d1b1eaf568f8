//! Says that a result may be incomplete, because a restore has removed old history.

use snakepit_client::{EventQuery, Moment};
use snakepit_evidence::removal::remark_at;
use snakepit_machine::Removal;

use crate::note;

/// For a query that begins before a cut.
pub(crate) fn note_search(removals: &[Removal], query: &EventQuery) {
    if remark_at(removals, Moment::Position(query.from.saturating_sub(1))).is_some() {
        note_since(removals, query.filter.since_ms);
    }
}

/// For a list that begins at a time, in milliseconds since 1970.
pub(crate) fn note_since(removals: &[Removal], since_ms: u64) {
    if let Some(remark) = remark_at(removals, Moment::TimeMs(since_ms)) {
        note!("{remark}, so sessions, jobs and calls that had ended by then may be missing");
    }
}

/// For the states at some moments.
pub(crate) fn warn_partial(removals: &[Removal], moments: &[Moment]) {
    if let Some(remark) = moments.iter().find_map(|it| remark_at(removals, *it)) {
        note!("warning: this state is partial, because {remark}");
    }
}
