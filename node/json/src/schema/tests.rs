use std::sync::Arc;

use proptest::prelude::*;
use snakepit_machine::json;

use super::budget::Budget;
use super::*;

const TOO_COMPLEX: &str = "too complex to check";

fn schema_of(property: &str) -> Json {
    json::read(&format!(r#"{{"properties":{{"x":{property}}}}}"#)).unwrap()
}

/// Checks a value. Returns the rewritten value, the problems, or an empty string if it is valid and unchanged.
fn check(schema: &str, value: &str) -> String {
    let (schema, arguments) = (schema_of(schema), format!(r#"{{"x":{value}}}"#));
    let work = move || {
        let (checker, waiting) = (Checker::new(&schema).unwrap(), Arc::new(()));
        let (bytes, caller) = (arguments.len(), Arc::downgrade(&waiting));
        let arguments = Text::parse(arguments.as_bytes()).unwrap();
        let check = || match checker.accepts(arguments) {
            true => (checker.mark(arguments, false).unwrap()).map_or(String::new(), |marked| {
                marked[5..marked.len() - 1].to_owned()
            }),
            false => checker.problems(arguments).join("; "),
        };
        let result = Budget::Full { bytes, caller }.run(checker.name_width, check);
        result.unwrap_or_else(|| TOO_COMPLEX.to_owned())
    };
    let thread = std::thread::Builder::new().stack_size(4 * budget::STACK_BYTES_MAX);
    thread.spawn(work).unwrap().join().unwrap()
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
        (r#"{"pattern":"(?=a)","minLength":1}"#, r#""ba""#, r#""b""#, "x must match the pattern (?=a)"),
        (r#"{"minLength":1}"#, r#""b""#, r#""""#, "x must have at least 1 characters"),
        (r#"{"pattern":"^[\\w.-]{1,64}$"}"#, r#""größe.名""#, r#""a/b c""#, r"x must match the pattern ^[\w.-]{1,64}$"),
        (r#"{"pattern":"^\\w{3,255}$"}"#, r#""äöü""#, r#""ab""#, r"x must match the pattern ^\w{3,255}$"),
        (r#"{"pattern":"^(?!\\.)(?=.*[)])[a-z.)]+$"}"#, r#""a.)""#, r#""..)""#, r"x must match the pattern ^(?!\.)(?=.*[)])[a-z.)]+$"),
        (r#"{"pattern":"^(?!a)b|a$"}"#, r#""aa""#, r#""ab""#, "x must match the pattern ^(?!a)b|a$"),
        (r#"{"pattern":"^(\\w)\\1$"}"#, r#""ää""#, r#""äa""#, r"x must match the pattern ^(\w)\1$"),
        (r#"{"propertyNames":{"enum":["a"]}}"#, r#"{"a":1}"#, r#"{"z":1}"#, r#"x has a key that must be one of ["a"]"#),
        (r#"{"patternProperties":{"^\\w$":{"type":"null"}},"additionalProperties":false}"#, r#"{"ä":null}"#, r#"{"ä":1}"#, "x.ä must have the type null"),
        (r#"{"enum":[[1],{"a":0,"b":1}]}"#, r#"{"b":10e-1,"a":-0.0}"#, "[1,1]", r#"x must be one of [[1],{"a":0,"b":1}]"#),
        (r#"{"uniqueItems":true}"#, r#"[[1,2],[2,1],{"a":1}]"#, r#"[{"a":1,"b":2},{"b":2.0,"a":1}]"#, "x must not contain duplicate items"),
        (r#"{"not":{"const":1}}"#, "2", "1", "x is not allowed"),
        (r#"{"if":{"required":["a"]},"then":{"required":["b"]}}"#, "{}", r#"{"a":1}"#, "x.b is missing"),
        (r#"{"dependentRequired":{"a":["b"]}}"#, "{}", r#"{"a":1}"#, "x.b is missing"),
        (r#"{"contains":{"const":1}}"#, "[0,1]", "[0]", "x must contain an item that matches `contains`"),
        (r##"{"$ref":"#a","$defs":{"a":{"$anchor":"a","properties":{"a":true}}},"unevaluatedProperties":false}"##, r#"{"a":1}"#, r#"{"b":1}"#, "x.b is unknown"),
        (r#"{"items":[{"type":"null"}],"additionalItems":false}"#, "[null]", "[1]", "x[0] must have the type null"),
        (r#"{"uniqueItems":true}"#, r#"[1,"1"]"#, "[[1],[1]]", "x must not contain duplicate items"),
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
    assert_eq!(check(circle, "1"), TOO_COMPLEX);
    let list = format!(r#"{{"type":"array","items":{circle}}}"#);
    let deep = "[".repeat(60) + "1" + &"]".repeat(60);
    let problem = check(&format!(r#"{{"anyOf":[{list},{list}]}}"#), &deep);
    assert_eq!(problem, TOO_COMPLEX);
}

#[test]
fn hostile_schemas_and_values_end() {
    let chain = |count: usize, link: &str| {
        let links = (1..=count).map(|next| {
            link.replace(
                "NEXT",
                &format!(r##"{{"$ref":"#/properties/x/all/{next}"}}"##),
            )
        });
        format!(
            r##"{{"$ref":"#/properties/x/all/0","all":[{},false]}}"##,
            links.collect::<Vec<_>>().join(",")
        )
    };
    let long = json!("a".repeat(100_000)).to_string();
    for (schema, value) in [
        (&*chain(3_000, "NEXT"), "1"),
        (&chain(60, r#"{"anyOf":[NEXT,NEXT]}"#), "1"),
        (r#"{"multipleOf":7}"#, "1e999999999"),
        (r#"{"pattern":"(?:a{1,300}){300}b"}"#, &long),
        (
            r#"{"patternProperties":{"(?:a{1,300}){300}b":true}}"#,
            &format!("{{{long}:1}}"),
        ),
    ] {
        assert_eq!(check(schema, value), TOO_COMPLEX, "{schema:.100}");
    }
    let exponential = r#"{"pattern":"^(a|a(?=a))*\\1b"}"#;
    assert!(check(exponential, &json!("a".repeat(60)).to_string()).starts_with("x must match"));
    // A look-ahead at the start needs no backtracking.
    assert_eq!(check(r#"{"pattern":"^(?!\\s*$).+"}"#, &long), "");
}

#[test]
fn what_pydantic_accepts_is_not_refused() {
    let long = json!("a".repeat(100_000)).to_string();
    for (schema, value) in [
        (
            r#"{"if":{"oneOf":[true]},"then":{"properties":{"a":true}},"unevaluatedProperties":false}"#,
            r#"{"a":1}"#,
        ),
        (
            r#"{"propertyNames":{"enum":[1,2],"type":"integer"}}"#,
            r#"{"1":3}"#,
        ),
        (
            r#"{"oneOf":[{"required":["x"]},{"required":["x","y"]}]}"#,
            r#"{"x":1,"y":2}"#,
        ),
        (r#"{"multipleOf":0.1}"#, "0.30000000000000004"),
        (r#"{"pattern":"^(?:(?!<script)[\\s\\S])*$"}"#, &long),
        (r#"{"pattern":"(?:(?=.*b).)*c"}"#, &long),
    ] {
        assert_eq!(check(schema, value), "", "{schema}");
    }
}

#[test]
fn what_cannot_be_checked_is_named_and_refuses_nothing() {
    #[rustfmt::skip]
    let cases = [
        (r#""$ref":"urn:example:other""#, "$ref urn:example:other"),
        (r#""pattern":"(""#, "pattern ("),
        (r#""required":true"#, "required"),
        (r#""type":"int""#, "type int"),
        (r#""minimum":1e999"#, "minimum"),
        (r#""not":{"format":"date"}"#, "not"),
        (r#""oneOf":[{"format":"date"},{"format":"time"}]"#, ""),
        (r#""$schema":"urn:example:other","$id":"::""#, ""),
    ];
    for (keywords, named) in cases {
        let schema = format!(r#"{{{keywords},"maxLength":1}}"#);
        assert_eq!(unchecked_parts(&schema_of(&schema)).join(", "), named);
        assert_eq!(check(&schema, r#""a""#), "", "{schema}");
        assert_eq!(
            check(&schema, r#""aa""#),
            "x must have at most 1 characters"
        );
    }
}

/// Generates arbitrary JSON whose keys are often schema keywords.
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

/// Generates values from a small alphabet, so that they often exercise a schema's keywords.
fn small_value() -> impl Strategy<Value = Json> {
    let leaves = json!([null, true, 0, 1, 1.0, 2.5, "", "a", "ab"]);
    let leaf = prop::sample::select(leaves.as_array().unwrap().clone());
    leaf.prop_recursive(2, 8, 3, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..3).prop_map(Json::from),
            prop::collection::btree_map("[abc]", inner, 0..3).prop_map(|map| json!(map)),
        ]
    })
}

fn valid_schema() -> impl Strategy<Value = Json> {
    let leaves = json!([
        true, false, {"type": "integer"}, {"type": ["string", "array"]}, {"type": "object"}, {"minimum": 1},
        {"pattern": "b$"}, {"maxLength": 1}, {"required": ["a", "b"]}, {"minItems": 2}, {"uniqueItems": true},
        {"maxProperties": 1}, {"enum": [1, "a", [0], {"a": 1}]}, {"dependentRequired": {"a": ["c"]}},
        {"$ref": "#/properties/x/$defs/tree"},
    ]);
    let leaf = prop::sample::select(leaves.as_array().unwrap().clone());
    leaf.prop_recursive(3, 12, 3, |inner| {
        let one = "items|additionalProperties|propertyNames|contains|not|if|then|else|unevaluated(Items|Properties)";
        let list = prop::collection::vec(inner.clone(), 1..3).prop_map(Json::from);
        let map = prop::collection::btree_map("[ab]", inner.clone(), 1..3).prop_map(|map| json!(map));
        let keyword = prop_oneof![
            (one, inner),
            ("allOf|anyOf|oneOf|prefixItems", list),
            ("properties|patternProperties|dependentSchemas", map),
        ];
        prop::collection::vec(keyword, 1..4).prop_map(Json::from_iter)
    })
}

proptest! {
    #![proptest_config(crate::random_tests::seeded(128))]

    #[test]
    fn the_copy_of_a_schema_decides_like_the_schema(schema in valid_schema(), values in prop::collection::vec(small_value(), 20)) {
        let tree = json!({"properties": {"a": {"$ref": "#/properties/x/$defs/tree"}}, "type": ["object", "null"]});
        let schema = schema_of(&json!({"allOf": [schema], "$defs": {"tree": tree}}).to_string());
        let (checker, plain) = (Checker::new(&schema).unwrap(), jsonschema::validator_for(&schema).unwrap());
        // An inexact copy may accept more than its schema, but must still never reject a valid value.
        let is_exact = unchecked_parts(&schema).is_empty() && !schema.to_string().contains("oneOf");
        let waiting = Arc::new(());
        for value in values {
            let arguments = json!({"x": value});
            let budget = Budget::Full { bytes: 0, caller: Arc::downgrade(&waiting) };
            let accepts = || checker.accepts(Text::trusted(&arguments.to_string()));
            let is_valid = plain.is_valid(&arguments);
            if is_valid || is_exact {
                prop_assert_eq!(budget.run(checker.name_width, accepts), Some(is_valid), "{}", arguments);
            }
        }
    }

    #[test]
    fn no_schema_changes_a_value_without_bytes(schema in any_json(), value in any_json()) {
        let result = check(&schema.to_string(), &value.to_string());
        prop_assert!(result.is_empty() || result.starts_with('x') || result == TOO_COMPLEX, "{}", result);
        prop_assert_eq!(check(&json!({"const": value}).to_string(), &value.to_string()), "");
    }
}
