//! Shows values. Long ones are shortened, and have a link to the whole value.

use serde_json::Value as Json;
use snakepit_client::{Client, ClientError, VariableView, ViewSessionRequest};
use snakepit_report::format::cut;

use crate::html::{Block, Text, plural};
use crate::links;

/// Maximum length of a value in a table, in characters.
pub(crate) const VALUE_CHARS: u32 = 200;
/// Maximum length of a value that has a block of its own.
const BLOCK_CHARS: usize = 10_000;

/// A variable of a session after the event at a position; 0 for now. `chars_max` is 0 for the whole value.
pub(crate) async fn variable(
    client: &Client,
    (session, name): (&str, &str),
    at: u64,
    chars_max: u32,
) -> Result<Option<VariableView>, ClientError> {
    let view = client.view_session(ViewSessionRequest {
        session_id: session.to_owned(),
        at_position: at,
        first_name: name.to_owned(),
        page_size: 1,
        value_chars_max: chars_max,
        ..ViewSessionRequest::default()
    });
    match view
        .await?
        .variables
        .pop()
        .filter(|variable| variable.name == name)
    {
        Some(variable) if !variable.refusal.is_empty() => {
            Err(ClientError::Denied(variable.refusal.into()))
        }
        variable => Ok(variable),
    }
}

/// The value of a variable of a session, with a class of the style sheet.
pub(crate) fn of_view(session: &str, variable: &VariableView, class: &'static str) -> Text {
    if !variable.refusal.is_empty() {
        return Text::dim("hidden by its access rules");
    }
    if variable.value_json.is_empty() {
        return Text::dim("erased");
    }
    let mut text = Text::plain(&variable.value_json).class(class);
    if let Some(length) = variable.length {
        text = text + " " + Text::dim(plural(length, "item"));
    }
    match variable.is_shortened {
        true => text + whole(session, &variable.name, variable.position),
        false => text,
    }
}

/// The value that the event at a position has given to a variable.
pub(crate) fn of_json(value: &Json, session: &str, name: &str, position: u64) -> Text {
    let text = value.to_string();
    let short = cut(&text, VALUE_CHARS as usize);
    match short == text {
        true => Text::plain(text).code(),
        false => Text::plain(short).code() + whole(session, name, position),
    }
}

fn whole(session: &str, name: &str, position: u64) -> Text {
    Text::plain(" ") + Text::link("whole value", links::value(session, name, position)).unbroken()
}

/// A value on several lines.
pub(crate) fn block(value: &Json) -> Block {
    lines(&format!("{value:#}"))
}

/// A text with several lines.
pub(crate) fn lines(text: &str) -> Block {
    let length = text.chars().count();
    Block::Code(match length > BLOCK_CHARS {
        true => format!(
            "{}\n({} in all)",
            cut(text, BLOCK_CHARS),
            plural(length as u64, "character")
        ),
        false => text.to_owned(),
    })
}
