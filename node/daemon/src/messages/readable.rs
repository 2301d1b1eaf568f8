//! The only way for a variable's value to leave a node. A [`Readable`] can only be obtained by passing the access
//! rules, and nothing else can decrypt or encode a value for a response.

use std::borrow::Cow;
use std::sync::Arc;

use prost_types::Any;
use snakepit_machine::access::{self, Action, Actor};
use snakepit_machine::types::ANY;
use snakepit_machine::{ListItems, Origin, Rejection, Rows, RowsExt as _, Value, VariableRow};
use snakepit_proto::values::{self, Arrays};

use crate::failure::Failure;
use crate::messages::decryptor::{Decryptor, program_aad, variable_aad};
use crate::request::{RequestContext, ResponseReads};

/// Who is reading, and how values are encoded for them.
#[derive(Clone, Debug)]
pub(crate) struct ViewContext {
    /// The time against which locks and sessions are checked for expiry, in Unix milliseconds.
    pub now_ms: u64,
    /// Maximum size of a list that is sent as one value, in bytes.
    pub value_bytes_max: u64,
    /// Maximum size of a response, in bytes.
    pub message_bytes_max: usize,
    arrays: Arrays,
    origin: Arc<Origin>,
    decryptor: Decryptor,
    /// Tracks the variables in the response, if it goes to a tool.
    response_reads: Option<ResponseReads>,
}

/// A value encoded for clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct EncodedValue {
    /// The value.
    pub any: Any,
    /// Its binary payload, or empty.
    pub payload: Vec<u8>,
    /// The variable's type. The bridge protocol doesn't have the type `any`, so it is replaced with the value's own type.
    pub type_name: String,
}

impl RequestContext {
    /// Creates the view for this request. `now_ms` is the cluster time, in Unix milliseconds.
    pub(crate) fn view(&self, now_ms: u64) -> ViewContext {
        ViewContext {
            now_ms,
            value_bytes_max: self.value_bytes_max,
            message_bytes_max: self.message_bytes_max,
            arrays: self.arrays,
            origin: self.origin.clone(),
            decryptor: Decryptor(self.keys.clone()),
            response_reads: self.response_reads.clone(),
        }
    }
}

impl ViewContext {
    /// Returns the requested format for embeddings and tensors.
    pub fn arrays(&self) -> Arrays {
        self.arrays
    }

    /// Fails unless a variable's access rules allow an action.
    pub fn check(&self, action: Action, row: &VariableRow) -> Result<(), Rejection> {
        self.check_all(action, &row.name, &[&row.access_json])
    }

    fn check_all(&self, action: Action, name: &str, rules: &[&str]) -> Result<(), Rejection> {
        let actor = Actor {
            principal: &self.origin.principal.name,
            tool: &self.origin.tool,
        };
        let check = |rules: &&str| access::check(rules, name, action, actor);
        rules.iter().try_for_each(check)
    }

    /// Grants access to a variable's values, if its rules let the caller read it.
    pub fn readable<'a>(
        &'a self,
        session_id: &'a str,
        row: &'a VariableRow,
    ) -> Result<Readable<'a>, Rejection> {
        self.readable_under(session_id, &row.name, &[&row.access_json])
    }

    /// Like [`Self::readable`], but every rule set in `rules` must allow the read.
    pub fn readable_under<'a>(
        &'a self,
        session_id: &'a str,
        name: &'a str,
        rules: &[&str],
    ) -> Result<Readable<'a>, Rejection> {
        self.allow(Action::Read, session_id, name, rules)
    }

    /// Like [`Self::readable_under`], for watching a variable.
    pub fn watchable_under<'a>(
        &'a self,
        session_id: &'a str,
        name: &'a str,
        rules: &[&str],
    ) -> Result<Readable<'a>, Rejection> {
        self.allow(Action::Watch, session_id, name, rules)
    }

    fn allow<'a>(
        &'a self,
        action: Action,
        session_id: &'a str,
        name: &'a str,
        rules: &[&str],
    ) -> Result<Readable<'a>, Rejection> {
        self.check_all(action, name, rules)?;
        Ok(Readable {
            view: self,
            session_id,
            name,
        })
    }

    /// Encodes a program's content and binary payload. Programs have no access rules.
    pub fn program(
        &self,
        session_id: &str,
        id: &str,
        value: &Value,
    ) -> Result<(Any, Vec<u8>), Failure> {
        let value = self.decryptor.open(&program_aad(session_id, id), value)?;
        Ok(values::encode(&value, value.type_name(), self.arrays))
    }
}

/// Looks up a variable by id or name. Fails if it doesn't exist.
pub(crate) fn find(
    rows: &(impl Rows + ?Sized),
    session_id: &str,
    identifier: &str,
) -> Result<Arc<VariableRow>, Failure> {
    let row = rows.variable(session_id, identifier)?;
    Ok(row.ok_or_else(|| Rejection::no_variable(identifier))?)
}

/// Proof that the caller may read a variable. Its methods decrypt and encode that variable's values.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Readable<'a> {
    view: &'a ViewContext,
    session_id: &'a str,
    name: &'a str,
}

impl<'a> Readable<'a> {
    pub fn view(&self) -> &'a ViewContext {
        self.view
    }

    pub fn session_id(&self) -> &'a str {
        self.session_id
    }

    /// Records that the response contains this version, for the call journal.
    pub fn note_read(&self, version: u64) {
        if let Some(response_reads) = &self.view.response_reads {
            response_reads.note(self.session_id, self.name, version);
        }
    }

    /// Decrypts a value, if it is sealed.
    pub fn open<'v>(&self, value: &'v Value) -> Result<Cow<'v, Value>, Failure> {
        match value {
            Value::Sealed(_) => {
                let aad = variable_aad(self.session_id, self.name);
                self.view.decryptor.open(&aad, value)
            }
            plain => Ok(Cow::Borrowed(plain)),
        }
    }

    /// Encodes a value for clients.
    pub fn value(&self, value: &Value, type_name: &str) -> Result<EncodedValue, Failure> {
        let value = self.open(value)?;
        let type_name = match type_name {
            ANY => value.type_name(),
            fixed => fixed,
        };
        let (any, payload) = values::encode(&value, type_name, self.view.arrays);
        Ok(EncodedValue {
            any,
            payload,
            type_name: type_name.to_owned(),
        })
    }

    /// Returns a value as JSON text, with its type name.
    pub fn text(&self, value: &Value) -> Result<(String, &'static str), Failure> {
        let value = self.open(value)?;
        Ok((values::to_json_text(&value), value.type_name()))
    }

    /// Returns list items as JSON text.
    pub fn item_texts(&self, items: ListItems) -> Result<Vec<String>, Failure> {
        self.view
            .decryptor
            .decrypt_items(self.session_id, self.name, items)
    }

    /// Encodes list items for clients.
    pub fn items(&self, items: ListItems) -> Result<Vec<Any>, Failure> {
        let texts = self.item_texts(items)?.into_iter();
        Ok(texts.map(values::from_item_text).collect())
    }

    /// Combines list items into a list value.
    pub fn list(&self, items: ListItems) -> Result<Value, Failure> {
        Ok(Value::List(join_items(&self.item_texts(items)?)))
    }
}

/// Joins JSON items into the text of an array.
pub(crate) fn join_items(items: &[String]) -> String {
    format!("[{}]", items.join(","))
}

#[cfg(test)]
mod tests {
    use std::path::{Path, PathBuf};

    fn sources(path: &Path) -> Vec<PathBuf> {
        match std::fs::read_dir(path) {
            Ok(entries) => entries
                .flat_map(|entry| sources(&entry.unwrap().path()))
                .collect(),
            Err(_) => vec![path.to_owned()],
        }
    }

    /// Unsealed values are ordinary row fields, so the compiler can't enforce this.
    #[test]
    fn services_encode_no_value_themselves() {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
        let parts = [
            "services",
            "replica",
            "jobs",
            "retention",
            "request",
            "ops/health",
            "messages/convert.rs",
        ];
        for file in parts.iter().flat_map(|part| sources(&source.join(part))) {
            let text = std::fs::read_to_string(&file).unwrap();
            for function in [
                "values::encode",
                "to_json_text",
                "from_item_text",
                "value_json(",
            ] {
                assert!(
                    !text.contains(function),
                    "{file:?} uses {function}; use a Readable"
                );
            }
        }
    }
}
