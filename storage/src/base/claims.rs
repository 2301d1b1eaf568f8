//! Compares bases with a replay of their events.

use std::collections::BTreeSet;
use std::io;

use super::{Base, Content};
use crate::codec::StoredEvent;
use crate::codec::base::{Header, invalid};
use crate::lineage::{History, restores_before};
use crate::replay::{self, ReplayedRows, VerifiedHead};
use crate::tree::Hash;

/// What bases say about the log at some positions, and the first base that a replay has contradicted.
#[derive(Debug, Default)]
pub struct Claims {
    /// The claims that the replay has not reached, with the index of their base.
    pending: BTreeSet<(u64, Claim, usize)>,
    bases: Vec<(Base, Header)>,
    wrong: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Event(Hash),
    Rows(Hash),
    /// The number of a beginning of its history.
    Beginning(usize),
    Header,
}

pub(super) fn event_digest(event: &StoredEvent) -> Hash {
    blake3::keyed_hash(&event.hash, &event.bytes).into()
}

/// Whether the header of a base fits its last event.
fn ends_with(header: &Header, stored: &StoredEvent) -> bool {
    let (beginnings, entry) = (&header.history.beginnings, header.entry.unwrap_or_default());
    let ends = beginnings.first().zip(beginnings.last());
    let both = ends.zip(replay::decode(stored).ok());
    both.is_some_and(|((first, last), event)| {
        let restores = restores_before(event.raft_index);
        header.time_ms == event.time_ms
            // Not every entry has events.
            && (entry.index >= event.raft_index && entry.term >= event.raft_term)
            && [entry.index, last.index].map(restores_before) == [restores; 2]
            && first.position == 1
            && beginnings.iter().all(|one| one.position <= event.position)
    })
}

/// Whether an event is the beginning with this number. The last one also determines the rest of a history.
fn begins(history: &History, number: usize, event: &StoredEvent) -> bool {
    let mut own = History {
        beginnings: history.beginnings[..number].to_vec(),
        ..History::default()
    };
    own.begin(event).is_ok()
        && history.beginnings.starts_with(&own.beginnings)
        && (number + 1 < history.beginnings.len() || own == *history)
}

impl Claims {
    /// Add a base, before the replay.
    pub fn add(&mut self, base: Base, content: Content) {
        let (index, header) = (self.bases.len(), content.header);
        let events = content.pinned.into_iter();
        let events = events.map(|(position, digest)| (position, Claim::Event(digest)));
        let beginnings = header.history.beginnings.iter().enumerate();
        let beginnings = beginnings.map(|(number, one)| (one.position, Claim::Beginning(number)));
        let last = [Claim::Rows(content.rows.hash), Claim::Header];
        let last = last.map(|claim| (base.position, claim));
        let claims = events.chain(beginnings).chain(last);
        self.pending
            .extend(claims.map(|(position, claim)| (position, claim, index)));
        self.bases.push((base, header));
    }

    /// The positions at which [`Self::finish`] needs the heads.
    pub fn positions(&self) -> impl Iterator<Item = u64> {
        self.bases.iter().map(|(base, _)| base.position)
    }

    /// Check the claims about the next event of the replay, and about the rows after it.
    pub fn observe(&mut self, event: &StoredEvent, rows: &ReplayedRows) {
        while let Some(&(position, claim, index)) = self.pending.first()
            && position <= event.position
        {
            self.pending.pop_first();
            let header = &self.bases[index].1;
            let holds = match claim {
                // The replay began later.
                _ if position < event.position => true,
                Claim::Event(digest) => digest == event_digest(event),
                Claim::Rows(hash) => rows.digest().is_ok_and(|digest| digest.hash == hash),
                Claim::Beginning(number) => begins(&header.history, number, event),
                Claim::Header => ends_with(header, event),
            };
            self.wrong = self.wrong.or((!holds).then_some(index));
        }
    }

    /// Check the remaining claims against the heads of the replay, which are in order.
    ///
    /// # Errors
    ///
    /// If a base differs from the replay.
    pub fn finish(self, heads: &[VerifiedHead]) -> io::Result<()> {
        let differs = |(_, header): &(Base, Header)| {
            let own = VerifiedHead::of(&header.chain);
            let found = heads.binary_search_by_key(&own.position, |head| head.position);
            found.is_ok_and(|index| heads[index] != own)
        };
        match self.wrong.or_else(|| self.bases.iter().position(differs)) {
            Some(index) => Err(self.bases[index]
                .0
                .unusable(invalid("it differs from the replay"))),
            None => Ok(()),
        }
    }
}
