//! Lets `jsonschema` validate JSON text directly, without a parsed tree. Every access is charged to the budget.

use std::borrow::Cow;
use std::hash::{BuildHasher as _, RandomState};
use std::ops::ControlFlow;

use jsonschema::JsonType;
use jsonschema::json::{Array, Json as Representation, Node, NodeIdentity, Object};
use serde_json::{Number, Value as Json};

use super::budget;
use crate::text::{Items, Members, Text};

/// The `jsonschema` representation whose nodes are [`Instance`]s.
#[derive(Debug)]
pub(super) struct Texts;

impl Representation for Texts {
    type Node<'a> = Instance<'a>;
    type PreparedKey = String;
    type StringBuffer = String;
    // Each lookup scans the whole map, so make `jsonschema` prefer iterating over members.
    const MEMBERS_PER_PROPERTY: usize = 1 << 20;

    fn prepare_key(key: &str) -> String {
        key.to_owned()
    }

    fn with_string_node<T>(
        buffer: &mut String,
        string: &str,
        read: impl FnOnce(Instance<'_>) -> T,
    ) -> T {
        *buffer = Json::from(string).to_string();
        read(Instance::of(Text::trusted(buffer)))
    }
}

/// A JSON value. If `key` is set, it appears wrapped in an object with that single key.
#[derive(Clone, Copy, Debug)]
pub(super) struct Instance<'a> {
    text: Text<'a>,
    key: Option<&'a str>,
}

impl<'a> Instance<'a> {
    fn of(text: Text<'a>) -> Self {
        Self { text, key: None }
    }

    pub(super) fn named(key: &'a str, text: Text<'a>) -> Self {
        let key = Some(key);
        Self { text, key }
    }

    /// The nearest float, if this is a number.
    pub(super) fn float(&self) -> Option<f64> {
        self.of_kind(JsonType::Number)?.text.as_str().parse().ok()
    }

    fn of_kind(&self, kind: JsonType) -> Option<Self> {
        (self.json_type() == kind).then_some(*self)
    }
}

impl<'a> Node<'a, Texts> for Instance<'a> {
    type Object = Self;
    type Array = Self;
    type Number = Number;

    fn as_object(&self) -> Option<Self> {
        self.of_kind(JsonType::Object)
    }

    fn as_array(&self) -> Option<Self> {
        self.of_kind(JsonType::Array)
    }

    fn as_string(&self) -> Option<Cow<'a, str>> {
        let text = self.of_kind(JsonType::String)?.text;
        Some(match budget::read(text.as_str().len()) {
            true => text.name(),
            false => Cow::default(),
        })
    }

    fn as_number(&self) -> Option<Number> {
        let text = self.of_kind(JsonType::Number)?.text.as_str();
        // Exact arithmetic takes quadratic time.
        let size = digits_of(text) / 16;
        let number = budget::spend(size.saturating_mul(size)).then(|| text.parse().ok());
        Some(number.flatten().unwrap_or_else(|| 0.into()))
    }

    fn as_boolean(&self) -> Option<bool> {
        Some(self.of_kind(JsonType::Boolean)?.text.as_str() == "true")
    }

    fn is_null(&self) -> bool {
        self.json_type() == JsonType::Null
    }

    fn is_number(&self) -> bool {
        self.json_type() == JsonType::Number
    }

    fn json_type(&self) -> JsonType {
        budget::spend(1);
        match self.key {
            Some(_) => JsonType::Object,
            None => self.text.kind(),
        }
    }

    fn equals_value(&self, expected: &Json) -> bool {
        equals(self.text, expected)
    }

    /// Only errors call this, and our messages never quote the value.
    fn to_value(&self) -> Cow<'a, Json> {
        budget::error();
        Cow::Owned(Json::Null)
    }

    /// With identities, `jsonschema` would cache a result for every list and map.
    fn identity(&self) -> Option<NodeIdentity> {
        None
    }
}

impl<'a> Object<'a, Texts> for Instance<'a> {
    type Node = Self;
    type MemberName = Cow<'a, str>;
    type MembersIter = Entries<'a>;

    fn len(&self) -> usize {
        self.members().count()
    }

    fn get(&self, key: &String) -> Option<Self> {
        let member = self.members().find(|(name, _)| name == key);
        member.map(|(_, value)| value)
    }

    fn members(&self) -> Entries<'a> {
        match self.key {
            Some(key) => Entries::One(Some((key, self.text))),
            None => Entries::All(members(self.text)),
        }
    }

    fn try_for_each_name_node<B>(
        &self,
        _: &mut String,
        mut visit: impl FnMut(Instance<'_>) -> ControlFlow<B>,
    ) -> ControlFlow<B> {
        members(self.text).try_for_each(|(key, _)| visit(Instance::of(key)))
    }
}

impl<'a> Array<'a, Texts> for Instance<'a> {
    type Node = Self;
    type ElementsIter = std::iter::Map<Metered<Items<'a>>, fn(Text<'a>) -> Self>;

    fn len(&self) -> usize {
        items(self.text).count()
    }

    fn elements(&self) -> Self::ElementsIter {
        items(self.text).map(Self::of as fn(Text<'a>) -> Self)
    }

    fn is_unique(&self) -> bool {
        let state = RandomState::new();
        are_distinct(items(self.text).map(|item| hash(item, &state)))
    }
}

/// An iterator over the members of an [`Instance`].
pub(super) enum Entries<'a> {
    One(Option<(&'a str, Text<'a>)>),
    All(Metered<Members<'a>>),
}

impl<'a> Iterator for Entries<'a> {
    type Item = (Cow<'a, str>, Instance<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let (name, value) = match self {
            Self::One(member) => member.take().map(|(key, value)| (key.into(), value))?,
            Self::All(members) => {
                let (key, value) = members.next()?;
                budget::name(key.as_str().len()).then(|| (key.name(), value))?
            }
        };
        Some((name, Instance::of(value)))
    }
}

/// An iterator over items or members that charges the budget, and ends early once it is exhausted.
pub(super) struct Metered<I>(I);

pub(super) fn items(list: Text<'_>) -> Metered<Items<'_>> {
    Metered(list.items())
}

pub(super) fn members(map: Text<'_>) -> Metered<Members<'_>> {
    Metered(map.members())
}

impl<'a> Iterator for Metered<Items<'a>> {
    type Item = Text<'a>;

    fn next(&mut self) -> Option<Text<'a>> {
        let before = budget::spend(0).then(|| self.0.bytes_left())?;
        let item = self.0.next();
        budget::read(before - self.0.bytes_left()).then_some(item)?
    }
}

impl<'a> Iterator for Metered<Members<'a>> {
    type Item = (Text<'a>, Text<'a>);

    fn next(&mut self) -> Option<Self::Item> {
        let before = budget::spend(0).then(|| self.0.bytes_left())?;
        let member = self.0.next();
        budget::read(before - self.0.bytes_left()).then_some(member)?
    }
}

/// Splits a number into its mantissa and exponent.
fn split_number(number: &str) -> (&str, i64) {
    match number.split_once(['e', 'E']) {
        Some((digits, exponent)) => (digits, exponent.parse().unwrap_or(i64::MAX)),
        None => (number, 0),
    }
}

/// Estimates how many digits a number has when written without an exponent.
pub(super) fn digits_of(number: &str) -> u64 {
    let exponent = split_number(number).1.unsigned_abs();
    exponent.saturating_add(number.len() as u64)
}

/// Normalizes a number to its sign, digits and exponent, which are the same for every notation.
fn canonical(number: &str) -> (bool, String, i64) {
    let (digits, exponent) = split_number(number);
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let mut all = [whole.trim_start_matches('-'), fraction].concat();
    let length = all.trim_end_matches('0').len();
    let shift = (all.len() - length) as i64 - fraction.len() as i64;
    all.truncate(length);
    all.drain(..length - all.trim_start_matches('0').len());
    match all.is_empty() {
        true => (false, all, 0),
        false => (number.starts_with('-'), all, exponent.saturating_add(shift)),
    }
}

/// Whether two values are equal. Numbers are compared numerically.
pub fn equals(value: Text<'_>, expected: &Json) -> bool {
    let can_read = || budget::read(value.as_str().len());
    budget::spend(1)
        && match (value.kind(), expected) {
            (JsonType::Null, Json::Null) => true,
            (JsonType::Boolean, Json::Bool(flag)) => (value.as_str() == "true") == *flag,
            (JsonType::Number, Json::Number(number)) => {
                can_read() && canonical(value.as_str()) == canonical(number.as_str())
            }
            (JsonType::String, Json::String(text)) => can_read() && value.name() == *text,
            (JsonType::Array, Json::Array(list)) => {
                let mut own = items(value);
                let is_next = |other| own.next().is_some_and(|item| equals(item, other));
                list.iter().all(is_next) && own.next().is_none()
            }
            (JsonType::Object, Json::Object(map)) => {
                let is_in_map = |(key, item): (Text<'_>, Text<'_>)| {
                    map.get(&*key.name())
                        .is_some_and(|other| equals(item, other))
                };
                members(value).all(is_in_map) && members(value).count() == map.len()
            }
            _ => false,
        }
}

/// Hashes a value consistently with [`equals`].
fn hash(value: Text<'_>, state: &RandomState) -> u64 {
    match value.kind() {
        _ if !budget::step() => 0,
        JsonType::Number => state.hash_one((0, canonical(value.as_str()))),
        JsonType::String => state.hash_one((1, value.name())),
        JsonType::Array => items(value).fold(state.hash_one(2), |before, item| {
            state.hash_one((3, before, hash(item, state)))
        }),
        // The order of the members does not matter.
        JsonType::Object => members(value).fold(state.hash_one(4), |sum, (key, item)| {
            sum.wrapping_add(state.hash_one((5, key.name(), hash(item, state))))
        }),
        _ => state.hash_one((6, value.as_str())),
    }
}

/// Whether all hashes are distinct. Stops soon after the first duplicate, so many short items need little memory.
pub(super) fn are_distinct(hashes: impl Iterator<Item = u64>) -> bool {
    let are_distinct = |seen: &mut Vec<u64>| {
        seen.sort_unstable();
        seen.windows(2).all(|pair| pair[0] != pair[1])
    };
    let (mut seen, mut next_look) = (Vec::new(), 1_024);
    for hash in hashes {
        seen.push(hash);
        if seen.len() == next_look {
            if !are_distinct(&mut seen) {
                return false;
            }
            next_look += next_look / 2;
        }
    }
    are_distinct(&mut seen)
}
