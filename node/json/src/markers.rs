//! Inside the cluster, maps with special keys stand for bytes and for floats that JSON lacks (docs/reference/values.md). Callers
//! of tools over HTTP send and get plain JSON, in which these keys mean nothing.

/// The special keys begin with this.
pub const PREFIX: &str = "__snakepit_";
/// Ordinary keys that would be special begin with this instead.
const ESCAPED: &str = "__snakepit_=";
pub const BYTES: &str = "__snakepit_bytes__";
pub const FLOAT: &str = "__snakepit_float__";
/// The key of a map with blocks of content, such as images.
pub const BLOCKS: &str = "__snakepit_content__";

/// The key that stands for a key of a client, if it is another one.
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
