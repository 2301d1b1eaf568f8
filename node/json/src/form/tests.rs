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
    with_arguments(&schema, check)
}

fn with_arguments<T>(schema: &str, check: impl FnOnce(&Checker) -> T) -> T {
    let checker = Checker::new(&serde_json::from_str(schema).unwrap()).unwrap();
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
        (r#"{"type":"string"}"#, Kind::File, "\u{feff}email", r#""email""#),
        (r#"{"type":"string"}"#, Kind::Text, "\u{feff}a", "\"\u{feff}a\""),
        (r#"{"type":"string"}"#, Kind::File, "a\0b\0", r#""a\u0000b\u0000""#),
        (r#"{"type":"array","items":{"type":"string"}}"#, Kind::File, "\u{feff}a|\u{feff}b", r#"["a","b"]"#),
        (r#"{"type":"integer"}"#, Kind::File, "\u{feff}007", "7"),
        (BYTES, Kind::File, "\u{feff}", r#"b"\xef\xbb\xbf""#),
        (table, Kind::File, "", ""),
        (integers, Kind::Json, "", ""),
        (r#"{"type":"string"}"#, Kind::File, "", r#""""#),
        (r#"{"type":"array","items":{"type":"string"}}"#, Kind::File, "", r#"[""]"#),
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
fn files_in_utf16_are_text_unless_the_parameter_takes_bytes() {
    let utf16 = |text: &str| -> Vec<u8> {
        let text = format!("\u{feff}{text}");
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    };
    let string = r#"{"type":"string"}"#;
    // The size limit applies to the decoded text.
    let long = "a".repeat(BYTES_MAX);
    #[rustfmt::skip]
    let cases = [
        (string, Kind::File, "é\r\n", r#""é\r\n""#),
        (string, Kind::File, &long, &format!("\"{long}\"")),
        (r#"{"type":"object"}"#, Kind::File, "{\"a\":1}\r\n", r#"{"a":1}"#),
        (r#"{"type":"array","items":{"type":"integer"}}"#, Kind::File, "[1]\r\n", "[1]"),
        ("{}", Kind::Json, "1", "1"),
    ];
    for (schema, kind, text, expected) in cases {
        let request = request(schema, kind, &[&utf16(text)]).unwrap();
        assert_eq!(request.parameters["x"].value, expected.as_bytes(), "{text}");
    }
    for schema in [BYTES, "{}"] {
        let request = request(schema, Kind::File, &[&utf16("é")]).unwrap();
        assert_eq!(request.binary_parameters["x"], utf16("é"));
    }
    assert!(
        request(string, Kind::File, &[b"\xff\xfe\0\0a\0\0\0"]).is_err(),
        "UTF-32"
    );
    let too_large = request(string, Kind::File, &[&utf16(&"語".repeat(BYTES_MAX / 2))]);
    assert_eq!(too_large, Err(FormError::TooLarge));
}

/// The JSON of the required argument `x` in a form such as `x=1&x=2`, or why the form is rejected.
fn required_argument(schema: &str, type_name: &str, fields: &str) -> String {
    let mut form = Form::default();
    for (name, text) in fields.split('&').filter_map(|it| it.split_once('=')) {
        let (kind, content) = (Kind::Text, Bytes::from(text.to_owned()));
        form.0
            .entry(name.into())
            .or_default()
            .push(Field { kind, content });
    }
    let parameters = [ParameterSpec {
        name: "x".into(),
        r#type: type_name.into(),
        ..ParameterSpec::default()
    }];
    let schema = format!(
        r#"{{"properties":{{"x":{schema}}},"required":["x"],"additionalProperties":false}}"#
    );
    let request = with_arguments(&schema.replace("BYTES", BYTES), |checker| {
        form.parse_arrays(checker, &parameters);
        form.check(checker, BYTES_MAX)
    });
    match request {
        Ok(request) => String::from_utf8_lossy(&request.parameters["x"].value).into_owned(),
        Err(FormError::Mismatch(problems)) => problems,
        Err(FormError::TooLarge) => panic!("{fields} is too large"),
    }
}

#[test]
fn lists_and_null_arrive_as_clients_send_them() {
    let (array, missing) = (r#"{"type":"array","items":{}}"#, "x is missing");
    let strings = r#"{"type":"array","items":{"type":"string"}}"#;
    #[rustfmt::skip]
    let cases = [
        (strings, "list", "x[]=a&x[]=b", r#"["a","b"]"#),
        (strings, "list", "x[]=[]", r#"["[]"]"#),
        (strings, "list", "x[]=", r#"[""]"#),
        (strings, "list", "x=[]", "[]"),
        (strings, "list", "", missing),
        (r#"{"type":"object"}"#, "map", "x[name]=q", "x[name] is not a parameter; send x as one field of JSON"),
        (r#"{"type":"array","items":BYTES}"#, "list", "", missing),
        (r#"{"type":["string","null"]}"#, "string", "", "null"),
        (r#"{"type":["number","null"]}"#, "float", "x=", "null"),
        (r#"{"type":"string"}"#, "string", "", missing),
        ("{}", "any", "", missing),
        ("{}", "any", "x=1&x=2", r#"["1","2"]"#),
        (array, "any", "", missing),
        (array, "any", "x=10&x=9.5", "[10,9.5]"),
        (array, "any", "x[]=10", "[10]"),
        (array, "any", "x=True&x=false", "[true,false]"),
        (array, "any", "x=[1]", "[1]"),
        (array, "any", "x=01067&x=90210", r#"["01067","90210"]"#),
        (array, "list", "x=10&x=9", r#"["10","9"]"#),
    ];
    for (schema, type_name, fields, expected) in cases {
        assert_eq!(
            required_argument(schema, type_name, fields),
            expected,
            "{schema} {fields}"
        );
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
