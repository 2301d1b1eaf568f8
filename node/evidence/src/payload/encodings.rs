//! Undoes the encodings that can hide a value in arbitrary bytes. Nothing marks where encoded data begins, so these
//! functions decode everything that might be, and their output includes garbage.

use miniz_oxide::inflate::{TINFLStatus, decompress_to_vec_zlib_with_limit};

/// Workers read no larger description or result.
const INFLATED_BYTES_MAX: usize = 256 << 20;

/// The content of each zlib stream.
pub(super) fn inflated(data: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    memchr::memchr_iter(0x78, data).filter_map(|start| {
        if !matches!(data.get(start + 1), Some(0x01 | 0x5e | 0x9c | 0xda)) {
            return None;
        }
        match decompress_to_vec_zlib_with_limit(&data[start..], INFLATED_BYTES_MAX) {
            Ok(content) => Some(content),
            Err(error) => (error.status == TINFLStatus::HasMoreOutput).then_some(error.output),
        }
    })
}

/// The content of each run of at least `chars_min` Base64 characters, in the standard or the URL-safe alphabet. The
/// bytes before the encoded data may look like Base64 too, so each run is decoded at all four alignments. MIME and PEM
/// wrap their lines, so a line break doesn't end a run.
pub(super) fn from_base64(data: &[u8], chars_min: usize) -> impl Iterator<Item = Vec<u8>> {
    let runs = data.split(|byte| sextet(*byte).is_none() && !matches!(byte, b'\r' | b'\n'));
    let runs = runs.filter(move |run| run.len() >= chars_min.max(4));
    runs.flat_map(|run| {
        let sextets = Vec::from_iter(run.iter().filter_map(|byte| sextet(*byte)));
        (0..sextets.len().min(4)).map(move |skip| decode_run(&sextets[skip..]))
    })
}

fn decode_run(sextets: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(sextets.len());
    for group in sextets.chunks(4) {
        let bits = group
            .iter()
            .fold(0, |bits: u32, sextet| (bits << 6) | u32::from(*sextet));
        let bits = bits << (32 - 6 * group.len());
        bytes.extend(&bits.to_be_bytes()[..group.len() - 1]);
    }
    bytes
}

fn sextet(byte: u8) -> Option<u8> {
    match byte {
        b'A'..=b'Z' => Some(byte - b'A'),
        b'a'..=b'z' => Some(byte - b'a' + 26),
        b'0'..=b'9' => Some(byte - b'0' + 52),
        b'+' | b'-' => Some(62),
        b'/' | b'_' => Some(63),
        _ => None,
    }
}

/// The data without the percent-encoding of URLs, and also without that of forms, where a plus sign is a space.
pub(super) fn from_url(data: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let decode = |data: &[u8]| percent_encoding::percent_decode(data).collect();
    let space = |byte: &u8| if *byte == b'+' { b' ' } else { *byte };
    let form = data
        .contains(&b'+')
        .then(|| Vec::from_iter(data.iter().map(space)));
    let url = data.contains(&b'%').then(|| decode(data));
    url.into_iter().chain(form.map(|form| decode(&form)))
}

/// The data without the backslash escapes of JSON and of Python's `repr`. `None` if it has no backslash.
pub(super) fn unescaped(mut data: &[u8]) -> Option<Vec<u8>> {
    memchr::memchr(b'\\', data)?;
    let mut bytes = Vec::with_capacity(data.len());
    while let Some(start) = memchr::memchr(b'\\', data) {
        bytes.extend(&data[..start]);
        data = &data[start + 1..];
        let (content, length) = escape(data).unwrap_or((vec![b'\\'], 0));
        bytes.extend(content);
        data = &data[length..];
    }
    bytes.extend(data);
    Some(bytes)
}

/// What the text after a backslash stands for, and the length of the escape.
fn escape(text: &[u8]) -> Option<(Vec<u8>, usize)> {
    let hex = |start: usize, digits: usize| {
        let digits = str::from_utf8(text.get(start..start + digits)?).ok()?;
        u16::from_str_radix(digits, 16).ok()
    };
    let byte = match *text.first()? {
        b'x' => return Some((vec![hex(1, 2)?.try_into().ok()?], 3)),
        b'u' => {
            // A surrogate pair has two escapes.
            let units = std::iter::once(hex(1, 4)?).chain(hex(7, 4));
            let letter = char::decode_utf16(units).next()?.ok()?;
            return Some((letter.to_string().into(), 6 * letter.len_utf16() - 1));
        }
        b'b' => 0x08,
        b'f' => 0x0c,
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        byte @ (b'"' | b'\'' | b'/' | b'\\') => byte,
        _ => return None,
    };
    Some((vec![byte], 1))
}
