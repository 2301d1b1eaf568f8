use proptest::prelude::*;
use serde_json::json;
use snakepit_machine::json;

use super::*;

/// The changed value, the problem, or nothing.
fn check(schema: &str, value: &str) -> String {
    let schema = json::read(&format!(r#"{{"properties":{{"x":{schema}}}}}"#)).unwrap();
    match Checker::new(&schema, value.len()).argument("x", &json::read(value).unwrap()) {
        Ok(changed) => changed.map_or(String::new(), |changed| changed.to_string()),
        Err(mismatch) => mismatch.to_string(),
    }
}

#[test]
fn each_keyword_accepts_and_refuses() {
    #[rustfmt::skip]
    let cases = [
        (r#"{"type":"integer"}"#, "1.0", "1.5", "x must have the type integer"),
        (r#"{"type":["string","null"]}"#, "null", "true", "x must have the type string or null"),
        (r#"{"enum":["a",1]}"#, "1.0", r#""b""#, r#"x must be one of ["a",1]"#),
        (r#"{"const":null}"#, "null", "0", "x must be null"),
        (r#"{"maximum":9007199254740992}"#, "9007199254740992", "9007199254740993", "x must be at most 9007199254740992"),
        (r#"{"exclusiveMaximum":1}"#, "-1e999", "1e999", "x must be below 1"),
        (r#"{"exclusiveMinimum":0}"#, "1e-9", "-0.0", "x must be above 0"),
        (r#"{"multipleOf":0.1}"#, "0.3", "0.35", "x must be a multiple of 0.1"),
        (r#"{"maxLength":2}"#, r#""äö""#, r#""abc""#, "x must have at most 2 characters"),
        (r#"{"pattern":"^a+$"}"#, r#""aa""#, r#""ab""#, "x must match the pattern ^a+$"),
        (r#"{"pattern":"(?=a)","minLength":1}"#, r#""b""#, r#""""#, "x must have at least 1 characters"),
        (r#"{"uniqueItems":true}"#, r#"[1,"1"]"#, "[[1],[1]]", "x must not contain an item twice"),
        (r#"{"prefixItems":[{}],"items":false}"#, "[1]", "[1,2]", "x[1] is not allowed"),
        (r#"{"items":{"required":["a"]}}"#, r#"[{"a":1}]"#, "[1,{}]", "x[1].a is missing"),
        (r#"{"additionalProperties":{"minimum":1}}"#, r#"{"a":1}"#, r#"{"a":0}"#, "x.a must be at least 1"),
        (r#"{"maxProperties":0}"#, "{}", r#"{"a":0}"#, "x must have at most 0 entries"),
        (r#"{"anyOf":[{"type":"null"},{"type":"integer","minimum":1}]}"#, "null", "0", "x must be at least 1"),
        (r#"{"oneOf":[{"type":"null"},{"type":"array"}]}"#, "[]", "0", "x must have the type null, or must have the type array"),
        (r#"{"allOf":[{"minimum":1},{"maximum":2}]}"#, "2", "3", "x must be at most 2"),
        (r##"{"type":"array","items":{"$ref":"#/properties/x"}}"##, "[[]]", "[[1]]", "x[0][0] must have the type array"),
    ];
    for (schema, valid, invalid, problem) in cases {
        assert_eq!(check(schema, valid), "", "{schema}");
        assert_eq!(check(schema, invalid), problem);
    }
}

#[test]
fn base64_becomes_bytes_at_any_depth() {
    let schema = r#"{"items":{"properties":{"a":{"anyOf":[{"type":"string","contentEncoding":"base64"}]}}}}"#;
    for text in ["+/8=", "+/8", "-_8", r"+/\n8="] {
        let marked = check(schema, &format!(r#"[{{"a":"{text}","b":"aGk="}}]"#));
        assert_eq!(
            marked,
            r#"[{"a":{"__snakepit_bytes__":"+/8="},"b":"aGk="}]"#
        );
    }
    assert_eq!(
        check(schema, r#"[{"a":"?"}]"#),
        "x[0].a must be bytes in Base64"
    );
}

#[test]
fn circles_and_exponential_unions_end() {
    let circle = r##"{"$ref":"#/properties/x"}"##;
    assert_eq!(check(circle, "1"), "x is too complex to check");
    let list = format!(r#"{{"type":"array","items":{circle}}}"#);
    let deep = "[".repeat(60) + "1" + &"]".repeat(60);
    let problem = check(&format!(r#"{{"anyOf":[{list},{list}]}}"#), &deep);
    assert!(problem.ends_with("is too complex to check"), "{problem}");
}

/// Any JSON, whose keys are often keywords.
fn any_json() -> impl Strategy<Value = Json> {
    let words = "type|enum|const|items|prefixItems|properties|required|anyOf|allOf|pattern|minimum|multipleOf|\\$ref|#|array|.{0,2}";
    let leaf = prop_oneof![
        Just(Json::Null),
        any::<bool>().prop_map(Json::from),
        any::<i8>().prop_map(Json::from),
        any::<f64>().prop_map(Json::from),
        words.prop_map(Json::from),
    ];
    leaf.prop_recursive(4, 32, 4, move |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Json::from),
            prop::collection::btree_map(words, inner, 0..4).prop_map(|map| json!(map)),
        ]
    })
}

proptest! {
    #[test]
    fn no_schema_changes_a_value_without_bytes(schema in any_json(), value in any_json()) {
        let schema = json!({"additionalProperties": schema});
        let checked = Checker::new(&schema, 0).argument("x", &value);
        prop_assert!(!matches!(checked, Ok(Some(_))));
        prop_assert_eq!(check(&json!({"const": value}).to_string(), &value.to_string()), "");
    }
}
