use super::*;

/// The rewritten schemas, and their components. A tool named `result` stands for another tool's result.
fn moved(roots: &[(&str, Value)]) -> (Vec<Value>, Value) {
    let sources = Vec::from_iter(roots.iter().map(|(tool, root)| SchemaSource {
        tool,
        root: root.clone(),
        is_result: *tool == "result",
    }));
    let own = json!({"Job": {"properties": {"state": {"enum": ["ready"]}}}});
    let mut models = Models::new(own.as_object().unwrap().clone());
    let copies = sources.iter().map(|source| models.add(source)).collect();
    let mut schemas = models.into_schemas();
    assert_eq!(schemas.remove("Job").unwrap(), own["Job"]);
    (copies, schemas.into())
}

fn model(title: &str, field: &Value) -> Value {
    json!({"title": title, "properties": {"field": field}})
}

fn to(name: &str) -> Value {
    json!({"$ref": component_ref(name)})
}

fn arguments(value: &Value) -> Value {
    json!({"properties": {"value": value}})
}

#[test]
fn references_follow_their_targets_and_foreign_ones_are_left_out() {
    let tree = json!({"items": {"$ref": "#/$defs/Tree"}});
    let properties = json!({"default": {"$ref": "#/$defs/Tree"}, "title": {"$ref": "other.json", "title": "Title"}});
    let schema = json!({"properties": properties, "$defs": {"Tree": tree}});
    let (copies, schemas) = moved(&[("grow", schema)]);
    assert_eq!(schemas, json!({"Tree": {"items": to("Tree")}}));
    let expected = json!({"properties": {"default": to("Tree"), "title": {}}});
    assert_eq!(copies, [expected]);
}

#[test]
fn only_equal_models_share_a_component() {
    let [text, number, any] = [
        json!({"type": "string"}),
        json!({"type": "number"}),
        json!({}),
    ];
    let mut described = model("Address", &text);
    described["description"] = "Where to.".into();
    let (copies, _) = moved(&[
        ("order", arguments(&model("Address", &text))),
        ("quote", arguments(&described)),
        ("ping_host", arguments(&model("Address", &number))),
        ("result", model("Address", &text)),
        ("result", model("Address", &any)),
        ("result", model("Address", &json!({"type": "null"}))),
    ]);
    let expected = [
        arguments(&to("Address")),
        arguments(&json!({"$ref": component_ref("Address"), "description": "Where to."})),
        arguments(&to("AddressOfPingHost")),
        to("Address"),
        to("AddressOutput"),
        to("Address4"),
    ];
    assert_eq!(copies, expected);
}

#[test]
fn models_that_contain_each_other_are_equal_from_any_start() {
    let starting_at = |outer: &str, inner: &str| {
        let back = json!({"$ref": format!("#/$defs/{outer}")});
        let inlined = model(outer, &model(inner, &back));
        json!({"properties": {"value": inlined}, "$defs": {outer: inlined}})
    };
    let (_, schemas) = moved(&[
        ("one", starting_at("Hen", "Egg")),
        ("other", starting_at("Egg", "Hen")),
    ]);
    let with = |name| json!({"properties": {"field": to(name)}});
    assert_eq!(schemas, json!({"Hen": with("Egg"), "Egg": with("Hen")}));
}

#[test]
fn names_clash_neither_with_ours_nor_with_those_of_generators() {
    for (title, name) in [
        ("Job", "JobModel"),
        ("JOB", "JOBModel"),
        ("JobState", "JobStateModel"),
        ("Exception", "ExceptionModel"),
        ("Page[cat]", "PageCat"),
        ("用户", "Model"),
        ("3d/../x", "Model3dX"),
    ] {
        let (copies, _) = moved(&[("result", model(title, &json!({})))]);
        assert_eq!(copies, [to(name)]);
    }
    let (_, schemas) = moved(&[
        ("result", model("Order", &json!({"type": "object"}))),
        ("result", model("OrderField", &json!({}))),
    ]);
    assert_eq!(
        schemas["Order"]["properties"]["field"]["title"],
        "FieldValue"
    );
}
