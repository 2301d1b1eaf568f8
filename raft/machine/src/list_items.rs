//! The items of a list, as commands, answers and rows have them.

use serde::{Deserialize, Serialize};

use crate::Sealed;

/// Items of a list. In a sealed session, all are encrypted. Otherwise, none is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListItems {
    /// Each item as JSON text, as in [`Value::List`](crate::Value::List).
    pub json: Vec<String>,
    /// Encrypted items.
    pub sealed: Vec<Sealed>,
}

impl ListItems {
    /// The items of a list that is stored as one text.
    pub fn of_text(text: &str) -> Self {
        let items = crate::json::items(text).into_iter();
        Self {
            json: items.map(str::to_owned).collect(),
            sealed: Vec::new(),
        }
    }

    /// Number of items.
    pub fn len(&self) -> usize {
        self.json.len() + self.sealed.len()
    }

    /// Whether there are no items.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Size of each item, in bytes.
    pub fn sizes(&self) -> impl Iterator<Item = u64> {
        let json = self.json.iter().map(String::len);
        let sealed = self.sealed.iter().map(|item| item.data.len());
        json.chain(sealed).map(|bytes| bytes as u64)
    }

    /// Size of all items, with a byte for the comma after each.
    pub fn bytes(&self) -> u64 {
        self.sizes().map(|bytes| bytes + 1).sum()
    }

    /// Remove all items from this one on, and return them.
    #[must_use]
    pub fn split_off(&mut self, index: usize) -> Self {
        // Only a damaged event has both kinds. Its replay must still end.
        let of_json = index.min(self.json.len());
        let of_sealed = (index - of_json).min(self.sealed.len());
        Self {
            json: self.json.split_off(of_json),
            sealed: self.sealed.split_off(of_sealed),
        }
    }

    /// Add the items of another list.
    pub fn extend(&mut self, other: Self) {
        self.json.extend(other.json);
        self.sealed.extend(other.sealed);
    }

    /// Reverse the order.
    pub fn reverse(&mut self) {
        self.json.reverse();
        self.sealed.reverse();
    }
}
