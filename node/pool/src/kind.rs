//! The kinds of pools.

use snakepit_proto::peer::PoolCapacity;

/// Who runs a pool's workers. If several pools have a tool, later kinds take precedence.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum PoolKind {
    /// External processes of any user, for as long as they are connected.
    Offer,
    /// External processes of the user `served_by`.
    Fleet,
    /// The node.
    #[default]
    Managed,
}

impl PoolKind {
    /// The kind of a pool in the report of another node.
    pub fn of_report(pool: &PoolCapacity) -> Self {
        match (pool.offer, pool.fleet) {
            (false, _) => Self::Managed,
            (true, true) => Self::Fleet,
            (true, false) => Self::Offer,
        }
    }

    /// Whether the node does not start the workers.
    pub fn is_external(self) -> bool {
        self != Self::Managed
    }
}
