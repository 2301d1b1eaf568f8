//! Finds the arguments marked with `x-mcp-header`, which MCP clients must mirror in an HTTP header.

use serde_json::Value as Json;

/// Maximum number of mirrored arguments per schema. A request can't have more headers than this.
const MIRRORED_MAX: usize = 100;

/// An argument that is mirrored in a header.
#[derive(Debug)]
pub struct Mirrored {
    /// The header's name.
    pub header: String,
    /// The keys that lead to the argument.
    pub path: Vec<String>,
}

/// Collects a schema's mirrored arguments.
pub(super) fn mirrored(schema: &Json) -> Vec<Mirrored> {
    let mut found = Vec::new();
    collect(schema, &mut Vec::new(), &mut found);
    found
}

fn collect<'a>(schema: &'a Json, path: &mut Vec<&'a str>, found: &mut Vec<Mirrored>) {
    for (name, property) in schema["properties"].as_object().into_iter().flatten() {
        path.push(name);
        if let Some(header) = property["x-mcp-header"].as_str()
            && found.len() < MIRRORED_MAX
        {
            found.push(Mirrored {
                header: format!("Mcp-Param-{header:.100}"),
                path: path.iter().map(|name| (*name).to_owned()).collect(),
            });
        }
        collect(property, path, found);
        path.pop();
    }
}
