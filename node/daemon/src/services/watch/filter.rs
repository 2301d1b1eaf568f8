//! Selects the changes that a watch sends.

use std::collections::BTreeSet;

use super::change::VariableChange;

/// The variables of a watch.
#[derive(Clone, Debug)]
pub(super) struct WatchFilter {
    /// Ids and names from the request. Empty: all variables of the session.
    pub(super) identifiers: BTreeSet<String>,
}

impl WatchFilter {
    /// Whether the watch includes the variable.
    pub(super) fn covers(&self, change: &VariableChange) -> bool {
        self.identifiers.is_empty()
            || self.identifiers.contains(&change.name)
            || self.identifiers.contains(&change.id)
    }
}
