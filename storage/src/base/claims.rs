//! Compares bases with a replay of their events.

use std::collections::BTreeMap;
use std::io;

use super::{Base, Content};
use crate::codec::base::invalid;
use crate::replay::{ReplayedRows, VerifiedHead};
use crate::stored_event::StoredEvent;
use crate::tree::Hash;

/// What bases say about the log at some positions, and the first base that a replay has contradicted.
#[derive(Debug, Default)]
pub struct Claims {
    /// The claims that the replay has not reached, with the index of their base.
    pending: BTreeMap<(u64, Claim), usize>,
    bases: Vec<(Base, VerifiedHead)>,
    wrong: Option<usize>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Claim {
    Event(Hash),
    Rows(Hash),
}

pub(super) fn event_digest(event: &StoredEvent) -> Hash {
    blake3::keyed_hash(&event.hash, &event.bytes).into()
}

impl Claims {
    /// Add a base, before the replay.
    pub fn add(&mut self, base: Base, content: Content) {
        let (index, chain) = (self.bases.len(), content.header.chain);
        let events = content.pinned.into_iter();
        let events = events.map(|(position, digest)| (position, Claim::Event(digest)));
        let claims = events.chain([(base.position, Claim::Rows(content.rows.hash))]);
        self.pending.extend(claims.map(|claim| (claim, index)));
        self.bases.push((base, VerifiedHead::of(&chain)));
    }

    /// The positions at which [`Self::finish`] needs the heads.
    pub fn positions(&self) -> impl Iterator<Item = u64> {
        self.bases.iter().map(|(base, _)| base.position)
    }

    /// Check the claims about the next event of the replay, and about the rows after it.
    pub fn observe(&mut self, event: &StoredEvent, rows: &ReplayedRows) {
        while let Some(next) = self.pending.first_entry()
            && next.key().0 <= event.position
        {
            let ((position, claim), index) = next.remove_entry();
            let holds = match claim {
                // The replay began later.
                _ if position < event.position => true,
                Claim::Event(digest) => digest == event_digest(event),
                Claim::Rows(hash) => rows.digest().is_ok_and(|digest| digest.hash == hash),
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
        let differs = |(_, own): &(Base, VerifiedHead)| {
            let found = heads.binary_search_by_key(&own.position, |head| head.position);
            found.is_ok_and(|index| heads[index] != *own)
        };
        match self.wrong.or_else(|| self.bases.iter().position(differs)) {
            Some(index) => Err(self.bases[index]
                .0
                .unusable(invalid("it differs from the replay"))),
            None => Ok(()),
        }
    }
}
