//! Lenient Base64 handling. Clients may use either alphabet, omit the padding, and include whitespace.

const IGNORED: u8 = 64;
const INVALID: u8 = 65;
/// Each byte's value as a digit. A `match` would mispredict a branch for most digits.
static VALUES: [u8; 256] = {
    let (mut values, mut index) = ([INVALID; 256], 0);
    while index < values.len() {
        values[index] = match index as u8 {
            byte @ b'A'..=b'Z' => byte - b'A',
            byte @ b'a'..=b'z' => byte - b'a' + 26,
            byte @ b'0'..=b'9' => byte - b'0' + 52,
            b'+' | b'-' => 62,
            b'/' | b'_' => 63,
            b'=' | b' ' | b'\t' | b'\n' | b'\r' | b'\x0c' => IGNORED,
            _ => INVALID,
        };
        index += 1;
    }
    values
};

/// Whether `text` is valid Base64 under these rules.
pub fn is_base64(text: &str) -> bool {
    let (mut count, mut last) = (0_usize, 0_u8);
    for byte in text.as_bytes() {
        last = match VALUES[usize::from(*byte)] {
            IGNORED => continue,
            INVALID => return false,
            value => value,
        };
        count += 1;
    }
    // The unused bits of the last digit must be 0.
    match count % 4 {
        0 => true,
        1 => false,
        2 => last.is_multiple_of(16),
        _ => last.is_multiple_of(4),
    }
}

/// Appends `text` as standard, padded Base64. It must satisfy [`is_base64`].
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
