//! Decides which drafts one watch shows. No I/O.
//!
//! It has two inputs, and either can be ahead of the other: the log says which attempts run and which parts are saved,
//! and each attempt's items say what its steps emit. Only the log saves a part. Its draft then ends without a discard,
//! because the reader replaces it with the list's item.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;

use snakepit_machine::ID_BYTES_MAX;
use snakepit_proto::peer::ReadItemsResponse;

use crate::runner::DraftItem;

/// Limits for one watch. Beyond them, drafts don't appear or stop growing, and the reader gets the saved parts.
pub(super) const ATTEMPTS_MAX: usize = 100;
pub(super) const DRAFTS_MAX: usize = 1_000;
pub(super) const UNSENT_BYTES_MAX: usize = 4 << 20;
/// The most saved parts of one attempt.
pub(super) const SAVED_MAX: usize = 10_000;
/// The longest name of a step that is shown, in bytes.
const STEP_BYTES_MAX: usize = 1_024;

/// Withdraws a draft that the reader has.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Discard {
    pub name: String,
    pub id: String,
}

/// What a draft has gained since it was last sent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Piece {
    /// The name of the list.
    pub name: String,
    pub id: String,
    pub step: String,
    pub text: String,
    /// As JSON.
    pub data: Option<String>,
}

#[derive(Debug, Default)]
pub(super) struct Merge {
    /// The running attempts, by call id.
    attempts: BTreeMap<String, Attempt>,
    /// In the order in which they were opened.
    drafts: Vec<Draft>,
}

#[derive(Debug, Default)]
struct Attempt {
    /// The run and the number of the next item.
    next_item: (u32, u64),
    /// Whether its node has more items. They may end its drafts, so those are held back.
    is_behind: bool,
    /// The parts that the log has saved. Their items may still be on their way.
    saved: BTreeSet<String>,
}

#[derive(Debug)]
struct Draft {
    attempt: String,
    unsent: Piece,
    /// The `n` of its next item. `None` once an item is missing.
    next: Option<u64>,
    is_shown: bool,
    /// Whether its try has ended. It stays until the log has had the chance to save it.
    has_ended: bool,
}

impl Draft {
    fn unsent_bytes(&self) -> usize {
        self.unsent.text.len() + self.unsent.data.as_ref().map_or(0, String::len)
    }

    fn is_due(&self, attempts: &BTreeMap<String, Attempt>) -> bool {
        let has_news = !self.is_shown || self.unsent_bytes() > 0;
        self.has_ended || (has_news && !attempts[&self.attempt].is_behind)
    }

    fn into_discard(self) -> Option<Discard> {
        let Piece { name, id, .. } = self.unsent;
        self.is_shown.then_some(Discard { name, id })
    }
}

impl Merge {
    /// The log has started an attempt. Returns whether to read its items.
    pub(super) fn begin(&mut self, attempt: &str) -> bool {
        let has_room = self.attempts.len() < ATTEMPTS_MAX;
        if has_room {
            self.attempts.entry(attempt.to_owned()).or_default();
        }
        has_room
    }

    /// The log has ended an attempt, so its other drafts will never be saved.
    pub(super) fn end(&mut self, attempt: &str) -> Vec<Discard> {
        self.attempts.remove(attempt);
        self.discard(|draft| draft.attempt == attempt)
    }

    /// The reader has got a list item with this id, which the call `writer` has written.
    pub(super) fn save(&mut self, writer: &str, id: &str) {
        let replaced = self.drafts.extract_if(.., |draft| draft.unsent.id == id);
        let owners: Vec<_> = replaced.map(|draft| draft.attempt).collect();
        for attempt in owners.iter().map(String::as_str).chain([writer]) {
            if let Some(attempt) = self.attempts.get_mut(attempt)
                && attempt.saved.len() < SAVED_MAX
                && id.len() <= ID_BYTES_MAX
            {
                attempt.saved.insert(id.to_owned());
            }
        }
    }

    /// Drops the drafts that the reader may not see, by their attempt and list. They don't come back.
    pub(super) fn hide(&mut self, mut is_hidden: impl FnMut(&str, &str) -> bool) -> Vec<Discard> {
        self.discard(|draft| is_hidden(&draft.attempt, &draft.unsent.name))
    }

    /// Takes in an attempt's next items.
    pub(super) fn read(&mut self, call_id: &str, batch: &ReadItemsResponse) {
        let Some(attempt) = self.attempts.get_mut(call_id) else {
            return;
        };
        let has_gap = (batch.run, batch.first) != attempt.next_item;
        attempt.next_item = (batch.run, batch.first + batch.items.len() as u64);
        attempt.is_behind = batch.more;
        if has_gap {
            // The missing items may have ended any try, and begun one whose numbers happen to fit.
            self.drafts
                .retain(|draft| draft.attempt != call_id || draft.is_shown);
            for draft in self
                .drafts
                .iter_mut()
                .filter(|draft| draft.attempt == call_id)
            {
                draft.next = None;
            }
        }
        let values = batch.items.iter().filter_map(|item| item.value.as_ref());
        for item in values.filter_map(|value| DraftItem::parse(&value.value)) {
            if item.n.is_none_or(|n| n == 0) {
                self.end_try(call_id, &item.id);
            }
            if item.n == Some(0) {
                self.open(call_id, &item);
            }
            self.extend(call_id, item);
        }
    }

    /// The draft with this id whose try hasn't ended.
    fn find(&self, id: &str) -> Option<usize> {
        let is_match = |draft: &Draft| draft.unsent.id == id && !draft.has_ended;
        self.drafts.iter().position(is_match)
    }

    fn find_own(&self, attempt: &str, id: &str) -> Option<usize> {
        self.find(id)
            .filter(|index| self.drafts[*index].attempt == attempt)
    }

    fn end_try(&mut self, attempt: &str, id: &str) {
        match self.find_own(attempt, id) {
            Some(index) if self.drafts[index].is_shown => self.drafts[index].has_ended = true,
            Some(index) => drop(self.drafts.remove(index)),
            None => {}
        }
    }

    fn open(&mut self, attempt: &str, item: &DraftItem<'_>) {
        // A full set may lack this id.
        let saved = &self.attempts[attempt].saved;
        let may_be_saved = saved.len() >= SAVED_MAX || saved.contains(&item.id);
        let is_valid = |name: &str| (1..=ID_BYTES_MAX).contains(&name.len());
        if may_be_saved
            || !(is_valid(&item.id) && is_valid(&item.variable))
            || self.drafts.len() >= DRAFTS_MAX
            || self.find(&item.id).is_some()
        {
            return;
        }
        let unsent = Piece {
            name: item.variable.clone(),
            id: item.id.clone(),
            step: item.step[..item.step.floor_char_boundary(STEP_BYTES_MAX)].to_owned(),
            ..Piece::default()
        };
        self.drafts.push(Draft {
            attempt: attempt.to_owned(),
            unsent,
            next: Some(0),
            is_shown: false,
            has_ended: false,
        });
    }

    fn extend(&mut self, attempt: &str, item: DraftItem<'_>) {
        let Some(index) = self.find_own(attempt, &item.id) else {
            return;
        };
        let data = item.data.map(|data| data.get());
        let bytes = self.unsent_bytes() + item.text.len() + data.map_or(0, str::len);
        let draft = &mut self.drafts[index];
        if item.n != draft.next || bytes > UNSENT_BYTES_MAX {
            draft.next = None;
            return;
        }
        draft.next = item.n.map(|n| n + 1);
        draft.unsent.text.push_str(&item.text);
        if let Some(data) = data {
            draft.unsent.data = Some(data.to_owned());
        }
    }

    pub(super) fn unsent_bytes(&self) -> usize {
        self.drafts.iter().map(Draft::unsent_bytes).sum()
    }

    pub(super) fn has_attempts(&self) -> bool {
        !self.attempts.is_empty()
    }

    pub(super) fn has_drafts(&self) -> bool {
        !self.drafts.is_empty()
    }

    /// Whether [`Self::flush`] has anything to return.
    pub(super) fn is_due(&self) -> bool {
        self.drafts.iter().any(|draft| draft.is_due(&self.attempts))
    }

    /// Returns what the items have changed. First pass in all that the log had committed when they were read. A try that
    /// has ended and is still here then has no item in the list, at least none that the reader sees.
    pub(super) fn flush(&mut self) -> (Vec<Discard>, Vec<Piece>) {
        let (discards, mut pieces) = (self.discard(|draft| draft.has_ended), Vec::new());
        for draft in &mut self.drafts {
            if draft.is_due(&self.attempts) {
                draft.is_shown = true;
                let (text, data) = (take(&mut draft.unsent.text), draft.unsent.data.take());
                pieces.push(Piece {
                    text,
                    data,
                    ..draft.unsent.clone()
                });
            }
        }
        (discards, pieces)
    }

    fn discard(&mut self, mut is_over: impl FnMut(&Draft) -> bool) -> Vec<Discard> {
        let over = self.drafts.extract_if(.., |draft| is_over(draft));
        over.filter_map(Draft::into_discard).collect()
    }
}
