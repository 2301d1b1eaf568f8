//! Decides by majority vote whose event log is correct.

use snakepit_raft::TreeHead;
use snakepit_storage::tree::Hash;

/// The result of comparing logs. The lists contain node ids.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// All nodes that respond have the same log.
    AllAgree,
    /// This node agrees with the majority of voters, and the listed nodes differ.
    OthersDiffer(Vec<u64>),
    /// The listed nodes form a majority with the same log, and this node differs.
    LocalDiffers(Vec<u64>),
    /// The listed nodes differ from this one, and no log has a majority.
    NoMajority(Vec<u64>),
}

/// Compares this node's tree with others of the same size. `others` contains only nodes that are in service.
pub(crate) fn majority_verdict(own: &TreeHead, others: &[TreeHead], voters: usize) -> Verdict {
    let majority = voters / 2 + 1;
    let fingerprint = |head: &TreeHead| -> (Hash, u64) {
        // Nodes that have applied the same Raft log entry must have the same number of events.
        let position = if head.applied == own.applied {
            head.position
        } else {
            own.position
        };
        (head.root, position)
    };
    let own_fingerprint = fingerprint(own);
    let (same, different): (Vec<TreeHead>, Vec<TreeHead>) = others
        .iter()
        .partition(|head| fingerprint(head) == own_fingerprint);
    if different.is_empty() {
        return Verdict::AllAgree;
    }
    let ids = |heads: &[TreeHead]| heads.iter().map(|head| head.node_id).collect();
    for head in &different {
        let agreeing: Vec<_> = different
            .iter()
            .copied()
            .filter(|other| fingerprint(other) == fingerprint(head))
            .collect();
        if agreeing.len() >= majority {
            return Verdict::LocalDiffers(ids(&agreeing));
        }
    }
    if same.len() + 1 >= majority {
        Verdict::OthersDiffer(ids(&different))
    } else {
        Verdict::NoMajority(ids(&different))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(node_id: u64, root: u8, applied: u64, position: u64) -> TreeHead {
        TreeHead {
            node_id,
            size: 5,
            root: [root; 32],
            applied,
            position,
            out_of_service: false,
        }
    }

    #[test]
    fn majority_is_right() {
        let (own, a, b) = (head(1, 1, 9, 5), head(2, 1, 9, 5), head(3, 1, 8, 4));
        assert_eq!(majority_verdict(&own, &[a, b], 3), Verdict::AllAgree);
        assert_eq!(majority_verdict(&own, &[], 3), Verdict::AllAgree);
        let (a, b) = (head(2, 2, 9, 5), head(3, 2, 8, 5));
        assert_eq!(
            majority_verdict(&own, &[a, b], 3),
            Verdict::LocalDiffers(vec![2, 3])
        );
        let b = head(3, 1, 8, 5);
        assert_eq!(
            majority_verdict(&own, &[a, b], 3),
            Verdict::OthersDiffer(vec![2])
        );
        assert_eq!(
            majority_verdict(&own, &[a], 3),
            Verdict::NoMajority(vec![2])
        );
        // Each node has a different log.
        let b = head(3, 3, 8, 5);
        assert_eq!(
            majority_verdict(&own, &[a, b], 3),
            Verdict::NoMajority(vec![2, 3])
        );
    }

    #[test]
    fn same_entry_requires_same_number_of_events() {
        let own = head(1, 1, 9, 5);
        let (a, b) = (head(2, 1, 9, 6), head(3, 1, 9, 6));
        assert_eq!(
            majority_verdict(&own, &[a, b], 3),
            Verdict::LocalDiffers(vec![2, 3])
        );
        let later = head(3, 1, 10, 7);
        assert_eq!(
            majority_verdict(&own, &[a, later], 3),
            Verdict::OthersDiffer(vec![2])
        );
    }
}
