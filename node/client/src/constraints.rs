//! Finds constraints that a variable's type doesn't check. Nodes accept them over gRPC, for Elixir's clients.

use snakepit_machine::json;

/// The constraints of a type; `None` if it is unknown. `snakepit/_client/_constraints.py` has the same table.
fn constraints_of(type_name: &str) -> Option<&'static [&'static str]> {
    Some(match type_name {
        "float" | "integer" => &["min", "max"],
        "string" => &["min_length", "max_length", "pattern", "enum"],
        "choice" => &["choices"],
        "module" => &["allowed_modules"],
        "embedding" => &["dimensions"],
        "tensor" => &["shape"],
        "boolean" | "map" | "list" | "null" | "bytes" | "any" => &[],
        _ => return None,
    })
}

/// Describes a constraint in a JSON document that would have no effect. The node reports other mistakes.
pub fn find_unused_constraint(type_name: &str, document: &str) -> Option<String> {
    let valid = constraints_of(type_name)?;
    let document: serde_json::Value = json::read(document).ok()?;
    let mut names = document.as_object()?.keys();
    let unknown = names.find(|name| !valid.contains(&name.as_str()))?;
    let valid = match valid {
        [] => "none".to_owned(),
        names => names.join(", "),
    };
    Some(format!(
        "the type {type_name} has no constraint {unknown:.64}; hint: valid names: {valid}"
    ))
}
