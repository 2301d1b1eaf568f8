//! Inside the cluster, maps with special keys stand for bytes and for floats that JSON lacks (docs/values.md). MCP clients
//! send and get plain JSON, in which these keys mean nothing.

use serde_json::{Map, Value as Json};

/// The special keys begin with this.
pub(super) const PREFIX: &str = "__snakepit_";
/// Ordinary keys that would be special begin with this instead.
const ESCAPED: &str = "__snakepit_=";
const BYTES: &str = "__snakepit_bytes__";
const FLOAT: &str = "__snakepit_float__";
/// The key of a map with blocks of content, such as images.
pub(super) const BLOCKS: &str = "__snakepit_content__";

/// Keep all keys of a client's value ordinary. Returns whether this has changed the value.
pub(super) fn escape(value: &mut Json) -> bool {
    let escape_all = |changed, item: &mut Json| escape(item) || changed;
    match value {
        Json::Array(items) => items.iter_mut().fold(false, escape_all),
        Json::Object(map) => {
            let is_special =
                |key: &str| [BYTES, FLOAT, BLOCKS].contains(&key) || key.starts_with(ESCAPED);
            let renamed = rename(map, is_special, PREFIX, ESCAPED);
            map.values_mut().fold(renamed, escape_all)
        }
        _ => false,
    }
}

/// Replace bytes by their text in Base64, floats that JSON lacks by null, and escaped keys by the original ones.
pub(super) fn remove(value: &mut Json) {
    match value {
        Json::Array(items) => items.iter_mut().for_each(remove),
        Json::Object(map) if map.len() == 1 && map.contains_key(FLOAT) => *value = Json::Null,
        Json::Object(map) if map.len() == 1 && map.contains_key(BYTES) => {
            *value = map[BYTES].take()
        }
        Json::Object(map) => {
            map.values_mut().for_each(remove);
            rename(map, |key| key.starts_with(ESCAPED), ESCAPED, PREFIX);
        }
        _ => {}
    }
}

/// Replace the beginning of the selected keys. Returns whether there were any.
fn rename(
    map: &mut Map<String, Json>,
    is_selected: impl Fn(&str) -> bool,
    old: &str,
    new: &str,
) -> bool {
    if !map.keys().any(|key| is_selected(key)) {
        return false;
    }
    let renamed = |(key, value): (String, Json)| match is_selected(&key) {
        true => (key.replacen(old, new, 1), value),
        false => (key, value),
    };
    *map = std::mem::take(map).into_iter().map(renamed).collect();
    true
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn maps_of_clients_come_back_unchanged() {
        for key in [
            BYTES,
            FLOAT,
            BLOCKS,
            "__snakepit_=bytes__",
            "__snakepit_other",
        ] {
            let sent = json!([{"a": {key: "AA=="}}]);
            let mut value = sent.clone();
            assert_eq!(escape(&mut value), !key.ends_with("other"));
            remove(&mut value);
            assert_eq!(value, sent);
        }
    }
}
