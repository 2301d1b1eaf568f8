//! The items in which a workflow's attempt sends the drafts of its steps. `services::watch` merges them.

use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use snakepit_proto::values;
use snakepit_proto::worker::Progress;

/// One item. It either continues a draft, or says that its try has ended.
#[derive(Debug, Deserialize)]
pub(crate) struct DraftItem<'a> {
    /// The id of the part, which all tries of its step share.
    pub id: String,
    /// Counts the try's items, from 0. `None` if the part was saved or discarded.
    pub n: Option<u64>,
    /// Only the first item names the variable and the step.
    #[serde(default)]
    pub variable: String,
    #[serde(default)]
    pub step: String,
    #[serde(default)]
    pub text: String,
    #[serde(borrow, default, deserialize_with = "even_if_null")]
    pub data: Option<&'a RawValue>,
}

fn even_if_null<'de, D: Deserializer<'de>>(json: D) -> Result<Option<&'de RawValue>, D::Error> {
    Deserialize::deserialize(json).map(Some)
}

impl<'a> DraftItem<'a> {
    pub(crate) fn parse(json: &'a [u8]) -> Option<Self> {
        serde_json::from_slice(json).ok()
    }
}

/// Whether a workflow's item extends the text of a draft.
pub(super) fn has_text(item: &Progress) -> bool {
    let item = item
        .value
        .as_ref()
        .and_then(|it| DraftItem::parse(&it.value));
    item.is_some_and(|item| !item.text.is_empty())
}

/// The data in a workflow's item, which becomes the job's progress.
pub(super) fn progress_of(item: Progress) -> Option<Progress> {
    let data = DraftItem::parse(&item.value.as_ref()?.value)?.data?;
    let value = Some(values::from_item_text(data.get().to_owned()));
    Some(Progress { value, ..item })
}
