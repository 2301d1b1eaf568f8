//! Converts an export's variables and programs into the form that the state machine imports.

use std::collections::BTreeMap;

use prost_types::Any;
use snakepit_machine::types::ANY;
use snakepit_machine::{ImportedProgram, ImportedVariable, ListItems, Rejection, Value};
use snakepit_proto::session::SessionExport;
use snakepit_proto::values;

use crate::failure::Failure;

/// The decoded contents of an export.
pub(super) struct Contents {
    /// By name.
    pub variables: BTreeMap<String, ImportedVariable>,
    /// By id.
    pub programs: BTreeMap<String, ImportedProgram>,
    /// Items to append afterwards, as JSON texts, for lists that are too large for one value.
    pub lists: Vec<(String, Vec<String>)>,
}

impl Contents {
    pub fn new(export: &SessionExport, value_bytes_max: u64) -> Result<Self, Failure> {
        let mut variables = variables(export)?;
        let mut lists = Vec::new();
        for (name, variable) in &mut variables {
            if let Value::List(text) = &mut variable.value
                && text.len() as u64 > value_bytes_max
                && ["list", ANY].contains(&variable.type_name.as_str())
            {
                lists.push((name.clone(), ListItems::of_text(text).json));
                *text = "[]".into();
            }
        }
        for more in &export.list_items {
            let name = more.variable.clone();
            match decode_value(more.items.as_ref(), &[])? {
                Value::List(text) => lists.push((name, ListItems::of_text(&text).json)),
                _ => {
                    return Err(Failure::Invalid(format!(
                        "the items of {name} are not a list; hint: export the session again"
                    )));
                }
            }
        }
        Ok(Self {
            variables,
            programs: programs(export)?,
            lists,
        })
    }
}

/// Decodes an export's variables.
fn variables(export: &SessionExport) -> Result<BTreeMap<String, ImportedVariable>, Failure> {
    let mut variables = BTreeMap::new();
    for variable in &export.variables {
        let value = decode_value(variable.value.as_ref(), &variable.binary_value)
            .map_err(|error| Failure::Invalid(format!("variable {}: {error}", variable.name)))?;
        let imported = ImportedVariable {
            type_name: match variable.free_type {
                true => ANY.to_owned(),
                false => variable.r#type.clone(),
            },
            value,
            constraints_json: variable.constraints_json.clone(),
            metadata: variable.metadata.clone(),
            access_json: variable.access_control_json.clone(),
            depends_on: variable
                .dependencies
                .iter()
                .map(|dependency| (dependency.variable.clone(), dependency.kind.clone()))
                .collect(),
        };
        if variables.insert(variable.name.clone(), imported).is_some() {
            return Err(duplicate("variable", &variable.name));
        }
    }
    Ok(variables)
}

fn programs(export: &SessionExport) -> Result<BTreeMap<String, ImportedProgram>, Failure> {
    let mut programs = BTreeMap::new();
    for program in &export.programs {
        let id = &program.program_id;
        let value = decode_value(program.value.as_ref(), &program.binary_value)
            .map_err(|error| Failure::Invalid(format!("program {id}: {error}")))?;
        let imported = ImportedProgram {
            value,
            metadata: program.metadata.clone(),
        };
        if programs.insert(id.clone(), imported).is_some() {
            return Err(duplicate("program", id));
        }
    }
    Ok(programs)
}

fn decode_value(any: Option<&Any>, payload: &[u8]) -> Result<Value, Rejection> {
    match any {
        Some(any) => {
            values::decode_exported(any, payload).map_err(|error| Rejection::invalid(error.0))
        }
        None => crate::messages::requests::decode_value(None, payload),
    }
}

fn duplicate(kind: &str, name: &str) -> Failure {
    Failure::Invalid(format!(
        "the export contains {kind} {name} twice; hint: export the session again"
    ))
}
