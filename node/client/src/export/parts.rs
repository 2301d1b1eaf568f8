//! Exports and imports sessions that are too large for one message.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use prost::Message as _;
use prost_types::Any;
use serde_json::value::RawValue;
use snakepit_machine::wording;
use snakepit_proto::bridge::Variable;
use snakepit_proto::session::{
    ExportSessionRequest, ImportSessionResponse, ListItems, SessionExport,
    sessions_client::SessionsClient as Sessions,
};
use tonic::Streaming;

use crate::call::rpc;
use crate::error::Result;
use crate::resumable::{Resumable, stream_of};
use crate::{Client, ClientError, Indexed};

/// Maximum size of an export that is imported with one request, in bytes. Nodes accept requests up to 64 MiB, unless their
/// settings say less.
const WHOLE_BYTES_MAX: usize = (64 << 20) - (4 << 10);
/// Maximum size of a part with several variables or programs, in bytes.
const PART_BYTES_MAX: usize = 4 << 20;
/// Format version of parts.
const PART_FORMAT: u32 = 2;

/// Export a session in parts, and join them.
pub(super) async fn export(
    client: &Client,
    request: ExportSessionRequest,
) -> Result<Indexed<SessionExport>> {
    let received = None;
    let mut exports = stream_of(client, Parts { request, received });
    let export = exports.next().await;
    let ended = || ClientError::Unavailable("the export ended early; hint: retry".into());
    let value = export.ok_or_else(ended)??;
    Ok(Indexed { value, index: 0 })
}

/// The parts of an export. If a node fails, another one sends them all again.
struct Parts {
    request: ExportSessionRequest,
    received: Option<SessionExport>,
}

impl Resumable for Parts {
    type Message = SessionExport;
    type Item = SessionExport;

    async fn open(&mut self, client: &Client) -> Result<Streaming<SessionExport>> {
        self.received = None;
        let request = self.request.clone();
        client
            .open_stream(request, rpc!(Sessions::export_parts))
            .await
    }

    fn receive(&mut self, mut part: SessionExport) -> Result<Option<SessionExport>> {
        let more = part.more;
        let lists = std::mem::take(&mut part.list_items);
        let mut export = match self.received.take() {
            None => part,
            Some(mut export) => {
                export.variables.extend(part.variables);
                export.programs.extend(part.programs);
                export
            }
        };
        for items in lists {
            add_items(&mut export.variables, items);
        }
        export.more = more;
        if more {
            self.received = Some(export);
            return Ok(None);
        }
        Ok(Some(export))
    }
}

/// Add more items to a list.
fn add_items(variables: &mut [Variable], more: ListItems) {
    let variable = variables
        .iter_mut()
        .rfind(|each| each.name == more.variable);
    let list = variable.and_then(|variable| variable.value.as_mut());
    if let (Some(list), Some(more)) = (list, more.items) {
        // Nodes write `[1,2]` without spaces.
        list.value.pop();
        if list.value.len() > 1 {
            list.value.push(b',');
        }
        list.value.extend(more.value.into_iter().skip(1));
    }
}

/// Import an export, in parts if it is large. If one fails, delete the session. Without this, it would end after some
/// minutes.
pub(super) async fn import(
    client: &Client,
    id: &str,
    export: SessionExport,
) -> Result<Indexed<ImportSessionResponse>> {
    let first = match export.encoded_len() <= WHOLE_BYTES_MAX {
        true => client.import_part(id, export.clone(), 0).await,
        false => import_parts(client, id, split(export.clone(), PART_BYTES_MAX)).await,
    };
    let refusal = first.as_ref().err().map(ClientError::message);
    let Some(limit) = refusal.and_then(wording::message_bytes_max) else {
        return first;
    };
    let mut client = client.clone();
    if !client.request_id.is_empty() {
        client.request_id.push_str("/smaller");
    }
    match split(export, limit / 2) {
        parts if parts.len() > 1 => import_parts(&client, id, parts).await,
        _ => first,
    }
}

async fn import_parts(
    client: &Client,
    id: &str,
    parts: Vec<SessionExport>,
) -> Result<Indexed<ImportSessionResponse>> {
    let mut imported: Option<Indexed<ImportSessionResponse>> = None;
    for part in parts {
        let mut sender = client.clone();
        if part.part > 0 && !client.request_id.is_empty() {
            // With the id of the first part, a node would take it for a repeated request.
            sender.request_id = format!("{}/part-{}", client.request_id, part.part);
        }
        let import_id = imported.as_ref().map_or(1, |earlier| earlier.import_id);
        let next = sender.import_part(id, part, import_id).await;
        imported = Some(match (imported, next) {
            (None, first) => first?,
            (Some(earlier), Ok(mut next)) => {
                next.value.variables += earlier.variables;
                next.value.programs += earlier.programs;
                next
            }
            // The session belongs to another import now.
            (Some(_), Err(error @ ClientError::AlreadyExists(_))) => return Err(error),
            (Some(earlier), Err(error)) => {
                let client = client.clone().with_request_id("");
                // Chats with this id are older than the import.
                let deletion = crate::Deletion {
                    force: true,
                    keep_chats: true,
                };
                let _ = client.end_session(&earlier.session_id, deletion).await;
                return Err(error);
            }
        });
    }
    imported.ok_or_else(|| ClientError::Invalid("the export has no parts".into()))
}

/// Divide an export. Only a part with one variable or program can be larger than `bytes_max`.
fn split(mut export: SessionExport, bytes_max: usize) -> Vec<SessionExport> {
    let variables = std::mem::take(&mut export.variables);
    let programs = std::mem::take(&mut export.programs);
    export.format = PART_FORMAT;
    let mut requests = Requests {
        parts: vec![export.clone()],
        empty: export,
        bytes: 0,
        bytes_max,
    };
    for mut variable in dependencies_first(variables) {
        let lists = cut_list(&mut variable, bytes_max);
        let part = requests.next(variable.encoded_len());
        part.variables.push(variable);
        for items in lists {
            let part = requests.next(items.encoded_len());
            part.list_items.push(items);
        }
    }
    for program in programs {
        let part = requests.next(program.encoded_len());
        part.programs.push(program);
    }
    let mut parts = requests.parts;
    for (number, part) in (0..).zip(&mut parts) {
        part.part = number;
        part.more = true;
    }
    if let Some(last) = parts.last_mut() {
        last.more = false;
    }
    parts
}

/// Take the items of a list that is too large for one part.
fn cut_list(variable: &mut Variable, bytes_max: usize) -> Vec<ListItems> {
    let Some(list) = &mut variable.value else {
        return Vec::new();
    };
    let is_list = list.type_url.rsplit(['/', '.']).next() == Some("list");
    if !is_list || list.value.len() <= bytes_max {
        return Vec::new();
    }
    // A node refuses what is not a list.
    let Ok(items) = serde_json::from_slice::<Vec<&RawValue>>(&list.value) else {
        return Vec::new();
    };
    let mut texts = vec![String::new()];
    for item in items {
        let last = texts.len() - 1;
        if texts[last].len() + item.get().len() > bytes_max {
            texts.push(String::new());
        }
        let last = texts.len() - 1;
        let text = &mut texts[last];
        text.push(if text.is_empty() { '[' } else { ',' });
        text.push_str(item.get());
    }
    let lists = texts.into_iter().filter(|text| !text.is_empty());
    let lists = lists.map(|text| ListItems {
        variable: variable.name.clone(),
        items: Some(Any {
            type_url: list.type_url.clone(),
            value: (text + "]").into_bytes(),
        }),
    });
    let lists = lists.collect();
    list.value = b"[]".to_vec();
    lists
}

struct Requests {
    parts: Vec<SessionExport>,
    /// A part without variables and programs.
    empty: SessionExport,
    /// Size of the last part.
    bytes: usize,
    bytes_max: usize,
}

impl Requests {
    /// The part for something of this size.
    fn next(&mut self, bytes: usize) -> &mut SessionExport {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            self.bytes = bytes;
            self.parts.push(self.empty.clone());
        }
        let last = self.parts.len() - 1;
        &mut self.parts[last]
    }
}

/// Sort variables so that each one follows those that it depends on. Variables on a cycle come last, and nodes refuse
/// them.
fn dependencies_first(variables: Vec<Variable>) -> Vec<Variable> {
    let order = order(&variables);
    let mut variables: Vec<_> = variables.into_iter().map(Some).collect();
    let sorted = order.into_iter();
    sorted.filter_map(|index| variables[index].take()).collect()
}

fn order(variables: &[Variable]) -> Vec<usize> {
    let names = variables.iter().map(|variable| variable.name.as_str());
    let indexes: BTreeMap<_, _> = names.zip(0_usize..).collect();
    let mut dependents = vec![Vec::new(); variables.len()];
    // The number of dependencies of each variable that are not in the order yet.
    let mut missing = vec![0; variables.len()];
    for (from, variable) in variables.iter().enumerate() {
        for dependency in &variable.dependencies {
            if let Some(&to) = indexes.get(dependency.variable.as_str()) {
                dependents[to].push(from);
                missing[from] += 1;
            }
        }
    }
    let all = 0..variables.len();
    let mut order: Vec<_> = all.clone().filter(|index| missing[*index] == 0).collect();
    let mut next = 0;
    while next < order.len() {
        for from in &dependents[order[next]] {
            missing[*from] -= 1;
            if missing[*from] == 0 {
                order.push(*from);
            }
        }
        next += 1;
    }
    order.extend(all.filter(|index| missing[*index] > 0));
    order
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::Dependency;
    use snakepit_proto::session::Program;

    use super::*;

    fn variable(name: &str, depends_on: &[&str]) -> Variable {
        let dependencies = depends_on.iter().map(|to| Dependency {
            variable: (*to).to_owned(),
            kind: "derives".to_owned(),
        });
        Variable {
            name: name.to_owned(),
            constraints_json: "x".repeat(100),
            dependencies: dependencies.collect(),
            ..Variable::default()
        }
    }

    fn names(variables: &[Variable]) -> Vec<&str> {
        variables
            .iter()
            .map(|variable| variable.name.as_str())
            .collect()
    }

    #[test]
    fn large_exports_are_split_in_the_order_of_their_dependencies() {
        let export = SessionExport {
            format: 1,
            session_id: "s".into(),
            variables: vec![
                variable("a", &["c"]),
                variable("b", &[]),
                variable("c", &["d"]),
                variable("d", &[]),
            ],
            programs: vec![Program {
                program_id: "p".into(),
                ..Program::default()
            }],
            ..SessionExport::default()
        };
        let parts = split(export, 250);
        let parts: Vec<_> = parts
            .iter()
            .map(|part| {
                assert_eq!((part.format, part.session_id.as_str()), (2, "s"));
                let programs = part.programs.len();
                (part.part, part.more, names(&part.variables), programs)
            })
            .collect();
        let expected = [(0, true, vec!["b", "d"], 0), (1, false, vec!["c", "a"], 1)];
        assert_eq!(parts, expected);
    }

    #[test]
    fn a_long_list_is_divided_and_joined() {
        let text = r#"["a,]", [1, 2], {"b": 3.0}, 4]"#;
        let value = Any {
            type_url: "type.googleapis.com/snakepit.list".into(),
            value: text.into(),
        };
        let list = Variable {
            value: Some(value.clone()),
            ..variable("l", &[])
        };
        let mut whole = list.clone();
        assert_eq!(cut_list(&mut whole, 100), []);
        assert_eq!(whole, list);

        let mut cut = list;
        let parts = cut_list(&mut cut, 14);
        let texts = parts.iter().map(|part| {
            assert_eq!(part.variable, "l");
            String::from_utf8(part.items.clone().unwrap().value).unwrap()
        });
        let expected = [r#"["a,]",[1, 2]]"#, r#"[{"b": 3.0},4]"#];
        assert_eq!(texts.collect::<Vec<_>>(), expected);
        let mut variables = [cut];
        for part in parts {
            add_items(&mut variables, part);
        }
        let joined = variables[0].value.clone().unwrap().value;
        assert_eq!(joined, br#"["a,]",[1, 2],{"b": 3.0},4]"#);
    }

    #[test]
    fn cycles_come_last() {
        let cyclic = [
            variable("a", &["b"]),
            variable("b", &["a"]),
            variable("c", &["a"]),
            variable("d", &["missing"]),
        ];
        assert_eq!(order(&cyclic), [3, 0, 1, 2]);
    }
}
