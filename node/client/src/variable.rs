//! Typed variables of a session.

use std::collections::BTreeMap;

use serde_json::Value as Json;
use snakepit_machine::types::ANY;
use snakepit_machine::wording::MissingObject;
use snakepit_proto::bridge::{
    self, Dependency, bridge_service_client::BridgeServiceClient as Bridge,
};
use snakepit_proto::session::{self, sessions_client::SessionsClient as Sessions};
use snakepit_proto::times;

use crate::call::rpc;
use crate::error::{Result, check_success};
use crate::json::{any_from_json, any_to_json, anys_from_json, type_name_of};
use crate::optimization::Lock;
use crate::{Client, ClientError, Indexed, Page};

/// A variable.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Variable {
    /// `var_<name>_<n>`.
    pub id: String,
    /// Name, unique in the session.
    pub name: String,
    /// Name of the type; of the value if the variable accepts all types.
    pub type_name: String,
    /// The value. NaN and the infinities are strings, and bytes are `{"__snakepit_bytes__": "<base64>"}`.
    pub value: Json,
    /// Constraints, a JSON object or empty.
    pub constraints_json: String,
    /// Metadata.
    pub metadata: BTreeMap<String, String>,
    /// Version, which starts at 1 and increases with each value.
    pub version: u64,
    /// Time of the first registration, milliseconds since 1970.
    pub created_ms: u64,
    /// Time of the last value, milliseconds since 1970.
    pub updated_ms: u64,
    /// Access rules, a JSON object; empty if everyone has access.
    pub access_json: String,
    /// Lock of an optimization, if there is one.
    pub lock: Option<Lock>,
    /// Variables on which this one depends.
    pub dependencies: Vec<Dependency>,
    /// Variables that depend on this one.
    pub dependents: Vec<Dependency>,
}

impl TryFrom<bridge::Variable> for Variable {
    type Error = ClientError;

    fn try_from(answer: bridge::Variable) -> Result<Self> {
        Ok(Self {
            value: any_to_json(answer.value.as_ref(), &answer.binary_value)?,
            id: answer.id,
            name: answer.name,
            type_name: answer.r#type,
            constraints_json: answer.constraints_json,
            metadata: answer.metadata,
            version: version(answer.version),
            created_ms: times::millis(answer.created_at),
            updated_ms: times::millis(answer.last_updated_at),
            access_json: answer.access_control_json,
            lock: answer
                .optimization_status
                .filter(|lock| lock.optimizing)
                .map(Lock::from),
            dependencies: answer.dependencies,
            dependents: answer.dependents,
        })
    }
}

/// A variable to register.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Registration {
    /// Name.
    pub name: String,
    /// Name of the type, see `docs/reference/encoding.md`. With `any`, the variable accepts values of all types.
    pub type_name: String,
    /// First value.
    pub value: Json,
    /// Constraints, a JSON object or empty.
    pub constraints_json: String,
    /// Metadata.
    pub metadata: BTreeMap<String, String>,
    /// The access rules, a JSON object. If empty, an existing variable keeps its rules, and everyone has access to a
    /// new one.
    pub access_json: String,
}

/// A value to write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Assignment {
    /// Value.
    pub value: Json,
    /// Expected current version.
    pub expected_version: Option<u64>,
    /// Metadata that is added to the variable's metadata.
    pub metadata: BTreeMap<String, String>,
}

/// Several values to write with one request.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SetMany {
    /// Values, by id or name.
    pub values: BTreeMap<String, Json>,
    /// Expected current versions, by the same ids or names.
    pub expected_versions: BTreeMap<String, u64>,
    /// Metadata that is added to each variable.
    pub metadata: BTreeMap<String, String>,
    /// Whether to write either all values or none.
    pub atomic: bool,
}

/// The result of writing several values.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assigned {
    /// New versions, by id or name.
    pub versions: BTreeMap<String, u64>,
    /// Reasons for refused values, by id or name.
    pub refused: BTreeMap<String, String>,
}

impl Client {
    /// Register a variable, or register it again. Returns its version.
    pub async fn register_variable(
        &self,
        session: &str,
        registration: Registration,
    ) -> Result<Indexed<u64>> {
        let free_type = registration.type_name == ANY;
        let type_name = match free_type {
            true => type_name_of(&registration.value).to_owned(),
            false => registration.type_name,
        };
        let (value, payload) = any_from_json(&registration.value, Some(&type_name));
        let request = bridge::RegisterVariableRequest {
            session_id: session.to_owned(),
            name: registration.name,
            initial_value: Some(value),
            initial_binary_value: payload,
            r#type: type_name,
            constraints_json: registration.constraints_json,
            metadata: registration.metadata,
            access_control_json: registration.access_json,
            free_type,
        };
        let answer = self.write(request, rpc!(Bridge::register_variable)).await?;
        check_success(answer.success, &answer.error_message)?;
        Ok(answer.map(|answer| version(answer.version)))
    }

    /// Set the value of a variable, given by id or name. Returns the new version.
    ///
    /// # Errors
    ///
    /// `Conflict` if the variable does not have the expected version.
    pub async fn set_variable(
        &self,
        session: &str,
        identifier: &str,
        value: &Json,
        expected_version: Option<u64>,
    ) -> Result<Indexed<u64>> {
        let assignment = Assignment {
            value: value.clone(),
            expected_version,
            ..Default::default()
        };
        self.assign_variable(session, identifier, assignment).await
    }

    /// Like [`Client::set_variable`], with metadata.
    pub async fn assign_variable(
        &self,
        session: &str,
        identifier: &str,
        assignment: Assignment,
    ) -> Result<Indexed<u64>> {
        let (value, payload) = any_from_json(&assignment.value, None);
        let request = bridge::SetVariableRequest {
            session_id: session.to_owned(),
            variable_identifier: identifier.to_owned(),
            value: Some(value),
            binary_value: payload,
            expected_version: request_version(assignment.expected_version)?,
            metadata: assignment.metadata,
        };
        let answer = self.write(request, rpc!(Bridge::set_variable)).await?;
        check_success(answer.success, &answer.error_message)?;
        Ok(answer.map(|answer| version(answer.new_version)))
    }

    /// Set several variables with one request.
    pub async fn set_variables(&self, session: &str, many: SetMany) -> Result<Indexed<Assigned>> {
        let (updates, binary_updates) = anys_from_json(many.values);
        let expected = many.expected_versions.into_iter();
        let request = bridge::BatchSetVariablesRequest {
            session_id: session.to_owned(),
            updates,
            metadata: many.metadata,
            atomic: many.atomic,
            binary_updates,
            expected_versions: expected
                .map(|(name, version)| Ok((name, request_version(Some(version))?)))
                .collect::<Result<_>>()?,
        };
        let answer = self.write(request, rpc!(Bridge::set_variables)).await?;
        Ok(answer.map(|answer| {
            let versions = answer.new_versions.into_iter();
            Assigned {
                versions: versions.map(|(name, new)| (name, version(new))).collect(),
                refused: answer.errors,
            }
        }))
    }

    /// Get a variable by id or name.
    ///
    /// # Errors
    ///
    /// `NotFound` if the session or the variable does not exist.
    pub async fn get_variable(&self, session: &str, identifier: &str) -> Result<Indexed<Variable>> {
        let request = bridge::GetVariableRequest {
            session_id: session.to_owned(),
            variable_identifier: identifier.to_owned(),
            bypass_cache: false,
            allow_unsent: true,
        };
        let Indexed { value, index } = self.read(request, rpc!(Bridge::get_variable)).await?;
        let missing = || ClientError::not_found(MissingObject::Variable, identifier);
        let variable = value.variable.ok_or_else(missing)?;
        let value = self.whole_variable(session, variable).await?;
        Ok(Indexed { value, index })
    }

    /// Get several variables at the same log index. The keys are the requested ids and names. Variables that do not
    /// exist are left out.
    pub async fn get_variables(
        &self,
        session: &str,
        identifiers: &[&str],
    ) -> Result<Indexed<BTreeMap<String, Variable>>> {
        let request = bridge::BatchGetVariablesRequest {
            session_id: session.to_owned(),
            variable_identifiers: identifiers.iter().map(ToString::to_string).collect(),
            include_metadata: true,
            bypass_cache: false,
            allow_unsent: true,
        };
        let answer = self.read(request, rpc!(Bridge::get_variables)).await?;
        let (index, answer) = (answer.index, answer.value);
        if !answer.unsent_variables.is_empty() {
            return Err(ClientError::Exhausted(
                "the values exceed message_bytes_max together; hint: request less at once".into(),
            ));
        }
        let mut value = BTreeMap::new();
        for (identifier, variable) in answer.variables {
            value.insert(identifier, self.whole_variable(session, variable).await?);
        }
        Ok(Indexed { value, index })
    }

    /// List one page of the variables of a session, sorted by name. `pattern` is a glob pattern for the name; empty for
    /// all. With `page_size` 0, the node chooses the size.
    pub async fn list_variables(
        &self,
        session: &str,
        pattern: &str,
        page_size: u32,
        page_token: &str,
    ) -> Result<Indexed<Page<Variable>>> {
        let request = bridge::ListVariablesRequest {
            session_id: session.to_owned(),
            pattern: pattern.to_owned(),
            page_size: i32::try_from(page_size).unwrap_or(i32::MAX),
            page_token: page_token.to_owned(),
            ..Default::default()
        };
        let answer = self.read(request, rpc!(Bridge::list_variables)).await?;
        let (index, answer) = (answer.index, answer.value);
        let mut items = Vec::new();
        for variable in answer.variables {
            items.push(self.whole_variable(session, variable).await?);
        }
        let value = Page {
            items,
            next: answer.next_page_token,
        };
        Ok(Indexed { value, index })
    }

    /// Delete a variable, given by id or name.
    ///
    /// # Errors
    ///
    /// `NotFound` if the session or the variable does not exist.
    pub async fn delete_variable(&self, session: &str, identifier: &str) -> Result<Indexed<()>> {
        let request = bridge::DeleteVariableRequest {
            session_id: session.to_owned(),
            variable_identifier: identifier.to_owned(),
        };
        let answer = self.write(request, rpc!(Bridge::delete_variable)).await?;
        check_success(answer.success, &answer.error_message)?;
        Ok(answer.map(|_| ()))
    }

    /// Set the access rules of a variable: a JSON object as in `docs/operations/security.md`, or an empty text for no rules.
    ///
    /// # Errors
    ///
    /// `Denied` if the caller may not write the variable.
    pub async fn set_access(
        &self,
        session: &str,
        identifier: &str,
        rules_json: &str,
    ) -> Result<Indexed<()>> {
        let request = session::SetAccessRequest {
            session_id: session.to_owned(),
            variable_identifier: identifier.to_owned(),
            access_control_json: rules_json.to_owned(),
        };
        let answer = self.write(request, rpc!(Sessions::set_access)).await?;
        Ok(answer.map(|_| ()))
    }

    /// Make `from` depend on `to`. `kind` is `derives` (also if empty), `requires` or `relates`. An existing dependency
    /// gets the new kind.
    ///
    /// # Errors
    ///
    /// `Refused` if the dependency would create a cycle.
    pub async fn add_dependency(
        &self,
        session: &str,
        from: &str,
        to: &str,
        kind: &str,
    ) -> Result<Indexed<()>> {
        let request = bridge::AddDependencyRequest {
            session_id: session.to_owned(),
            from_variable: from.to_owned(),
            to_variable: to.to_owned(),
            dependency_type: kind.to_owned(),
        };
        let answer = self.write(request, rpc!(Bridge::add_dependency)).await?;
        check_success(answer.success, &answer.error_message)?;
        Ok(answer.map(|_| ()))
    }

    /// Remove the dependency of `from` on `to`. Returns false if there was none.
    pub async fn remove_dependency(
        &self,
        session: &str,
        from: &str,
        to: &str,
    ) -> Result<Indexed<bool>> {
        let request = session::RemoveDependencyRequest {
            session_id: session.to_owned(),
            from_variable: from.to_owned(),
            to_variable: to.to_owned(),
        };
        let answer = self.write(request, rpc!(Sessions::remove_dependency));
        Ok(answer.await?.map(|answer| answer.existed))
    }
}

/// Convert a version in a message.
pub(crate) fn version(number: i32) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

/// Convert a version for a request. `None` is 0, which accepts any version.
pub(crate) fn request_version(version: Option<u64>) -> Result<i32> {
    let Some(version) = version else {
        return Ok(0);
    };
    match i32::try_from(version) {
        Ok(number) if number > 0 => Ok(number),
        _ => Err(ClientError::Invalid(
            format!("there is no version {version}; hint: versions begin at 1").into(),
        )),
    }
}
