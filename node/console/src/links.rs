//! The addresses of all pages. Ids and names can be any text, also `..`, so they are in the query.
//!
//! Addresses begin with `/`, and have no other slash in their path. The templates and [`redirect`] write a dot before them.
//! So browsers stay in the same folder if a proxy serves the console under a path such as `/snakepit/`.

use axum::response::Redirect;

use crate::html::Text;

/// The field which says that spaces around the other fields belong to their values.
pub(crate) const EXACT: &str = "exact";

/// The response that sends a browser to an address.
pub(crate) fn redirect(address: &str) -> Redirect {
    Redirect::to(&format!(".{address}"))
}

/// An address. Fields that are empty are left out.
pub(crate) fn url(path: &str, fields: &[(&str, &str)]) -> String {
    let mut fields: Vec<_> = fields
        .iter()
        .filter(|(_, value)| !value.is_empty())
        .collect();
    if fields.iter().any(|(_, value)| *value != value.trim()) {
        fields.push(&(EXACT, "1"));
    }
    match serde_urlencoded::to_string(fields) {
        Ok(query) if !query.is_empty() => format!("{path}?{query}"),
        _ => path.to_owned(),
    }
}

/// A link to a page, with the fields that are not empty.
pub(crate) fn link(label: impl AsRef<str>, path: &str, fields: &[(&str, &str)]) -> Text {
    Text::link(label, url(path, fields))
}

/// The id of a session, linked to its current state.
pub(crate) fn session_link(id: &str) -> Text {
    Text::link(id, session(id, 0))
}

/// A number as a field; empty for 0.
pub(crate) fn field(number: u64) -> String {
    match number {
        0 => String::new(),
        number => number.to_string(),
    }
}

/// A session after the event at a position; 0 for now.
pub(crate) fn session(id: &str, at: u64) -> String {
    url("/session", &[("id", id), ("at", &field(at))])
}

/// The versions of a variable up to this one; 0 for all.
pub(crate) fn variable(session: &str, name: &str, version: u64) -> String {
    let version = field(version);
    let fields = [("session", session), ("name", name), ("version", &version)];
    url("/variable", &fields)
}

/// The whole value of a variable after the event at a position.
pub(crate) fn value(session: &str, name: &str, at: u64) -> String {
    let fields = [("session", session), ("name", name), ("at", &field(at))];
    url("/value", &fields)
}

/// A call. With its session, the page also finds the writes of a call that is not journaled.
pub(crate) fn call(id: &str, session: &str) -> String {
    url("/call", &[("id", id), ("session", session)])
}

pub(crate) fn job(session: &str, name: &str) -> String {
    url("/job", &[("session", session), ("name", name)])
}

pub(crate) fn event(position: u64) -> String {
    format!("/event?position={position}")
}

pub(crate) fn tool(name: &str, session: &str) -> String {
    url("/tool", &[("name", name), ("session", session)])
}

#[cfg(test)]
mod tests {
    #[test]
    fn any_text_stays_one_field() {
        assert_eq!(
            super::session("../a&at=1 #ä", 0),
            "/session?id=..%2Fa%26at%3D1+%23%C3%A4"
        );
        assert_eq!(super::url("/log", &[("tool", "")]), "/log");
    }
}
