//! The changes that events record.

mod encodings;
mod json;
mod search;
mod text;
pub(crate) mod values;

pub(crate) use json::Change;
pub use json::value_json;
pub use search::ValueSearch;
pub(crate) use text::change;
pub use text::list_change_text;
