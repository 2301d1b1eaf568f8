//! Base64 as clients write it: with either alphabet, with or without padding, and with white space.

/// Whether the text stands for bytes.
pub fn is_base64(text: &str) -> bool {
    let (mut count, mut last) = (0_usize, 0_u8);
    for byte in text.as_bytes() {
        last = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' | b'-' => 62,
            b'/' | b'_' => 63,
            b'=' | b' ' | b'\t' | b'\n' | b'\r' | b'\x0c' => continue,
            _ => return false,
        };
        count += 1;
    }
    // The bits of the last digit that belong to no byte must be 0.
    match count % 4 {
        0 => true,
        1 => false,
        2 => last.is_multiple_of(16),
        _ => last.is_multiple_of(4),
    }
}

/// Append the standard form of a text for which [`is_base64`] holds.
pub fn push_standard(text: &str, output: &mut String) {
    let start = output.len();
    let (bytes, mut done) = (text.as_bytes(), 0);
    for (index, byte) in bytes.iter().enumerate() {
        let standard = match byte {
            b'-' => "+",
            b'_' => "/",
            b'=' | ..=b' ' => "",
            _ => continue,
        };
        output.push_str(&text[done..index]);
        output.push_str(standard);
        done = index + 1;
    }
    output.push_str(&text[done..]);
    let length = output.len() - start;
    output.push_str(&"==="[..length.next_multiple_of(4) - length]);
}
