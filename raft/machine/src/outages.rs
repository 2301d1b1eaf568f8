//! The time that outages add to the deadlines of sessions and global programs, whose clients couldn't keep them alive.
//!
//! An outage adds its duration. `OutageEnded` events from before version 18 have no duration, and grant a grace period.

use serde::{Deserialize, Serialize};

/// Maximum number of capped grace periods that are stored. There are several only after the cap was lowered.
const CAPPED_MAX: usize = 16;
/// Maximum number of downtimes that are stored.
const DOWNTIMES_MAX: usize = 64;

/// The outages that can still affect a deadline.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutagesRow {
    /// End of the last outage without a cap, milliseconds since 1970; 0 if there was none.
    pub(crate) uncapped_end_ms: u64,
    /// The grace periods of later outages. Each starts later and ends earlier than the one before it.
    capped: Vec<Grace>,
    /// Number of sessions that would have expired without outages.
    pub extended_sessions: u64,
    /// Number of such global programs.
    pub extended_programs: u64,
    /// The outages since version 18, oldest first. [`Row::Downtimes`](crate::Row) stores them beside the other fields.
    #[serde(skip)]
    pub(crate) downtimes: Vec<Downtime>,
}

/// An outage with a known duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Downtime {
    /// Its end, milliseconds since 1970.
    pub end_ms: u64,
    /// Its duration, in milliseconds.
    pub duration_ms: u64,
}

/// A capped grace period, in milliseconds since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Grace {
    from_ms: u64,
    until_ms: u64,
}

impl OutagesRow {
    /// A row with a single outage, which has no cap.
    pub fn uncapped(end_ms: u64) -> Self {
        Self {
            uncapped_end_ms: end_ms,
            ..Self::default()
        }
    }

    /// Record the latest outage. If there are too many, the shortest earlier one is merged into its successor, which can
    /// make deadlines later by that short duration, but never earlier.
    pub(crate) fn add_downtime(&mut self, downtime: Downtime) {
        self.downtimes.push(downtime);
        if self.downtimes.len() > DOWNTIMES_MAX
            && let Some(shortest) =
                (0..DOWNTIMES_MAX).min_by_key(|index| self.downtimes[*index].duration_ms)
        {
            let merged = self.downtimes.remove(shortest);
            self.downtimes[shortest].duration_ms += merged.duration_ms;
        }
    }

    /// The total duration of the outages that ended after a time, in milliseconds.
    pub(crate) fn downtime_since_ms(&self, time_ms: u64) -> u64 {
        let later = self.downtimes.iter().filter(|it| it.end_ms > time_ms);
        later.map(|it| it.duration_ms).sum()
    }

    /// Record the grace period of the latest outage. A `grace_max_ms` of 0 means no cap. This never lowers a
    /// [`Self::grace_end_ms`].
    pub fn add(&mut self, end_ms: u64, grace_max_ms: u64) {
        if grace_max_ms == 0 {
            self.uncapped_end_ms = end_ms;
            self.capped.clear();
            return;
        }
        let mut until_ms = end_ms.saturating_add(grace_max_ms);
        self.capped.retain(|earlier| earlier.until_ms > until_ms);
        // A merged period can make deadlines later, but never earlier.
        if self.capped.len() == CAPPED_MAX
            && let Some(previous) = self.capped.pop()
        {
            until_ms = previous.until_ms;
        }
        self.capped.push(Grace {
            from_ms: end_ms,
            until_ms,
        });
    }

    /// The time before which nothing with this time to live expires, milliseconds since 1970.
    pub fn grace_end_ms(&self, ttl_ms: u64) -> u64 {
        let end_ms = |grace: &Grace| grace.from_ms.saturating_add(ttl_ms).min(grace.until_ms);
        let uncapped_ms = self.uncapped_end_ms.saturating_add(ttl_ms);
        let grace_end_ms = self.capped.iter().map(end_ms).fold(uncapped_ms, u64::max);
        // All downtimes are later than all grace periods.
        grace_end_ms.saturating_add(self.downtime_since_ms(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_downtimes_stay_bounded_and_only_short_ones_are_merged() {
        let mut outages = OutagesRow::default();
        let duration_ms = |number: u64| if number.is_multiple_of(50) { 1_000 } else { 1 };
        for number in 1..=500 {
            outages.add_downtime(Downtime {
                end_ms: number * 10_000,
                duration_ms: duration_ms(number),
            });
        }
        assert_eq!(outages.downtimes.len(), DOWNTIMES_MAX);
        for number in 0..=500 {
            let exact_ms: u64 = (number + 1..=500).map(duration_ms).sum();
            let added_ms = outages.downtime_since_ms(number * 10_000);
            assert!((exact_ms..exact_ms + 50).contains(&added_ms), "{number}");
        }
    }

    #[test]
    fn ever_lower_caps_stay_bounded_and_shorten_nothing() {
        let mut outages = OutagesRow::default();
        for end_ms in 1..100 {
            let (before, cap_ms) = (outages.clone(), 300 - 3 * end_ms);
            outages.add(end_ms, cap_ms);
            for ttl_ms in 1..400 {
                let promised_ms = before.grace_end_ms(ttl_ms).max(end_ms + ttl_ms.min(cap_ms));
                assert!(outages.grace_end_ms(ttl_ms) >= promised_ms);
            }
        }
        assert_eq!(outages.capped.len(), CAPPED_MAX);
        outages.add(300, 1);
        assert_eq!(outages.capped.len(), 1);
    }
}
