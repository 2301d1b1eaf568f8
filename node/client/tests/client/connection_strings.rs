//! Properties of the parser of connection strings. A failure prints its input, and `PROPTEST_RNG_SEED` repeats a run.

use std::path::Path;

use proptest::prelude::*;
use snakepit_client::{ClientError, ConnectionString};

const KEY: &str = "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo";
const HOST: &str = r"[a-z][a-z0-9.-]{0,8}|10\.0\.0\.[0-9]|\[fd00::[0-9a-f]{1,4}\]";
const PIECE: &str =
    "[@:/?&=,#%'\" \t\n\0\u{feff}é²0-9]{0,3}|snakepit://|http://|key=|ca=|\\[|\\]|\\PC";

proptest! {
    #[test]
    fn what_is_written_is_read(
        token in proptest::option::of("sp_[A-Za-z0-9._-]{12,30}"),
        nodes in prop::collection::btree_set((HOST, 1..=u16::MAX), 1..4),
        file in "[a-z/@:?=, ]{0,9}\\.pem",
        trust in 0..3,
        slash in "/?",
        margin in "\u{feff}?[ \t\r\n]{0,2}",
    ) {
        let addresses: Vec<_> = nodes.iter().map(|(host, port)| format!("{host}:{port}")).collect();
        let user = token.as_ref().map_or(String::new(), |token| format!("{token}@"));
        let query = match trust {
            0 => String::new(),
            1 => format!("?key={KEY}"),
            _ => format!("?ca={file}"),
        };
        let text = format!("{margin}snakepit://{user}{}{slash}{query}{margin}", addresses.join(","));
        let string = ConnectionString::load(&text).unwrap();
        let read: Vec<_> = string.endpoints.iter().map(ToString::to_string).collect();
        prop_assert_eq!(read, addresses);
        prop_assert_eq!(string.key().map(|key| key.to_string()), (trust == 1).then(|| KEY.to_owned()));
        prop_assert_eq!(string.authorities(), (trust == 2).then(|| Path::new(&file)));
        let shown = format!("{string:?}");
        prop_assert!(!shown.contains("sp_"));
        if trust == 1 {
            prop_assert_eq!(string.access().unwrap().has_token(), token.is_some());
        }
    }

    #[test]
    fn damaged_strings_do_not_show_their_token(
        changes in prop::collection::vec((0..9_usize, PIECE), 1..4),
    ) {
        let mut parts = ["snakepit:", "//", "sp_ann_secret", "@", "a:1", ",2", "/", "?key=", KEY];
        for (index, piece) in &changes {
            parts[*index] = piece;
        }
        match ConnectionString::load(&parts.concat()) {
            Ok(string) => prop_assert!(!string.endpoints.is_empty()),
            Err(ClientError::Invalid(text)) => prop_assert!(!text.contains("secret"), "{}", text),
            Err(error) => prop_assert!(false, "{:?}", error),
        }
    }
}

#[test]
fn a_string_without_its_scheme_is_not_shown_as_a_path() {
    let error = ConnectionString::load("//sp_ann_secret@a:1").unwrap_err();
    assert!(!error.to_string().contains("secret"), "{error}");
}
