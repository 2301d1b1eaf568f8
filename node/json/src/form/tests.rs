use std::sync::Arc;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::schema::budget::Budget;

const BYTES: &str = r#"{"type":"string","contentEncoding":"base64"}"#;
const BYTES_MAX: usize = 100;

/// Runs a check of the argument `x`. In `schema`, `BYTES` stands for the schema of bytes.
fn with_checker<T>(schema: &str, check: impl FnOnce(&Checker) -> T) -> T {
    let schema = format!(
        r#"{{"properties":{{"x":{}}}}}"#,
        schema.replace("BYTES", BYTES)
    );
    let checker = Checker::new(&serde_json::from_str(&schema).unwrap()).unwrap();
    let waiting = Arc::new(());
    let (bytes, caller) = (BYTES_MAX, Arc::downgrade(&waiting));
    Budget::Full { bytes, caller }
        .run(0, || check(&checker))
        .unwrap()
}

fn request(schema: &str, kind: Kind, contents: &[&[u8]]) -> Result<ExecuteToolRequest, FormError> {
    let fields = contents.iter().map(|content| Field {
        kind,
        content: Bytes::copy_from_slice(content),
    });
    let form = Form(BTreeMap::from([("x".to_owned(), Vec::from_iter(fields))]));
    with_checker(schema, |checker| form.check(checker, BYTES_MAX))
}

#[test]
fn fields_get_the_types_of_the_schema() {
    let integers = r#"{"anyOf":[{"type":"array","items":{"type":"integer"}},{"type":"null"}]}"#;
    let (array, table) = (r#"{"type":"array"}"#, r#"{"type":["object","array"]}"#);
    let no_json = "x must be one field of JSON; only a parameter of bytes takes other files, such as CSV or Parquet";
    #[rustfmt::skip]
    let cases = [
        (r#"{"type":"string"}"#, Kind::Text, "007", r#""007""#),
        (r#"{"type":"string"}"#, Kind::Text, "", r#""""#),
        (r#"{"type":"string"}"#, Kind::File, "é\n", r#""é\n""#),
        (r#"{"type":"integer"}"#, Kind::Text, "1", "1"),
        (r#"{"type":"integer"}"#, Kind::Text, "", ""),
        (r#"{"type":"integer"}"#, Kind::Text, r#"1,"y":2"#, "x must have the type integer"),
        (r#"{"type":"integer"}"#, Kind::Text, "1|2", "x must have the type integer"),
        (r#"{"type":"integer"}"#, Kind::Text, "007", "7"),
        (r#"{"type":"number"}"#, Kind::Text, ".5", "0.5"),
        (r#"{"type":"number"}"#, Kind::Text, "nan", "x must have the type number"),
        (r#"{"type":["string","null"],"format":"date"}"#, Kind::Text, "", ""),
        (r#"{"type":"object"}"#, Kind::Text, "{'k': 2}", "x is not valid JSON"),
        (r#"{"type":"object"}"#, Kind::File, "\u{feff}{}", "{}"),
        (table, Kind::File, r#"[{"a":1}]"#, r#"[{"a":1}]"#),
        (table, Kind::File, "a,b\n1,2", no_json),
        (table, Kind::Text, "a,b\n1,2", no_json),
        (array, Kind::File, "[1]", "[1]"),
        (array, Kind::File, "a|b", no_json),
        (array, Kind::Text, "a", r#"["a"]"#),
        (r#"{"type":"boolean"}"#, Kind::Text, "True", "true"),
        (r#"{"type":"boolean"}"#, Kind::Text, "0", "false"),
        (r#"{"anyOf":[{"const":"auto"},{"type":"number"}]}"#, Kind::Text, "0.50", "0.50"),
        (r#"{"type":"object"}"#, Kind::File, r#"{"__snakepit_bytes__":""}"#, r#"{"__snakepit_=bytes__":""}"#),
        (integers, Kind::Text, "1", "[1]"),
        (integers, Kind::Text, "2|1", "[2,1]"),
        (integers, Kind::Text, "[1, 2]", "[1, 2]"),
        (integers, Kind::Text, "null", "null"),
        (r#"{"type":"array","items":{"type":"string"}}"#, Kind::Text, "1", r#"["1"]"#),
        (integers, Kind::File, "[1, 2]", "[1, 2]"),
        (r#"{"type":"array","items":{"type":"string"}}"#, Kind::File, "[]", r#"["[]"]"#),
        (r#"{"type":"array","items":BYTES}"#, Kind::Text, "[]", "[]"),
        (r#"{"type":"array","items":BYTES}"#, Kind::File, "[]", r#"[{"__snakepit_bytes__":"W10="}]"#),
        (r#"{"prefixItems":[{"type":"integer"},BYTES]}"#, Kind::Text, "1|hi", r#"[1,{"__snakepit_bytes__":"aGk="}]"#),
        (BYTES, Kind::Text, "aGk=", r#"b"aGk=""#),
        (BYTES, Kind::Text, "", ""),
        (r#"{"enum":["a","b"]}"#, Kind::Text, "", ""),
        ("{}", Kind::Text, "1", r#""1""#),
        ("{}", Kind::Json, "1", "1"),
        ("{}", Kind::Json, "{", "x is declared as JSON, but is not valid"),
        ("{}", Kind::File, "1", r#"b"1""#),
    ];
    for (schema, kind, fields, expected) in cases {
        let contents = Vec::from_iter(fields.split('|').map(str::as_bytes));
        let outcome = match request(schema, kind, &contents) {
            Ok(request) => match (
                request.binary_parameters.get("x"),
                request.parameters.get("x"),
            ) {
                (Some(payload), _) => format!("{payload:?}"),
                (None, Some(any)) => String::from_utf8_lossy(&any.value).into_owned(),
                (None, None) => String::new(),
            },
            Err(FormError::Mismatch(problems)) => problems,
            Err(FormError::TooLarge) => panic!("{fields} is too large"),
        };
        assert_eq!(outcome, expected, "{schema} {fields}");
    }
}

#[test]
fn the_limit_applies_to_the_converted_arguments() {
    let content: &[u8] = &[0; BYTES_MAX];
    assert!(request(BYTES, Kind::File, &[content]).is_ok());
    for schema in [r#"{"type":"array","items":BYTES}"#, r#"{"type":"string"}"#] {
        assert_eq!(
            request(schema, Kind::File, &[content]),
            Err(FormError::TooLarge)
        );
    }
}

proptest! {
    #![proptest_config(crate::random_tests::seeded(64))]

    /// Digests are computed from the request, so a retry may switch between the two.
    #[test]
    fn files_give_the_same_request_as_base64(
        files in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..4),
    ) {
        let contents = Vec::from_iter(files.iter().map(Vec::as_slice));
        let digits = Vec::from_iter(files.iter().map(|file| BASE64.encode(file)));
        for (schema, count, value) in [
            (BYTES, 1, json!(digits[0])),
            (r#"{"anyOf":[BYTES,{"type":"null"}]}"#, 1, json!(digits[0])),
            (r#"{"type":"array","items":BYTES}"#, files.len(), json!(digits)),
        ] {
            let arguments = Arguments(json!({"x": value}).to_string().into());
            let expected = with_checker(schema, |checker| arguments.check(checker)).unwrap();
            prop_assert_eq!(request(schema, Kind::File, &contents[..count]).unwrap(), expected);
        }
    }
}
