//! Keeps one input from emptying a pool: work that has been lost twice doesn't get the last ready worker while others load.

use std::collections::BTreeSet;

use super::Catalog;
use super::placement::candidates;

/// After this many losses, work is suspected of crashing its workers. As many workers are too few to keep one in reserve.
const SUSPECT_LOSSES: u32 = 2;

impl Catalog {
    /// Whether a call or job with this many `losses` must wait for another worker to load. `unreported` of them may be missing
    /// from the reports of other nodes.
    pub(crate) fn would_take_last_worker(
        &self,
        tool: &str,
        pool: &str,
        losses: u32,
        unreported: usize,
    ) -> bool {
        if losses < SUSPECT_LOSSES {
            return false;
        }
        let loads = candidates(self, tool, pool).into_iter();
        let mut nodes = Vec::new();
        for pool in BTreeSet::from_iter(loads.map(|load| load.pool)) {
            nodes.push(self.pools.ready_and_loading(&pool));
            nodes.extend(self.peers.ready_and_loading(&pool));
        }
        has_no_spare(&nodes, unreported)
    }
}

/// `nodes` has the ready and the loading workers of each.
fn has_no_spare(nodes: &[(usize, usize)], unreported: usize) -> bool {
    let ready: usize = nodes.iter().map(|(ready, _)| ready).sum();
    let loading: usize = nodes.iter().map(|(_, loading)| loading).sum();
    ready + loading > SUSPECT_LOSSES as usize && ready.saturating_sub(unreported) <= 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_pool_of_three_workers_keeps_its_last_one() {
        for (nodes, unreported, expected) in [
            (&[(1, 2)][..], 0, true),
            (&[(0, 1), (0, 1), (0, 1)], 0, true),
            (&[(0, 1), (1, 0), (1, 0)], 0, false),
            (&[(0, 1), (1, 0), (1, 0)], 1, true),
            (&[(4, 0)], 2, false),
            (&[(0, 1), (1, 0)], 0, false),
            // No replacement can start.
            (&[(1, 0), (0, 0), (0, 0)], 0, false),
        ] {
            assert_eq!(has_no_spare(nodes, unreported), expected, "{nodes:?}");
        }
    }
}
