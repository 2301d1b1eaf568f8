//! What a node lacks, as text.

use crate::cluster::Missing;

impl Missing {
    /// Whether the node lacks something that it still copies.
    pub fn is_copying(&self) -> bool {
        self.keys > self.lost_keys || self.segments > self.lost_segments
    }

    /// What the node lacks, such as `3 keys and 1 segment`; empty if nothing.
    pub fn all(&self) -> String {
        counts(self.keys, self.segments)
    }

    /// The same for what no responding member has.
    pub fn lost(&self) -> String {
        counts(self.lost_keys, self.lost_segments)
    }

    /// Both in one phrase; empty if the node lacks nothing.
    pub fn describe(&self) -> String {
        match (self.all(), self.lost()) {
            (all, _) if all.is_empty() => all,
            (all, lost) if lost.is_empty() => format!("lacks {all}"),
            (all, lost) if all == lost => format!("lacks {all}, which no responding member has"),
            (all, lost) => format!("lacks {all}; no responding member has {lost}"),
        }
    }
}

fn counts(keys: u64, segments: u64) -> String {
    let parts = [(keys, "key"), (segments, "segment")].map(|(count, noun)| match count {
        0 => None,
        1 => Some(format!("1 {noun}")),
        _ => Some(format!("{count} {noun}s")),
    });
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    parts.join(" and ")
}
