//! Lenient Base64. Clients may use either alphabet, omit the padding, and include whitespace.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD;

/// The bytes that `text` encodes, if it is Base64.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let digits = text.trim_end_matches(|it: char| it == '=' || it.is_ascii_whitespace());
    let digits = digits.bytes().filter(|it| !it.is_ascii_whitespace());
    let standard = Vec::from_iter(digits.map(|digit| match digit {
        b'-' => b'+',
        b'_' => b'/',
        digit => digit,
    }));
    STANDARD_NO_PAD.decode(standard).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_is_read_as_programs_write_it() {
        // `base64` and `openssl base64` wrap lines, `certutil` uses CRLF, and JWT libraries omit the padding.
        for text in [
            "+/8AaGk=",
            "+/8A\naGk=\n",
            "+/8A\r\naGk=\r\n",
            "-_8AaGk",
            "+_8AaGk=",
        ] {
            assert_eq!(decode(text).unwrap(), b"\xfb\xff\0hi", "{text:?}");
        }
        // The last one is two values in a row. Without the padding, its second half would decode to other bytes.
        for text in ["?", "a", "aGl=", "b'aGk='", "aGk=aGk="] {
            assert_eq!(decode(text), None, "{text}");
        }
    }
}
