//! Finds the arguments that MCP clients must repeat in a header, by the keyword `x-mcp-header`.

use serde_json::Value as Json;

/// Maximum number of such arguments in a schema. A request cannot have more headers.
const MIRRORED_MAX: usize = 100;

/// An argument that has a header.
#[derive(Debug)]
pub struct Mirrored {
    /// The name of the header.
    pub header: String,
    /// The keys that lead to it.
    pub path: Vec<String>,
}

/// The arguments of a schema that have a header.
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
