//! Routes that read and register variables.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use snakepit_client::find_unused_constraint;
use snakepit_machine::RowsExt as _;
use snakepit_proto::bridge::{
    self, GetVariableRequest, ListVariablesRequest, RegisterVariableRequest,
};
use snakepit_proto::session::ReadListRequest;

use super::{Limit, Paged, Problem, Result, Time, Value, WithEtag, non_default, page};
use crate::services::bridge::reads::{get_variable, list_variables};
use crate::services::bridge::writes::{create_variable, register_variable};
use crate::services::sessions::read_list::read_list;
use crate::web::api::caller::{Caller, IF_NONE_MATCH};
use crate::web::api::condition::is_create_only;
use crate::web::api::etag::{EtagCodec, matches_any};
use crate::web::api::input::Body;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct VariableQuery {
    pub(super) session: String,
    pub(super) name: String,
}

#[derive(Serialize, JsonSchema)]
pub(super) struct Variable {
    name: String,
    /// Omitted if the value was not requested, was deleted, or is a long list.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    long_list: Option<LongList>,
    /// Send this with `value` to write the value back exactly.
    r#type: String,
    /// The element type of an embedding or tensor. Send it back with `type`.
    #[serde(skip_serializing_if = "Option::is_none")]
    dtype: Option<String>,
    version: i32,
    /// Identifies this version in `If-Match` and in commits.
    etag: String,
    updated_at: Option<Time>,
    metadata: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    constraints: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    access: Option<Value>,
}

/// A list that is too large for one response. Read its items from `/v1/items`.
#[derive(Serialize, JsonSchema)]
pub(super) struct LongList {
    length: u64,
    /// Pass this as `at` to read this version.
    at: u64,
}

impl Variable {
    pub(super) fn new(variable: bridge::Variable, etags: EtagCodec) -> Result<Self> {
        let value = variable
            .value
            .map(|value| Value::with_dtype(&value, &variable.binary_value));
        let (value, dtype) = value.transpose()?.unzip();
        let at = variable.unsent_position;
        Ok(Self {
            name: variable.name,
            value,
            dtype: dtype.flatten(),
            long_list: non_default(variable.unsent_items).map(|length| LongList { length, at }),
            r#type: variable.r#type,
            version: variable.version,
            etag: etags.etag(&variable.id, variable.version),
            updated_at: Time::from_timestamp(variable.last_updated_at),
            metadata: variable.metadata,
            constraints: Value::from_optional_json(variable.constraints_json)?,
            access: Value::from_optional_json(variable.access_control_json)?,
        })
    }
}

/// A variable's state after a write.
#[derive(Default, Serialize, JsonSchema)]
pub(super) struct Written {
    /// Omitted if nothing changed.
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    etag: Option<String>,
    /// The new value after `add`, if you have permission to read it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) sum: Option<Value>,
    /// The new length after a list operation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) length: Option<u64>,
    /// The removed items, if you set `return_removed`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) removed: Option<Vec<Value>>,
}

impl Written {
    pub(super) fn new(variable_id: &str, version: i32, etags: EtagCodec) -> Self {
        let version = non_default(version);
        Self {
            version,
            etag: version.map(|version| etags.etag(variable_id, version)),
            ..Self::default()
        }
    }

    pub(super) fn with_etag(self) -> WithEtag<Self> {
        WithEtag {
            etag: self.etag.clone(),
            body: Some(self),
        }
    }
}

pub(super) async fn get(
    mut caller: Caller,
    query: VariableQuery,
    (): (),
) -> Result<WithEtag<Variable>> {
    caller.request_raw_arrays();
    let request = GetVariableRequest {
        session_id: query.session.clone(),
        variable_identifier: query.name,
        bypass_cache: false,
        allow_unsent: true,
    };
    let response = caller.read(request, get_variable).await?;
    let variable = Variable::new(response.variable.unwrap_or_default(), caller.etags)?;
    let is_cached = caller.header(IF_NONE_MATCH)?.is_some_and(|etags| {
        matches_any(&variable.etag, etags)
            && (etags == "*" || !has_newer_rules(&caller, &query.session, &variable.name))
    });
    Ok(WithEtag {
        etag: Some(variable.etag.clone()),
        body: (!is_cached).then_some(variable),
    })
}

/// Whether the access rules may have changed since the version was written. The ETag doesn't cover them.
fn has_newer_rules(caller: &Caller, session_id: &str, name: &str) -> bool {
    let rows = caller.api.node.replica.state.rows();
    let row = rows.variable_named(session_id, name).ok().flatten();
    row.is_none_or(|row| row.rules_position > row.position())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ListQuery {
    session: String,
    /// Glob pattern for the whole name, with `*` and `?`.
    #[serde(default)]
    pattern: String,
    #[serde(default)]
    without_values: bool,
    #[serde(default)]
    limit: Limit,
    /// The `next_page` value from the previous page.
    #[serde(default)]
    page: String,
}

pub(super) async fn list(mut caller: Caller, query: ListQuery, (): ()) -> Paged<Variable> {
    caller.request_raw_arrays();
    let request = ListVariablesRequest {
        session_id: query.session,
        pattern: query.pattern,
        page_size: query.limit.0.into(),
        page_token: query.page,
        without_values: query.without_values,
    };
    let listing = caller.read(request, list_variables).await?;
    let convert = |variable| Variable::new(variable, caller.etags);
    let variables = listing.variables.into_iter().map(convert);
    page(variables, listing.next_page_token)
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewVariable {
    /// The variable's type, such as `float`, `string`, `choice` or `any`. To set only the value, use PUT.
    r#type: String,
    value: Value,
    /// The element type of an embedding or tensor, as returned by a read.
    dtype: Option<String>,
    /// Constraints on the value, such as `{"min": 0, "max": 1}`.
    constraints: Option<Value>,
    /// Who may read, write and watch the variable.
    access: Option<Value>,
    metadata: Option<BTreeMap<String, String>>,
}

pub(super) async fn register(
    caller: Caller,
    query: VariableQuery,
    Body(new): Body<NewVariable>,
) -> Result<WithEtag<Written>> {
    let text =
        |document: Option<Value>| document.map_or_else(String::new, |json| json.text().into());
    let constraints_json = text(new.constraints);
    if let Some(problem) = find_unused_constraint(&new.r#type, &constraints_json) {
        return Err(Problem::invalid(problem));
    }
    let etags = caller.etags;
    let dtype = new.dtype.as_deref();
    let name = dtype.and(Some(new.r#type.as_str()));
    let mut bytes_left = caller.api.node.replica.settings.limits.change_bytes_max;
    let (value, payload) = new.value.to_typed_proto(name, dtype, &mut bytes_left)?;
    let request = RegisterVariableRequest {
        session_id: query.session.clone(),
        name: query.name,
        r#type: new.r#type,
        initial_value: Some(value),
        initial_binary_value: payload,
        constraints_json,
        access_control_json: text(new.access),
        metadata: new.metadata.unwrap_or_default(),
        free_type: false,
    };
    let session = &query.session;
    let response = match is_create_only(&caller)? {
        true => caller.write(session, request, create_variable).await?,
        false => caller.write(session, request, register_variable).await?,
    };
    let mut written = Written::new(&response.variable_id, response.version, etags);
    written.etag.take_if(|_| response.variable_id.is_empty());
    Ok(written.with_etag())
}

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ItemsQuery {
    session: String,
    name: String,
    /// Start with the last item and read all pages from the same version. Otherwise, a change between pages causes a conflict.
    #[serde(default)]
    newest_first: bool,
    /// Number of items to skip.
    #[serde(default)]
    skip: u64,
    /// With `newest_first`, the version to read, as given in `long_list`.
    #[serde(default)]
    at: u64,
    #[serde(default)]
    limit: Limit,
    /// The `next_page` value from the previous page.
    #[serde(default)]
    page: String,
}

pub(super) async fn items(caller: Caller, query: ItemsQuery, (): ()) -> Paged<Value> {
    let mut request = ReadListRequest {
        session_id: query.session,
        variable_identifier: query.name,
        from: query.skip,
        limit: query.limit.0.into(),
        newest_first: query.newest_first,
        at_position: query.at,
        page_token: String::new(),
    };
    // When paging forwards, the token holds the number of items before the page and the list's ETag.
    let mut first_page_etag = None;
    let token = query.page.split_once('-');
    match token.map(|(from, tag)| (from.parse(), tag)) {
        Some((Ok(from), tag)) if !query.newest_first => {
            (request.from, first_page_etag) = (from, Some(tag))
        }
        _ => request.page_token.clone_from(&query.page),
    }
    let from = request.from;
    let mut list_page = caller.read(request, read_list).await?;
    let tag = caller.etags.etag(&list_page.variable_id, list_page.version);
    if first_page_etag.is_some_and(|first| !matches_any(&tag, first)) {
        let message = "the list has changed since the first page; hint: start over, or use newest_first=true, which \
            reads all pages from one version";
        return Err(Problem::conflict(message));
    }
    let end = from.saturating_add(list_page.items.len() as u64);
    if !query.newest_first && end < list_page.length {
        list_page.next_page_token = format!("{end}-{}", tag.trim_matches('"'));
    }
    let items = Value::items(&list_page.items)?;
    page(items.into_iter().map(Ok), list_page.next_page_token)
}
