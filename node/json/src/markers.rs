//! *Markers* are maps with special keys, which represent bytes and non-finite floats inside the cluster (see
//! `docs/reference/encoding.md`). HTTP callers send and receive plain JSON, where these keys have no special meaning and
//! must be escaped.

/// The prefix of all marker keys.
pub const PREFIX: &str = "__snakepit_";
/// Replaces [`PREFIX`] in ordinary keys that would be mistaken for markers.
const ESCAPED: &str = "__snakepit_=";
pub const BYTES: &str = "__snakepit_bytes__";
pub const FLOAT: &str = "__snakepit_float__";
/// The marker key for content blocks, such as images.
pub const BLOCKS: &str = "__snakepit_content__";

/// Escapes a client's key. Returns `None` if it needs no escaping.
pub fn escaped(key: &str) -> Option<String> {
    let is_special = [BYTES, FLOAT, BLOCKS].contains(&key) || key.starts_with(ESCAPED);
    is_special.then(|| key.replacen(PREFIX, ESCAPED, 1))
}

/// The reverse of [`escaped`].
pub fn unescaped(key: &str) -> Option<String> {
    let rest = key.strip_prefix(ESCAPED)?;
    Some(format!("{PREFIX}{rest}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_clients_come_back_unchanged() {
        for key in [BYTES, FLOAT, BLOCKS, "__snakepit_=bytes__"] {
            assert_eq!(unescaped(&escaped(key).unwrap()).unwrap(), key);
        }
        assert_eq!(escaped("__snakepit_other"), None);
    }
}
