//! The lease of the leader, from which it answers `lease` reads without asking another node. It exists only while such
//! reads arrive, because it delays the replacement of a dead leader (see [`crate::failover`]).
//!
//! # Rules
//!
//! 1. The leader *announces* the lease in its heartbeats, until one lease time after the last such read.
//! 2. A follower that receives an announcement *promises* to vote for nobody else for one lease time. It records this
//!    before Raft sees the heartbeat. After a restart it assumes that it has just promised.
//! 3. A follower can *release* itself from a term, if no promise is running. Each response to a leader names the last
//!    released term, which is looked up after Raft has handled the request.
//! 4. The leader counts a response to an announcement unless its term is released, for one lease time from the moment at
//!    which it *sent* the heartbeat. It has the lease while the counted voters and itself are a quorum.
//! 5. openraft refuses votes for one lease time after each message of a leader, announced or not. A node skips this wait
//!    only for the term T + 1, only if it has heard from a leader of T that knows these rules, and only after it has
//!    released T. The same applies to its vote for itself.
//!
//! # Why a read from the lease is never old
//!
//! Assume that the leader of T has the lease at a moment t, and is still the leader after t, which the read checks. A
//! later leader needs the votes of a quorum. That quorum shares a voter with the one of rule 4, also while members change
//! (see [`crate::read::voted_term`]). This voter is not the leader of T, which would have stopped leading. So it has
//! answered a heartbeat of T that was sent at s, with t < s + lease time. It had not voted in a later term then, or it
//! would have refused the heartbeat. It can have voted afterwards in four ways:
//!
//! - *After openraft's wait.* That began after s, and begins again with a restart, so the vote came after t.
//! - *In a transfer of leadership.* The leader of T has started it, and has answered no read since.
//! - *For the leader of T itself.* It has given up T before it asked.
//! - *By rule 5, for the term T + 1.* If it released T before it recorded the promise, the response named T, and was not
//!   counted. Otherwise the release had to wait for the end of the promise, which is after t. One lock orders the two. It
//!   does not matter whether Raft handles the heartbeat or the request for the vote first.
//!
//! Rule 5 for a later term than T + 1 needs a leader after T, so it does not elect the first one. Hence no later leader
//! existed at t. The argument does not use the reason for an election, so a wrong suspicion cannot harm it. Like every
//! lease, it needs clocks that run at nearly the same speed, and the same lease time on all nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use snakepit_proto::peer::LeaseUse;

use crate::runtime::{Instant, lock, planted};
use crate::status::is_quorum;

/// The lease of this node as a leader, and its promises as a follower.
#[derive(Debug)]
pub(crate) struct Leases {
    length: Duration,
    held: Mutex<Held>,
    given: Mutex<Given>,
}

#[derive(Debug, Default)]
struct Held {
    wanted_until: Option<Instant>,
    term: u64,
    /// The end of each follower's promise in this term.
    promises: BTreeMap<u64, Instant>,
}

#[derive(Debug)]
struct Given {
    promised_until: Instant,
    released_term: u64,
}

impl Leases {
    /// `promised_until` is the latest end of a promise from before the start of this process.
    pub(crate) fn new(length: Duration, promised_until: Instant) -> Self {
        Self {
            length,
            held: Mutex::default(),
            given: Mutex::new(Given {
                promised_until,
                released_term: 0,
            }),
        }
    }

    /// For a read on the leader: ask for the lease from now on, and return whether `local` has it already.
    pub(crate) fn claim(&self, term: u64, local: u64, voters: &[BTreeSet<u64>]) -> bool {
        let now = Instant::now();
        let mut held = lock(&self.held);
        held.wanted_until = Some(now + self.length);
        planted!(ReadWithoutPromises => return true);
        let has_promised =
            |id| held.term == term && held.promises.get(&id).is_some_and(|end| now < *end);
        is_quorum(voters, |id| id == local || has_promised(id))
    }

    /// What a heartbeat says about the lease.
    pub(crate) fn announcement(&self, now: Instant) -> LeaseUse {
        match lock(&self.held).wanted_until {
            Some(end) if now < end => LeaseUse::Wanted,
            _ => LeaseUse::Unused,
        }
    }

    /// A follower has accepted an announcement of `term` that was sent at `sent`.
    pub(crate) fn count(&self, follower: u64, term: u64, sent: Instant, released_term: u64) {
        let mut held = lock(&self.held);
        if term > held.term {
            held.term = term;
            held.promises.clear();
        }
        if term == held.term && released_term < term {
            held.promises.insert(follower, sent + self.length);
        }
    }

    /// The leader of `term` has announced its lease.
    pub(crate) fn promise(&self, term: u64) {
        planted!(IgnoreLease => return);
        let mut given = lock(&self.given);
        if term > given.released_term {
            given.promised_until = Instant::now() + self.length;
        }
    }

    /// The end of this node's last promise.
    pub(crate) fn promised_until(&self) -> Instant {
        lock(&self.given).promised_until
    }

    /// Promise nothing more to the leaders up to `term`. Returns false, and changes nothing, while a promise is running.
    pub(crate) fn release(&self, term: u64) -> bool {
        let mut given = lock(&self.given);
        let is_free = Instant::now() >= given.promised_until;
        if is_free {
            given.released_term = given.released_term.max(term);
        }
        is_free
    }

    /// The last term that this node has released; 0 if there is none.
    pub(crate) fn released_term(&self) -> u64 {
        lock(&self.given).released_term
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    fn leases() -> Leases {
        Leases::new(HOUR, Instant::now())
    }

    #[test]
    fn a_lease_is_announced_only_after_a_read() {
        let leases = leases();
        assert_eq!(leases.announcement(Instant::now()), LeaseUse::Unused);
        assert!(leases.claim(1, 1, &[[1].into()]), "one voter is a quorum");
        assert_eq!(leases.announcement(Instant::now()), LeaseUse::Wanted);
        assert_eq!(leases.announcement(Instant::now() + HOUR), LeaseUse::Unused);
    }

    #[test]
    fn a_lease_needs_promises_of_a_quorum_in_its_term() {
        let (leases, voters) = (leases(), [BTreeSet::from([1, 2, 3, 4, 5])]);
        leases.count(2, 7, Instant::now(), 0);
        leases.count(3, 6, Instant::now(), 0);
        leases.count(4, 7, Instant::now(), 7);
        leases.count(9, 7, Instant::now(), 0);
        assert!(!leases.claim(7, 1, &voters));
        leases.count(5, 7, Instant::now(), 6);
        assert!(leases.claim(7, 1, &voters));
        assert!(!leases.claim(7, 1, &[voters[0].clone(), [1, 3, 4].into()]));
        assert!(!leases.claim(8, 1, &voters));
        leases.count(2, 8, Instant::now(), 0);
        assert!(!leases.claim(8, 1, &voters));
    }

    #[test]
    fn a_promise_ends() {
        let leases = Leases::new(Duration::ZERO, Instant::now());
        leases.count(2, 1, Instant::now(), 0);
        assert!(!leases.claim(1, 1, &[[1, 2, 3].into()]));
        leases.promise(1);
        assert!(leases.release(1));
    }

    #[test]
    fn a_term_is_promised_or_released_but_not_both() {
        let leases = leases();
        assert!(leases.release(3));
        leases.promise(3);
        assert!(leases.release(3));
        leases.promise(4);
        assert!(!leases.release(4));
        assert_eq!(leases.released_term(), 3);

        let restarted = Leases::new(HOUR, Instant::now() + HOUR);
        assert!(!restarted.release(1));
    }
}
