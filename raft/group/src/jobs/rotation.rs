//! Hands out the ready jobs of one queue round-robin by session, and each session's jobs oldest first.
//!
//! On disk, a queue is sorted by *order*: the position of the event that made a job ready. An event belongs to one
//! session, so an order does too. The leader scans each key once, and remembers which ranges of orders each session
//! has. A backlog that was submitted in one go is a single range, however long it is.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;

use crate::store::job_index::{Place, first_place};

/// The number of keys per read while the index has room, and once it is full.
const PAGE_KEYS: usize = 1_024;
const SMALL_PAGE_KEYS: usize = 16;
/// Maximum number of pages scanned ahead for one job, so that a new leader starts on a long queue right away.
const PAGES_MAX: usize = 64;
/// Maximum number of returned jobs in memory. With more, the queue is scanned again.
const RETURNED_MAX: usize = 16_384;
const RANGE_BYTES: usize = size_of::<Range<u64>>();
/// The approximate memory for a session, without its ranges.
const SESSION_BYTES: usize = 512;

/// Reads up to this many jobs from a range of the stored queue.
type ReadJobs<'a> = &'a dyn Fn(Range<Place>, usize) -> io::Result<Vec<Place>>;

/// An index of one queue. It hands out each job once, unless the job is added again.
#[derive(Default)]
pub(super) struct Rotation {
    /// Jobs that have had their turn, but were lost or never claimed. They go first.
    returned: BTreeSet<Place>,
    backlogs: BTreeMap<String, Backlog>,
    /// The sessions in `backlogs`, starting with the one whose turn is next.
    turns: VecDeque<String>,
    /// The first order that hasn't been scanned.
    scan_from: u64,
    has_unscanned: bool,
    /// The approximate size of `backlogs` and `turns`.
    bytes: usize,
}

/// The jobs of one session that haven't been handed out. Some may have been cancelled since the scan.
#[derive(Default)]
struct Backlog {
    /// Ascending ranges of orders.
    ranges: VecDeque<Range<u64>>,
    /// All jobs before this one have been handed out.
    next: Place,
}

impl Rotation {
    /// For a queue that has no jobs before this order. Starting there skips the deleted keys.
    pub(super) fn starting_at(order: u64) -> Self {
        Self {
            scan_from: order,
            has_unscanned: true,
            ..Self::default()
        }
    }

    /// The first order that hasn't been scanned.
    pub(super) fn scanned_to(&self) -> u64 {
        self.scan_from
    }

    /// Note that a job is ready and not reserved. A scan may already have found it.
    pub(super) fn add(&mut self, place: Place) {
        let backlog = self.backlogs.get(&place.1);
        if place.0 >= self.scan_from {
            self.has_unscanned = true;
        } else if !backlog.is_some_and(|backlog| backlog.contains(&place)) {
            self.returned.insert(place);
        }
        if self.returned.len() > RETURNED_MAX {
            *self = Self::starting_at(0);
        }
    }

    /// Note that a job is no longer ready.
    pub(super) fn remove(&mut self, place: &Place) {
        self.returned.remove(place);
    }

    /// The next job; `None` if all have been handed out. While the index exceeds `bytes_max`, later jobs wait for room.
    pub(super) fn take(
        &mut self,
        read: ReadJobs<'_>,
        bytes_max: usize,
    ) -> io::Result<Option<Place>> {
        if let Some(place) = self.returned.pop_first() {
            return Ok(Some(place));
        }
        for _ in 0..PAGES_MAX {
            if !self.has_unscanned || self.bytes >= bytes_max {
                break;
            }
            let keys = (bytes_max - self.bytes) / SESSION_BYTES;
            self.scan(read, keys.clamp(SMALL_PAGE_KEYS, PAGE_KEYS))?;
        }
        loop {
            if let Some(session) = self.turns.pop_front() {
                if let Some(place) = self.take_turn(read, session)? {
                    return Ok(Some(place));
                }
            } else if self.has_unscanned {
                self.scan(read, SMALL_PAGE_KEYS)?;
            } else {
                return Ok(None);
            }
        }
    }

    /// Take a session's oldest job, and give the session another turn if it has more.
    fn take_turn(&mut self, read: ReadJobs<'_>, session: String) -> io::Result<Option<Place>> {
        let Some(backlog) = self.backlogs.get_mut(&session) else {
            return Ok(None);
        };
        let ranges_before = backlog.ranges.len();
        let place = backlog.take(read, &session);
        self.bytes -= (ranges_before - backlog.ranges.len()) * RANGE_BYTES;
        if backlog.ranges.is_empty() {
            self.backlogs.remove(&session);
            self.bytes -= SESSION_BYTES;
        } else {
            self.turns.push_back(session);
        }
        place
    }

    /// Add the next keys of the queue to the index.
    fn scan(&mut self, read: ReadJobs<'_>, keys: usize) -> io::Result<()> {
        let page = read(first_place(self.scan_from)..first_place(u64::MAX), keys)?;
        self.has_unscanned = page.len() == keys;
        for (order, session, _) in page {
            let backlog = self.backlogs.entry(session).or_insert_with_key(|session| {
                self.turns.push_back(session.clone());
                self.bytes += SESSION_BYTES;
                Backlog::default()
            });
            match backlog.ranges.back_mut() {
                // The previous key belongs to this session too.
                Some(last) if last.end == self.scan_from => last.end = order + 1,
                _ => {
                    backlog.ranges.push_back(order..order + 1);
                    self.bytes += RANGE_BYTES;
                }
            }
            self.scan_from = order + 1;
        }
        Ok(())
    }
}

impl Backlog {
    fn contains(&self, place: &Place) -> bool {
        let index = self.ranges.partition_point(|range| range.end <= place.0);
        let range = self.ranges.get(index);
        *place >= self.next && range.is_some_and(|range| range.contains(&place.0))
    }

    fn take(&mut self, read: ReadJobs<'_>, session: &str) -> io::Result<Option<Place>> {
        while let Some(range) = self.ranges.front() {
            let start = first_place(range.start).max(self.next.clone());
            let mut jobs = read(start..first_place(range.end), 2)?.into_iter();
            let first = jobs.next();
            if let Some(second) = jobs.next() {
                self.next = second;
            } else {
                self.ranges.pop_front();
            }
            // A lost job of another session may have returned to the middle of the range.
            if first.as_ref().is_some_and(|place| place.1 == session) {
                return Ok(first);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    const ROOMY: usize = 1 << 20;

    /// A stored queue and its index.
    #[derive(Default)]
    struct Queue {
        stored: BTreeSet<Place>,
        rotation: Rotation,
        position: u64,
    }

    impl Queue {
        fn add(&mut self, place: Place) {
            self.stored.insert(place.clone());
            self.rotation.add(place);
        }

        /// One event makes this many jobs ready.
        fn submit(&mut self, session: char, jobs: u32) {
            self.position += 1;
            for name in 0..jobs {
                self.add((self.position, session.into(), name.to_string()));
            }
        }

        fn submit_each(&mut self, sessions: &str) {
            sessions.chars().for_each(|session| self.submit(session, 1));
        }

        fn claim(&mut self, bytes_max: usize) -> Option<Place> {
            let read = |range: Range<Place>, limit| {
                Ok(self.stored.range(range).take(limit).cloned().collect())
            };
            let place = self.rotation.take(&read, bytes_max).unwrap()?;
            assert!(self.stored.remove(&place), "{place:?} is not ready");
            Some(place)
        }

        fn next_sessions(&mut self, count: usize) -> String {
            (0..count).map(|_| self.claim(ROOMY).unwrap().1).collect()
        }
    }

    #[test]
    fn a_backlog_delays_other_sessions_by_one_job_per_round() {
        let mut queue = Queue::default();
        queue.submit_each(&"z".repeat(5_000));
        queue.submit_each("bbab");
        assert_eq!(queue.next_sessions(9), "zbazbzbzz");
        queue.submit_each("c");
        assert_eq!(queue.next_sessions(3), "zcz");
        assert_eq!(queue.rotation.bytes, SESSION_BYTES + RANGE_BYTES);
    }

    #[test]
    fn only_a_job_that_has_had_its_turn_goes_first() {
        let mut queue = Queue::default();
        queue.submit_each("aabc");
        let lost = queue.claim(ROOMY).unwrap();
        // The scan can see rows before their changes arrive.
        for place in queue.stored.clone() {
            queue.rotation.add(place);
        }
        queue.add(lost);
        assert_eq!(queue.next_sessions(4), "abca");
    }

    #[test]
    fn every_ready_job_is_handed_out_whatever_the_memory_limit() {
        for seed in 0..60 {
            let mut random = StdRng::seed_from_u64(seed);
            let bytes_max = [0, 3 * SESSION_BYTES, ROOMY][seed as usize % 3];
            let mut queue = Queue::default();
            let mut running = Vec::new();
            for _ in 0..500 {
                let session = random.random_range('a'..='e');
                match random.random_range(0..100) {
                    // A new leader.
                    0..2 => queue.rotation = Rotation::starting_at(0),
                    2 => queue.submit(session, 20),
                    3..40 => queue.submit(session, 1),
                    40..50 if !running.is_empty() => {
                        queue.add(running.remove(random.random_range(..running.len())));
                    }
                    50..60 if !queue.stored.is_empty() => {
                        let index = random.random_range(..queue.stored.len());
                        let cancelled = queue.stored.iter().nth(index).unwrap().clone();
                        queue.stored.remove(&cancelled);
                        queue.rotation.remove(&cancelled);
                    }
                    _ => match queue.claim(bytes_max) {
                        Some(place) => running.push(place),
                        None => assert!(queue.stored.is_empty(), "seed {seed}"),
                    },
                }
            }
            while queue.claim(bytes_max).is_some() {}
            assert!(queue.stored.is_empty(), "seed {seed}");
            assert_eq!(queue.rotation.bytes, 0, "seed {seed}");
        }
    }
}
