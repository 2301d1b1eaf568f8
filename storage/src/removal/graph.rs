//! A graph of jobs, in which a job that stays keeps every job that it links to.

use std::io;

use super::table::{Entry, Table};

/// Why a job stays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// It was open at the cut, or its session stays whole and still stores it.
    InUse = 1,
    /// It was active within the last seven days, so its name and its result must stay.
    Recent,
    /// It has consumed a signal, which later jobs must skip.
    Signal,
    /// Its tool's rate limit depended on it at the cut.
    RateLimit,
    /// A job that stays may need it.
    Linked,
    /// A sealed workflow, whose journal is encrypted, may have named it.
    Sealed,
}

const HOLDS: [Hold; 6] = [
    Hold::InUse,
    Hold::Recent,
    Hold::Signal,
    Hold::RateLimit,
    Hold::Linked,
    Hold::Sealed,
];

/// A job, by the position of its submit. At other positions, a node only groups links.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Node {
    /// The job that was submitted before it.
    pub previous: u64,
    /// The numbers of the latest link in each of its two lists.
    pub links: u64,
    pub children: u64,
    /// Identifies its shared session; 0 for the jobs of other sessions.
    pub session: u64,
    /// Identifies the shared session of its user, which gets the jobs that it submits without a session.
    pub user_session: u64,
    pub hold: Option<Hold>,
    pub is_serial: bool,
    pub is_in_line: bool,
    /// While it is only guessed to be serial: when its timer fires, milliseconds since 1970, or `u64::MAX` without one.
    /// Otherwise 0.
    pub guess_wake_ms: u64,
    /// If it has ended and is still stored: the first job with its name. Otherwise 0.
    pub named_since: u64,
}

impl Entry<8> for Node {
    fn from_numbers(numbers: [u64; 8]) -> Self {
        let [
            previous,
            links,
            children,
            session,
            user_session,
            flags,
            guess_wake_ms,
            named_since,
        ] = numbers;
        Self {
            previous,
            links,
            children,
            session,
            user_session,
            hold: HOLDS.into_iter().find(|hold| *hold as u64 == flags >> 2),
            is_serial: flags & 2 > 0,
            is_in_line: flags & 1 > 0,
            guess_wake_ms,
            named_since,
        }
    }

    fn numbers(self) -> [u64; 8] {
        let hold = self.hold.map_or(0, |hold| hold as u64);
        let flags = (hold << 2) | (u64::from(self.is_serial) << 1) | u64::from(self.is_in_line);
        [
            self.previous,
            self.links,
            self.children,
            self.session,
            self.user_session,
            flags,
            self.guess_wake_ms,
            self.named_since,
        ]
    }
}

/// Position 0 stands for an unknown job, and has no links.
#[derive(Debug, Default)]
pub(super) struct Graph {
    /// Nodes, and for each link its target and the number of the link before it in its list.
    table: Table,
    last_job: u64,
    last_link: u64,
}

impl Graph {
    /// Add a job, which is in use until its hold is changed.
    pub(super) fn add_job(&mut self, job: u64, node: Node) {
        let node = Node {
            previous: std::mem::replace(&mut self.last_job, job),
            hold: Some(Hold::InUse),
            ..node
        };
        self.table.set(&node_key(job), node);
    }

    pub(super) fn node(&self, job: u64) -> io::Result<Node> {
        self.table.get(&node_key(job))
    }

    pub(super) fn change(&mut self, job: u64, change: impl FnOnce(&mut Node)) -> io::Result<()> {
        self.table.change(&node_key(job), change)
    }

    pub(super) fn link(&mut self, from: u64, to: u64) -> io::Result<()> {
        self.push(from, to, |node| &mut node.links)
    }

    pub(super) fn link_both(&mut self, one: u64, other: u64) -> io::Result<()> {
        self.link(one, other)?;
        self.link(other, one)
    }

    /// Link both ways. The parent's link lasts until [`Self::forget_children`].
    pub(super) fn link_child(&mut self, parent: u64, child: u64) -> io::Result<()> {
        self.link(child, parent)?;
        self.push(parent, child, |node| &mut node.children)
    }

    pub(super) fn forget_children(&mut self, parent: u64) -> io::Result<()> {
        self.change(parent, |node| node.children = 0)
    }

    fn push(&mut self, from: u64, to: u64, list: fn(&mut Node) -> &mut u64) -> io::Result<()> {
        if from == 0 || to == 0 {
            return Ok(());
        }
        self.last_link += 1;
        let (number, mut node) = (self.last_link, self.node(from)?);
        let next = std::mem::replace(list(&mut node), number);
        self.table.set(&link_key(number), [to, next]);
        self.table.set(&node_key(from), node);
        Ok(())
    }

    /// Give [`Hold::Sealed`] to the stored jobs whose names were in use before `sealed_until`, and [`Hold::Linked`] to every
    /// node that a job with a hold leads to.
    pub(super) fn spread_holds(&mut self, sealed_until: u64) -> io::Result<()> {
        let (mut job, mut pending) = (self.last_job, Vec::new());
        while job > 0 {
            let mut node = self.node(job)?;
            if node.hold.is_none() && (1..sealed_until).contains(&node.named_since) {
                node.hold = Some(Hold::Sealed);
                self.table.set(&node_key(job), node);
            }
            if node.hold.is_some_and(|hold| hold != Hold::Linked) {
                pending.extend([node.links, node.children]);
            }
            while let Some(number) = pending.pop() {
                if number == 0 {
                    continue;
                }
                let [target, next] = self.table.get(&link_key(number))?;
                pending.push(next);
                let mut linked = self.node(target)?;
                if linked.hold.is_none() {
                    linked.hold = Some(Hold::Linked);
                    self.table.set(&node_key(target), linked);
                    pending.extend([linked.links, linked.children]);
                }
            }
            job = node.previous;
        }
        Ok(())
    }
}

fn node_key(job: u64) -> [u8; 8] {
    job.to_be_bytes()
}

/// No position has the highest bit.
fn link_key(number: u64) -> [u8; 8] {
    (number | (1 << 63)).to_be_bytes()
}
