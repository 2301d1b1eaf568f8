//! Values of every type: written through one node, they are read exactly the same through all nodes.

use std::collections::BTreeMap;

use prost_types::Any;
use serde_json::{Value as Json, json};
use snakepit_cluster_tests::calls::{Calls, create, register};
use snakepit_cluster_tests::raw::{any, assert_refused, with_metadata};
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::bridge::*;
use snakepit_proto::headers;
use tonic::Code;

/// A value as it is sent, and as callers with and without raw arrays must receive it.
struct Sample {
    type_name: &'static str,
    value: Any,
    payload: Vec<u8>,
    /// For callers without raw arrays: JSON and binary data.
    json: (String, Vec<u8>),
    /// For callers with raw arrays: description and binary data. None if they receive the same as others.
    raw: Option<(Json, Vec<u8>)>,
}

/// A value that is returned as JSON.
fn sample(type_name: &'static str, json: &str, expected: &str) -> Sample {
    Sample {
        type_name,
        value: any(type_name, json),
        payload: Vec::new(),
        json: (expected.into(), Vec::new()),
        raw: None,
    }
}

fn unchanged(type_name: &'static str, json: &str) -> Sample {
    sample(type_name, json, json)
}

fn array_description(type_name: &str, dtype: &str, shape: &[usize]) -> Json {
    json!({"type": type_name, "dtype": dtype, "shape": shape, "binary_format": "raw"})
}

/// A raw array. `elements` is its data as JSON.
fn array(
    type_name: &'static str,
    dtype: &str,
    shape: &[usize],
    data: Vec<u8>,
    elements: &str,
) -> Sample {
    // These are the defaults for JSON numbers, so the JSON has no dtype.
    let dtype_field = match dtype {
        "float64" | "int64" => String::new(),
        other => format!(",\"dtype\":\"{other}\""),
    };
    let expected = match type_name {
        "embedding" => elements.to_owned(),
        _ => format!("{{\"shape\":{shape:?},\"data\":{elements}{dtype_field}}}"),
    };
    let description = array_description(type_name, dtype, shape);
    Sample {
        type_name,
        value: any(&format!("{type_name}.binary"), description.to_string()),
        payload: data.clone(),
        json: (expected, Vec::new()),
        raw: Some((description, data)),
    }
}

fn bytes_of<const N: usize, const M: usize>(elements: [[u8; N]; M]) -> Vec<u8> {
    elements.into_iter().flatten().collect()
}

/// Four elements of each dtype, including its smallest and largest value, as bytes and as JSON.
fn elements() -> Vec<(&'static str, Vec<u8>, String)> {
    let integer_array = |numbers: [i128; 4]| {
        format!(
            "[{},{},{},{}]",
            numbers[0], numbers[1], numbers[2], numbers[3]
        )
    };
    macro_rules! integers {
        ($($name:literal: $type:ty),*) => {
            vec![$(($name, bytes_of([<$type>::MIN, 0, 7, <$type>::MAX].map(<$type>::to_le_bytes)),
                integer_array([<$type>::MIN, 0, 7, <$type>::MAX].map(i128::from)))),*]
        };
    }
    let mut samples = integers!("int8": i8, "int16": i16, "int32": i32, "int64": i64,
        "uint8": u8, "uint16": u16, "uint32": u32, "uint64": u64);
    // The floats include NaNs with a payload, one of them signalling and negative.
    let f16 = [0x7e2a_u16, 0xbc00, 0x0001, 0xfc00].map(u16::to_le_bytes);
    samples.push((
        "float16",
        bytes_of(f16),
        "[\"NaN\",-1.0,5.960464477539063e-8,\"-Infinity\"]".into(),
    ));
    let f32 = [0xffa0_1234_u32, 0x8000_0000, 0x3dcc_cccd, 0x7f80_0000].map(u32::to_le_bytes);
    samples.push((
        "float32",
        bytes_of(f32),
        "[\"NaN\",-0.0,0.1,\"Infinity\"]".into(),
    ));
    let f64 = [
        0xfff4_0000_dead_beef_u64,
        1,
        0x3fb9_9999_9999_999a,
        0xfff0_0000_0000_0000,
    ];
    let text = "[\"NaN\",5e-324,0.1,\"-Infinity\"]";
    samples.push(("float64", bytes_of(f64.map(u64::to_le_bytes)), text.into()));
    samples
}

fn samples() -> Vec<Sample> {
    let big = format!("-{}", "9".repeat(60));
    let deep = format!("{}1{}", "[".repeat(100), "]".repeat(100));
    let marker = r#"{"__snakepit_float__":"NaN"}"#;
    let nested = |number: &str| {
        format!(
            "{{\"b\": [1.10, {{\"x\": {number}}}], \"a\": {{\"__snakepit_bytes__\": \"AP8=\"}}, \"n\": {big}, \"\\u00e9\": \"NaN\"}}"
        )
    };
    let mut samples = vec![
        unchanged("float", "0.30000000000000004"),
        unchanged("float", "5e-324"),
        unchanged("float", "-0.0"),
        unchanged("float", "\"NaN\""),
        sample("float", "Infinity", "\"Infinity\""),
        unchanged("float", "\"-Infinity\""),
        sample("float", "3", "3.0"),
        unchanged("integer", &big),
        unchanged("integer", "-9223372036854775808"),
        sample("integer", "4.0", "4"),
        unchanged("string", &json!("é\u{0}\"\\\n😀\u{202e}").to_string()),
        sample("string", "true", "\"true\""),
        unchanged("boolean", "true"),
        sample("boolean", "0", "false"),
        unchanged("choice", "\"red\""),
        sample("choice", "null", "\"\""),
        unchanged("module", "\"ChainOfThought\""),
        unchanged("null", "null"),
        unchanged("map", &nested(marker)),
        sample("map", &nested("NaN"), &nested(marker)),
        unchanged(
            "map",
            r#"{"__snakepit_=float__": "NaN", "__snakepit_==": 1}"#,
        ),
        unchanged("map", r#"{ }"#),
        unchanged("list", &deep),
        unchanged("list", r#"[null, true, 1.0, 1, "1", {}]"#),
        array(
            "tensor",
            "bool",
            &[1, 4],
            vec![1, 0, 0, 1],
            "[true,false,false,true]",
        ),
        array("tensor", "int8", &[], vec![0x80], "[-128]"),
        array("tensor", "float32", &[0, 3], vec![], "[]"),
    ];
    let all_bytes: Vec<u8> = (0..=255).collect();
    for (value, payload) in [(Vec::new(), all_bytes.clone()), (all_bytes, Vec::new())] {
        let expected = if payload.is_empty() {
            value.clone()
        } else {
            payload.clone()
        };
        samples.push(Sample {
            type_name: "bytes",
            value: any("bytes", value),
            payload,
            json: (String::new(), expected),
            raw: None,
        });
    }
    let doubles = bytes_of([1.0_f64, 2.5].map(f64::to_le_bytes));
    samples.push(Sample {
        raw: Some((array_description("embedding", "float64", &[2]), doubles)),
        ..sample("embedding", "[1, 2.5]", "[1.0,2.5]")
    });
    let integers = bytes_of([1_i64, 2, 3, 4].map(i64::to_le_bytes));
    samples.push(Sample {
        raw: Some((array_description("tensor", "int64", &[2, 2]), integers)),
        ..sample(
            "tensor",
            r#"{"shape": [2, 2], "data": [[1, 2], [3, 4]]}"#,
            r#"{"shape":[2, 2],"data":[1,2,3,4]}"#,
        )
    });
    for (dtype, data, text) in elements() {
        samples.push(array("embedding", dtype, &[4], data.clone(), &text));
        samples.push(array("tensor", dtype, &[2, 1, 2], data, &text));
    }
    samples
}

fn with_names(samples: &[Sample]) -> impl Iterator<Item = (String, &Sample)> {
    samples
        .iter()
        .enumerate()
        .map(|(number, sample)| (format!("v{number}"), sample))
}

/// Check that every node returns every value, at this version, to callers with and without raw arrays.
async fn check(nodes: &[Calls], samples: &[Sample], version: i32) {
    for node in nodes {
        for raw in [false, true] {
            let request = BatchGetVariablesRequest {
                session_id: "s".into(),
                variable_identifiers: with_names(samples).map(|(name, _)| name).collect(),
                ..Default::default()
            };
            let arrays = if raw { "raw" } else { "json" };
            let request = with_metadata(request, &[(headers::ARRAYS, arrays)]);
            let response = node
                .bridge
                .clone()
                .get_variables(request)
                .await
                .unwrap()
                .into_inner();
            assert!(response.missing_variables.is_empty(), "{response:?}");
            for (name, sample) in with_names(samples) {
                let variable = &response.variables[&name];
                let value = variable.value.clone().unwrap();
                let context = format!(
                    "node {}, {arrays}, {} {name}: {variable:?}",
                    node.node, sample.type_name
                );
                assert_eq!(
                    (variable.version, variable.r#type.as_str()),
                    (version, sample.type_name),
                    "{context}"
                );
                match &sample.raw {
                    Some((description, data)) if raw => {
                        assert_eq!(
                            value.type_url,
                            any(&format!("{}.binary", sample.type_name), "").type_url,
                            "{context}"
                        );
                        assert_eq!(
                            serde_json::from_slice::<Json>(&value.value).unwrap(),
                            *description,
                            "{context}"
                        );
                        assert_eq!(variable.binary_value, data, "{context}");
                    }
                    _ => {
                        assert_eq!(
                            value,
                            any(sample.type_name, sample.json.0.clone()),
                            "{context}"
                        );
                        assert_eq!(variable.binary_value, sample.json.1, "{context}");
                    }
                }
            }
        }
    }
}

#[tokio::test]
async fn every_type_is_the_same_through_every_node() {
    let cluster = Cluster::start(Spec::nodes(3)).await;
    let nodes = cluster.all_calls();
    nodes[0]
        .bridge
        .clone()
        .initialize_session(create("s"))
        .await
        .unwrap();
    let samples = samples();
    for (name, sample) in with_names(&samples) {
        let request = RegisterVariableRequest {
            initial_value: Some(sample.value.clone()),
            initial_binary_value: sample.payload.clone().into(),
            ..register("s", &name, sample.type_name, "")
        };
        let response = nodes[0].bridge.clone().register_variable(request).await;
        response
            .unwrap_or_else(|status| panic!("{} {:?}: {status:?}", sample.type_name, sample.value));
    }
    check(&nodes, &samples, 1).await;
    for (name, sample) in with_names(&samples) {
        let request = SetVariableRequest {
            session_id: "s".into(),
            variable_identifier: name,
            value: Some(sample.value.clone()),
            binary_value: sample.payload.clone().into(),
            ..Default::default()
        };
        nodes[1].bridge.clone().set_variable(request).await.unwrap();
    }
    check(&nodes, &samples, 2).await;
    let batch = BatchSetVariablesRequest {
        session_id: "s".into(),
        updates: with_names(&samples)
            .map(|(name, sample)| (name, sample.value.clone()))
            .collect(),
        binary_updates: with_names(&samples)
            .map(|(name, sample)| (name, sample.payload.clone().into()))
            .collect(),
        atomic: true,
        ..Default::default()
    };
    let response = nodes[2]
        .bridge
        .clone()
        .set_variables(batch)
        .await
        .unwrap()
        .into_inner();
    assert!(
        response.success && response.errors.is_empty(),
        "{response:?}"
    );
    check(&nodes, &samples, 3).await;
    cluster.verify().await;
}

#[tokio::test]
async fn invalid_values_are_refused_with_snakepits_messages() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut bridge = cluster.calls(1).bridge;
    bridge.initialize_session(create("s")).await.unwrap();
    let eight_bytes = vec![0; 8];
    let raw = |shape: &[usize]| array_description("tensor", "float64", shape).to_string();
    let other_format = |format: &str| {
        json!({"binary_format": format, "shape": [1], "dtype": "float64"}).to_string()
    };
    let empty: Vec<u8> = Vec::new();
    // Type, constraints, a valid value, an invalid value with its binary data, and the error. The rules of all types are
    // tested in `raft/machine/src/types` and `proto/src/values`.
    let tensor = r#"{"shape": [1], "data": [1]}"#;
    let cases = [
        (
            "float",
            r#"{"max": 1}"#,
            "1",
            "2.0",
            &empty,
            "value 2.0 is above maximum 1",
        ),
        (
            "float",
            r#"{"min": 0.5}"#,
            "NaN",
            "0",
            &empty,
            "below minimum 0.5",
        ),
        ("integer", "", "3", "true", &empty, "must be an integer"),
        (
            "string",
            r#"{"pattern": "a("}"#,
            "\"xa(x\"",
            "\"a\"",
            &empty,
            "must match pattern: a(",
        ),
        ("map", "", "{}", "{\"x\": }", &empty, "not JSON"),
        (
            "tensor",
            "",
            tensor,
            &raw(&[2]),
            &eight_bytes,
            "data size doesn't match shape",
        ),
        (
            "tensor",
            "",
            tensor,
            &other_format("erlang_binary"),
            &eight_bytes,
            "erlang_binary",
        ),
        (
            "embedding",
            "",
            "[1]",
            &other_format("pickle"),
            &eight_bytes,
            "pickle",
        ),
    ];
    let mut expected = BTreeMap::new();
    for (number, (type_name, constraints, valid, cases, payload, reason)) in
        cases.into_iter().enumerate()
    {
        let name = format!("v{number}");
        let registration = RegisterVariableRequest {
            constraints_json: constraints.into(),
            ..register("s", &name, type_name, valid)
        };
        let refusal = RegisterVariableRequest {
            initial_value: Some(any(type_name, cases)),
            initial_binary_value: payload.clone().into(),
            ..registration.clone()
        };
        assert_refused(
            bridge.register_variable(refusal).await,
            Code::InvalidArgument,
            reason,
        );
        bridge.register_variable(registration).await.unwrap();
        let refusal = SetVariableRequest {
            session_id: "s".into(),
            variable_identifier: name.clone(),
            value: Some(any(type_name, cases)),
            binary_value: payload.clone().into(),
            ..Default::default()
        };
        assert_refused(
            bridge.set_variable(refusal).await,
            Code::InvalidArgument,
            reason,
        );
        let refusal = BatchSetVariablesRequest {
            session_id: "s".into(),
            updates: BTreeMap::from([(name.clone(), any(type_name, cases))]),
            binary_updates: BTreeMap::from([(name.clone(), payload.clone().into())]),
            ..Default::default()
        };
        let response = bridge.set_variables(refusal).await.unwrap().into_inner();
        assert!(
            !response.success && response.errors[&name].contains(reason),
            "{reason}: {response:?}"
        );
        expected.insert(name, 1);
    }
    let request = ListVariablesRequest {
        session_id: "s".into(),
        ..Default::default()
    };
    let response = bridge.list_variables(request).await.unwrap().into_inner();
    let versions: BTreeMap<_, _> = response
        .variables
        .into_iter()
        .map(|each| (each.name, each.version))
        .collect();
    assert_eq!(versions, expected);
    cluster.verify().await;
}
