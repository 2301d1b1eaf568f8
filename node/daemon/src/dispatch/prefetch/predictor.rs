//! Predicts which variables an atomic tool will read, from what its recent calls read. Its memory use is bounded, and a
//! wrong prediction only costs time.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use crate::locks::Locked as _;

/// When this many tools are tracked, the history is cleared.
const TOOLS_MAX: usize = 1_024;
/// Limits on the number and the length of the variable names tracked per tool.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;
/// A name is forgotten after this many calls that don't read it.
const UNUSED_CALLS_MAX: u64 = 32;
/// After a misprediction, this many calls receive the whole session, if it is small.
const CALLS_AFTER_MISS: u64 = 2;

/// For lists of which only the tail is read, the number of items.
pub(crate) type Tails = Arc<BTreeMap<String, u32>>;

/// The variables that a call is expected to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct ReadSet {
    pub(crate) names: Arc<[String]>,
    pub(crate) tails: Tails,
    /// Whether the tool is likely to read other variables too.
    pub(crate) is_uncertain: bool,
}

impl ReadSet {
    /// Merges in the read set of another call.
    pub(crate) fn add(&mut self, other: &Self) {
        self.is_uncertain |= other.is_uncertain;
        // Send the whole list if either call needs all of it.
        let tails = Arc::make_mut(&mut self.tails);
        for name in other.names.iter() {
            match (tails.get_mut(name), other.tails.get(name)) {
                (Some(count), Some(other)) => *count = (*count).max(*other),
                (None, Some(count)) if !self.names.contains(name) => {
                    tails.insert(name.clone(), *count);
                }
                _ => {
                    tails.remove(name);
                }
            }
        }
        let new_names = other.names.iter().filter(|name| !self.names.contains(name));
        self.names = self.names.iter().chain(new_names).cloned().collect();
    }
}

#[derive(Debug, Default)]
struct ReadHistory {
    calls: u64,
    names: Arc<[String]>,
    tails: Tails,
    /// For each name, the number of the last call that read it.
    last_calls: Vec<u64>,
    /// The number of the last call that read an unpredicted name.
    last_miss: Option<u64>,
}

impl ReadHistory {
    fn learn<'a>(
        &mut self,
        read_names: impl Iterator<Item = &'a str>,
        tail_of: impl Fn(&str) -> Option<u32>,
    ) {
        self.calls += 1;
        let calls = self.calls;
        let mut new_names = Vec::new();
        for name in read_names.filter(|name| name.len() <= NAME_BYTES_MAX) {
            match (self.tails.get(name).copied(), tail_of(name)) {
                (Some(_), None) => {
                    Arc::make_mut(&mut self.tails).remove(name);
                }
                (known, Some(count)) if known < Some(count) => {
                    Arc::make_mut(&mut self.tails).insert(name.to_owned(), count);
                }
                _ => {}
            }
            match self.names.iter().position(|known| known == name) {
                Some(index) => self.last_calls[index] = calls,
                None if new_names.len() < NAMES_MAX && !new_names.contains(&name) => {
                    new_names.push(name)
                }
                None => {}
            }
        }
        let is_recent = |last_call: &u64| calls - last_call < UNUSED_CALLS_MAX;
        if new_names.is_empty() && self.last_calls.iter().all(is_recent) {
            return;
        }
        if !new_names.is_empty() {
            self.last_miss = Some(calls);
        }
        let known = self.names.iter().cloned().zip(self.last_calls.drain(..));
        let mut names: Vec<_> = known.filter(|(_, last)| is_recent(last)).collect();
        names.extend(new_names.into_iter().map(|name| (name.to_owned(), calls)));
        names.sort_by_key(|(_, last_call)| calls - last_call);
        names.truncate(NAMES_MAX);
        self.last_calls = names.iter().map(|(_, last_call)| *last_call).collect();
        self.names = names.into_iter().map(|(name, _)| name).collect();
        Arc::make_mut(&mut self.tails).retain(|name, _| self.names.contains(name));
    }

    fn predict(&self) -> ReadSet {
        let is_recent = |miss| self.calls - miss < CALLS_AFTER_MISS;
        ReadSet {
            names: self.names.clone(),
            tails: self.tails.clone(),
            is_uncertain: self.calls == 0 || self.last_miss.is_some_and(is_recent),
        }
    }
}

/// The read history of each tool that has run on this node.
#[derive(Debug, Default)]
pub(crate) struct ReadSetPredictor(Mutex<HashMap<String, ReadHistory>>);

impl ReadSetPredictor {
    /// The expected read set of a tool's next call.
    pub(crate) fn predict(&self, tool: &str) -> ReadSet {
        let known = self.0.locked().get(tool).map(ReadHistory::predict);
        known.unwrap_or_else(|| ReadHistory::default().predict())
    }

    /// Records the names that a call read. `tail_of` returns the number of items if the call read only the tail of a
    /// list.
    pub(crate) fn learn<'a>(
        &self,
        tool: String,
        read_names: impl Iterator<Item = &'a str>,
        tail_of: impl Fn(&str) -> Option<u32>,
    ) {
        let mut tools = self.0.locked();
        if tools.len() == TOOLS_MAX && !tools.contains_key(&tool) {
            tools.clear();
        }
        tools.entry(tool).or_default().learn(read_names, tail_of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(predictor: &ReadSetPredictor, names: &[&str]) -> ReadSet {
        predictor.learn("t".into(), names.iter().copied(), |_| None);
        predictor.predict("t")
    }

    #[test]
    fn predicts_the_recently_read_variables() {
        let predictor = ReadSetPredictor::default();
        assert!(predictor.predict("t").is_uncertain);
        assert!(call(&predictor, &["a", "b", "a"]).is_uncertain);
        call(&predictor, &["a"]);
        let read_set = call(&predictor, &["a"]);
        assert!(!read_set.is_uncertain && *read_set.names == ["a", "b"]);
        for _ in 0..UNUSED_CALLS_MAX {
            call(&predictor, &["a"]);
        }
        assert_eq!(*predictor.predict("t").names, ["a"]);
        assert!(call(&predictor, &["c"]).is_uncertain);
    }

    #[test]
    fn a_list_is_sent_in_part_until_a_call_reads_all_of_it() {
        let predictor = ReadSetPredictor::default();
        let read = |count| {
            predictor.learn("t".into(), ["chat"].into_iter(), |_| count);
            predictor.predict("t")
        };
        let read_set = [Some(20), Some(5), Some(30), None].map(read);
        let count = |read_set: &ReadSet| read_set.tails.get("chat").copied();
        assert_eq!(
            read_set.each_ref().map(count),
            [Some(20), Some(20), Some(30), None]
        );
        let mut merged = ReadSet::default();
        let counts = [0, 2, 1, 3, 0].map(|call| {
            merged.add(&read_set[call]);
            count(&merged)
        });
        assert_eq!(counts, [Some(20), Some(30), Some(30), None, None]);
    }

    #[test]
    fn the_names_are_limited() {
        let predictor = ReadSetPredictor::default();
        for round in 0..3 {
            let names: Vec<_> = (0..40).map(|name| format!("{round}-{name}")).collect();
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            call(&predictor, &[&["always"], &names[..]].concat());
        }
        let read_set = call(&predictor, &[&"x".repeat(NAME_BYTES_MAX + 1)]);
        assert_eq!(read_set.names.len(), NAMES_MAX);
        assert_eq!(read_set.names[..2], ["always", "2-0"]);
        assert!(read_set.names.iter().all(|name| !name.starts_with("0-")));
    }
}
