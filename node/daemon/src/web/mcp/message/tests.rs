use proptest::prelude::*;
use snakepit_json::text::Edits;
use snakepit_machine::json;

use super::*;

const META: &str = r#""_meta":{"io.modelcontextprotocol/protocolVersion":"2026-07-28","io.modelcontextprotocol/clientCapabilities":{}}"#;

fn parse(body: impl Into<Bytes>) -> Result<Vec<Message>, RpcError> {
    Ok(match Messages::parse(&body.into(), &HeaderMap::new())? {
        Messages::One(message) => vec![*message],
        Messages::Batch(messages) => messages,
    })
}

fn revision(params: &str, headers: &str) -> Result<bool, i32> {
    let body = format!(r#"{{"jsonrpc":"2.0","id":1,"method":"tools/call","params":{{{params}}}}}"#);
    let headers = headers.split(' ').filter_map(|pair| pair.split_once(':'));
    let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
    parse(body).unwrap()[0]
        .check_revision(&headers.collect())
        .map_err(|fault| fault.code)
}

#[test]
fn modern_requests_repeat_their_body_in_headers() {
    let modern = format!(r#""name":"ä",{META}"#);
    let future = modern.replace("2026", "2099");
    let legacy = modern.replace("2026-07-28", "2025-11-25");
    let version = "mcp-protocol-version:2026-07-28";
    let all = format!("{version} mcp-method:tools/call mcp-name:=?base64?w6Q=?=");
    for (params, headers, expected) in [
        ("", "", Ok(false)),
        ("", "mcp-protocol-version:2025-06-18", Ok(false)),
        ("", "mcp-protocol-version:2024-11-05", Ok(false)),
        ("", "mcp-protocol-version:2099-07-28", Err(-32022)),
        ("", version, Err(-32602)),
        (&legacy, "mcp-protocol-version:2025-11-25", Ok(false)),
        (&legacy, version, Err(-32020)),
        (&modern, "", Err(-32020)),
        (&future, "mcp-protocol-version:2099-07-28", Err(-32022)),
        (&modern, version, Err(-32020)),
        (&modern, &all.replace("w6Q", "w6U"), Err(-32020)),
        (&modern, &all, Ok(true)),
    ] {
        assert_eq!(revision(params, headers), expected, "{params} {headers}");
    }
}

#[test]
fn only_requests_are_accepted() {
    #[rustfmt::skip]
    let cases = [
        ("\u{feff} {\"jsonrpc\":\"2.0\",\"method\":\"ping\",\"params\":null}", Ok(())),
        (r#"[{"jsonrpc":"2.0","method":"ping","params":[]}]"#, Ok(())),
        ("{", Err(-32700)),
        ("[]", Err(-32600)),
        (r#"["2.0",1,"ping"]"#, Err(-32600)),
        (r#"{"jsonrpc":"1.0","method":"ping"}"#, Err(-32600)),
        (r#"{"jsonrpc":"2.0","id":{},"method":"ping"}"#, Err(-32600)),
        (r#"{"jsonrpc":"2.0","id":1}"#, Err(-32600)),
        (r#"{"jsonrpc":"2.0","method":"ping","m\u0065thod":"tools/call"}"#, Err(-32600)),
        (r#"{"jsonrpc":"2.0","method":"ping","params":{"arguments":[1]}}"#, Err(-32602)),
    ];
    for (body, expected) in cases {
        let result = parse(body).map(drop);
        assert_eq!(result.map_err(|fault| fault.code), expected, "{body}");
    }
}

/// A JSON string with every kind of escape, and with the characters that delimit values.
fn any_string() -> impl Strategy<Value = String> {
    r#""([\]\[{},: aä😀]|\\["\\/bfnrt]|\\u00[0-9a-f]{2}|\\ud83d\\uDE00){0,6}""#
}

/// Any JSON value, with whitespace wherever it is allowed.
fn any_text() -> impl Strategy<Value = String> {
    const SPACE: &str = "[ \t\r\n]{0,2}";
    let number = r"-?(0|[1-9][0-9]{0,25})(\.[0-9]{1,3})?(e[+-][0-9]{1,3})?";
    let leaf = prop_oneof!["null|true|false", number, any_string()];
    leaf.prop_recursive(5, 40, 5, |inner| {
        let item = (SPACE, inner, SPACE).prop_map(|(before, text, after)| before + &text + &after);
        let member = (SPACE, any_string(), SPACE, item.clone());
        let member =
            member.prop_map(|(before, key, after, item)| format!("{before}{key}{after}:{item}"));
        prop_oneof![
            prop::collection::vec(item, 0..5).prop_map(|items| format!("[{} ]", items.join(","))),
            prop::collection::vec(member, 0..5)
                .prop_map(|members| format!("{{{}}}", members.join(","))),
        ]
    })
}

fn tree(text: Text<'_>) -> Json {
    match text.kind() {
        JsonType::Array => text.items().map(tree).collect(),
        JsonType::Object => text
            .members()
            .map(|(key, value)| (key.name(), tree(value)))
            .collect(),
        JsonType::String => text.name().into(),
        _ => json::read(text.as_str()).unwrap(),
    }
}

proptest! {
    #![proptest_config(crate::random_tests::seeded(96))]

    #[test]
    fn the_text_has_the_values_of_a_parser(text in any_text()) {
        prop_assert_eq!(tree(Text::parse(text.as_bytes()).unwrap()), json::read(&text).unwrap());
    }

    #[test]
    fn any_members_can_be_removed(members in prop::collection::vec((any_text(), any::<bool>()), 0..5)) {
        let map = |all: bool| {
            let kept = members.iter().enumerate().filter(|(_, (_, stays))| all || *stays);
            let kept: Vec<_> = kept.map(|(key, (text, _))| format!(r#" "{key}" : {text} "#)).collect();
            format!("{{{}}}", kept.join(","))
        };
        let (whole, mut is_first) = (map(true), true);
        let mut edits = Edits::new(Text::trusted(&whole));
        for ((key, value), (_, stays)) in Text::trusted(&whole).members().zip(&members) {
            match stays {
                true => is_first = false,
                false => edits.remove(key, value, is_first),
            }
        }
        let rest = edits.finish().unwrap_or_else(|| whole.clone());
        prop_assert_eq!(json::read(&rest), json::read(&map(false)));
    }

    #[test]
    fn arguments_keep_their_text(value in any_text(), id in any_string(), other in any_text(), cut: prop::sample::Index) {
        let arguments = format!(r#"{{"x":{value}}}"#);
        let body = format!(r#"{{"other":{other},"params":{{"arguments":{arguments}}},"id":{id},"jsonrpc":"2.0","method":"m"}}"#);
        for body in [format!("[{body}, {body}]"), body] {
            for message in parse(body.clone()).unwrap() {
                prop_assert_eq!(&message.params.arguments, &arguments);
                prop_assert_eq!(message.id.as_ref(), Some(&id));
            }
            let cut = body.as_bytes()[..cut.index(body.len())].to_vec();
            prop_assert_eq!(parse(cut).unwrap_err().code, -32700);
        }
    }

    #[test]
    fn a_wrong_field_gets_an_error_with_the_id(place in 0..7_usize, value in any_text()) {
        let mut fields = [r#""2.0""#, r#""m""#, r#""n""#, "{}", "1", "7", "null"];
        fields[place] = &value;
        let [version, method, name, arguments, request, token, trace] = fields;
        let body = format!(
            r#"{{"jsonrpc":{version},"method":{method},"id":5,"params":{{"name":{name},"arguments":{arguments},"requestId":{request},"_meta":{{"progressToken":{token},"traceparent":{trace}}}}}}}"#
        );
        let value = json::read(&value).unwrap();
        let fits = [false, value.is_string(), value.is_string(), value.is_object(), true, value.is_string() || value.is_number(), true];
        match parse(body) {
            Ok(_) => prop_assert!(fits[place] || (place > 1 && value.is_null())),
            Err(fault) => {
                prop_assert!(!fits[place]);
                prop_assert_eq!(fault.code, if place < 2 { -32600 } else { -32602 });
                prop_assert_eq!(&json::read(&fault.message()).unwrap()["id"], &json!(5));
            }
        }
    }

    #[test]
    fn damaged_bodies_get_an_answer(value in any_text(), damages in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4)) {
        let body = format!(r#"{{"jsonrpc":"2.0","id":"i","method":"m","params":{{"arguments":{{"x":{value}}},{META}}}}}"#);
        let mut body = body.into_bytes();
        for (index, byte) in damages {
            *index.get_mut(&mut body) = byte;
        }
        match parse(body) {
            Ok(messages) => prop_assert!(Text::parse(&messages[0].params.arguments).is_ok()),
            Err(fault) => prop_assert!(json::read(&fault.message()).unwrap()["error"]["message"].is_string()),
        }
    }
}
