//! Which variables atomic tools have read lately. Their next calls will probably read the same.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use crate::locks::Locked as _;

/// Maximum number of tools. Then all are forgotten.
const TOOLS_MAX: usize = 1_024;
/// Maximum number of names of a tool, and their maximum length in bytes.
const NAMES_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 256;
/// A name is forgotten after so many calls that did not read it.
const UNUSED_CALLS_MAX: u64 = 32;
/// After a tool has read a new name, so many calls get the whole session, if it is small.
const CAREFUL_CALLS: u64 = 2;

/// The lists of which only the last items are read, with their number.
pub(crate) type Tails = Arc<BTreeMap<String, u32>>;

/// The variables to send with a call.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) names: Arc<[String]>,
    pub(crate) tails: Tails,
    /// Whether the tool may well read others.
    pub(crate) is_unsure: bool,
}

impl Wanted {
    /// Adds what another call needs.
    pub(crate) fn add(&mut self, other: &Self) {
        self.is_unsure |= other.is_unsure;
        // A list is sent as a whole if one of the calls needs that.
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
        let new = other.names.iter().filter(|name| !self.names.contains(name));
        self.names = self.names.iter().chain(new).cloned().collect();
    }
}

#[derive(Debug, Default)]
struct Habit {
    calls: u64,
    names: Arc<[String]>,
    tails: Tails,
    /// For each name, the number of the last call that read it.
    last_calls: Vec<u64>,
    /// The number of the last call that read a new name.
    last_surprise: Option<u64>,
}

impl Habit {
    fn learn<'a>(
        &mut self,
        read: impl Iterator<Item = &'a str>,
        tail_of: impl Fn(&str) -> Option<u32>,
    ) {
        self.calls += 1;
        let calls = self.calls;
        let mut new = Vec::new();
        for name in read.filter(|name| name.len() <= NAME_BYTES_MAX) {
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
                None if new.len() < NAMES_MAX && !new.contains(&name) => new.push(name),
                None => {}
            }
        }
        let is_recent = |last_call: &u64| calls - last_call < UNUSED_CALLS_MAX;
        if new.is_empty() && self.last_calls.iter().all(is_recent) {
            return;
        }
        if !new.is_empty() {
            self.last_surprise = Some(calls);
        }
        let known = self.names.iter().cloned().zip(self.last_calls.drain(..));
        let mut names: Vec<_> = known.filter(|(_, last)| is_recent(last)).collect();
        names.extend(new.into_iter().map(|name| (name.to_owned(), calls)));
        names.sort_by_key(|(_, last_call)| calls - last_call);
        names.truncate(NAMES_MAX);
        self.last_calls = names.iter().map(|(_, last_call)| *last_call).collect();
        self.names = names.into_iter().map(|(name, _)| name).collect();
        Arc::make_mut(&mut self.tails).retain(|name, _| self.names.contains(name));
    }

    fn wanted(&self) -> Wanted {
        let is_recent = |surprise| self.calls - surprise < CAREFUL_CALLS;
        Wanted {
            names: self.names.clone(),
            tails: self.tails.clone(),
            is_unsure: self.calls == 0 || self.last_surprise.is_some_and(is_recent),
        }
    }
}

/// The habits of the tools that have run on this node.
#[derive(Debug, Default)]
pub(crate) struct Habits(Mutex<HashMap<String, Habit>>);

impl Habits {
    /// What the next call of a tool should get.
    pub(crate) fn wanted(&self, tool: &str) -> Wanted {
        let known = self.0.locked().get(tool).map(Habit::wanted);
        known.unwrap_or_else(|| Habit::default().wanted())
    }

    /// A call has read these names. `tail_of` has the number of items if it has read only the end of a list.
    pub(crate) fn learn<'a>(
        &self,
        tool: String,
        read: impl Iterator<Item = &'a str>,
        tail_of: impl Fn(&str) -> Option<u32>,
    ) {
        let mut tools = self.0.locked();
        if tools.len() == TOOLS_MAX && !tools.contains_key(&tool) {
            tools.clear();
        }
        tools.entry(tool).or_default().learn(read, tail_of);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(habits: &Habits, names: &[&str]) -> Wanted {
        habits.learn("t".into(), names.iter().copied(), |_| None);
        habits.wanted("t")
    }

    #[test]
    fn a_tool_gets_what_it_has_read_lately() {
        let habits = Habits::default();
        assert!(habits.wanted("t").is_unsure);
        assert!(call(&habits, &["a", "b", "a"]).is_unsure);
        call(&habits, &["a"]);
        let wanted = call(&habits, &["a"]);
        assert!(!wanted.is_unsure && *wanted.names == ["a", "b"]);
        for _ in 0..UNUSED_CALLS_MAX {
            call(&habits, &["a"]);
        }
        assert_eq!(*habits.wanted("t").names, ["a"]);
        assert!(call(&habits, &["c"]).is_unsure);
    }

    #[test]
    fn a_list_is_sent_in_part_until_a_call_reads_all_of_it() {
        let habits = Habits::default();
        let read = |count| {
            habits.learn("t".into(), ["chat"].into_iter(), |_| count);
            habits.wanted("t")
        };
        let wanted = [Some(20), Some(5), Some(30), None].map(read);
        let count = |wanted: &Wanted| wanted.tails.get("chat").copied();
        assert_eq!(
            wanted.each_ref().map(count),
            [Some(20), Some(20), Some(30), None]
        );
        let mut chain = Wanted::default();
        let counts = [0, 2, 1, 3, 0].map(|call| {
            chain.add(&wanted[call]);
            count(&chain)
        });
        assert_eq!(counts, [Some(20), Some(30), Some(30), None, None]);
    }

    #[test]
    fn the_names_are_limited() {
        let habits = Habits::default();
        for round in 0..3 {
            let names: Vec<_> = (0..40).map(|name| format!("{round}-{name}")).collect();
            let names: Vec<_> = names.iter().map(String::as_str).collect();
            call(&habits, &[&["always"], &names[..]].concat());
        }
        let wanted = call(&habits, &[&"x".repeat(NAME_BYTES_MAX + 1)]);
        assert_eq!(wanted.names.len(), NAMES_MAX);
        assert_eq!(wanted.names[..2], ["always", "2-0"]);
        assert!(wanted.names.iter().all(|name| !name.starts_with("0-")));
    }
}
