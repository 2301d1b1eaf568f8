//! A cluster's lineage across restores: which of two histories has replaced the other.
//!
//! A history begins with the founding of a cluster or with a restore. A founding and a restore that replaces nothing begin a
//! new *line*. Any other restore continues the line of its source, with a higher *rank*.

use std::fmt;
use std::str::FromStr;

/// Maximum length of the id of a line, in bytes.
const LINE_BYTES_MAX: usize = 64;

/// The place of a history in its line. As text, it is `LINE.RANK`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HistoryRank {
    /// Id of the first history of the line, in hexadecimal digits.
    pub line: String,
    /// 0 for the first history of the line.
    pub rank: u64,
}

impl HistoryRank {
    /// Whether a cluster with this history has taken the place of one with the other.
    pub fn replaces(&self, other: &Self) -> bool {
        self.line == other.line && self.rank > other.rank
    }

    /// The ranks in the value of a header. Other text is ignored.
    pub fn list(text: &str) -> impl Iterator<Item = Self> {
        text.split(',').filter_map(|item| item.trim().parse().ok())
    }
}

impl fmt::Display for HistoryRank {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.line, self.rank)
    }
}

impl FromStr for HistoryRank {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (line, rank) = text.split_once('.').ok_or(())?;
        let is_id = (1..=LINE_BYTES_MAX).contains(&line.len())
            && line.bytes().all(|byte| byte.is_ascii_hexdigit());
        let rank = rank.parse().ok().filter(|_| is_id).ok_or(())?;
        let line = line.to_owned();
        Ok(Self { line, rank })
    }
}

#[cfg(feature = "grpc")]
impl From<&crate::cluster::History> for HistoryRank {
    fn from(history: &crate::cluster::History) -> Self {
        Self {
            line: history.line.clone(),
            rank: history.rank,
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_a_higher_rank_of_the_same_line_replaces() {
        let ranks: Vec<_> = HistoryRank::list("ab.0, ab.7,x.9,cd.9,ab.-1,").collect();
        let [first, restored, other] = ranks.try_into().unwrap();
        assert!(restored.replaces(&first));
        assert!(!first.replaces(&restored) && !restored.replaces(&restored));
        assert!(!other.replaces(&first));
    }

    proptest! {
        #[test]
        fn what_is_read_can_be_written_and_read_again(text in "[a-fx0-9.,+ é]{0,40}") {
            for rank in HistoryRank::list(&text) {
                prop_assert_eq!(rank.to_string().parse(), Ok(rank));
            }
        }
    }
}
