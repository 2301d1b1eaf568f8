//! Programs: named documents of a session. With an empty session id, they belong to the cluster.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::Value as Json;
use snakepit_machine::wording::MissingObject;
use snakepit_proto::session::{self, sessions_client::SessionsClient as Sessions};
use snakepit_proto::times;

use crate::call::rpc;
use crate::error::Result;
use crate::json::{any_from_json, any_to_json};
use crate::session::seconds;
use crate::variable::{request_version, version};
use crate::{Client, ClientError, Indexed, Page};

/// A program.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Program {
    /// Id.
    pub id: String,
    /// Content.
    pub value: Json,
    /// Metadata.
    pub metadata: BTreeMap<String, String>,
    /// Version, which starts at 1 and increases with each value.
    pub version: u64,
    /// Time of creation, milliseconds since 1970.
    pub created_ms: u64,
    /// Time of the last change, milliseconds since 1970.
    pub updated_ms: u64,
    /// Time at which the program expires, milliseconds since 1970; 0 for a program of a session.
    pub expires_ms: u64,
}

/// Content and options of a program to write.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct PutProgram {
    /// Content.
    pub value: Json,
    /// Metadata, which replaces the existing metadata.
    pub metadata: BTreeMap<String, String>,
    /// Expected current version.
    pub expected_version: Option<u64>,
    /// Time until a program of the cluster expires after its last change, rounded up to seconds; `None` for the
    /// longest time that the cluster allows.
    pub ttl: Option<Duration>,
}

impl TryFrom<session::Program> for Program {
    type Error = ClientError;

    fn try_from(program: session::Program) -> Result<Self> {
        Ok(Self {
            value: any_to_json(program.value.as_ref(), &program.binary_value)?,
            id: program.program_id,
            metadata: program.metadata,
            version: version(program.version),
            created_ms: times::millis(program.created_at),
            updated_ms: times::millis(program.updated_at),
            expires_ms: times::millis(program.expires_at),
        })
    }
}

impl Client {
    /// Create or replace a program. Returns the new version.
    ///
    /// # Errors
    ///
    /// `Conflict` if the program does not have the expected version.
    pub async fn put_program(
        &self,
        session: &str,
        id: &str,
        put: PutProgram,
    ) -> Result<Indexed<u64>> {
        let (value, payload) = any_from_json(&put.value, None);
        let request = session::PutProgramRequest {
            session_id: session.to_owned(),
            program_id: id.to_owned(),
            value: Some(value),
            binary_value: payload,
            metadata: put.metadata,
            expected_version: request_version(put.expected_version)?,
            ttl_seconds: put.ttl.map_or(0, seconds),
        };
        let answer = self.write(request, rpc!(Sessions::put_program)).await?;
        Ok(answer.map(|answer| version(answer.version)))
    }

    /// Get a program.
    ///
    /// # Errors
    ///
    /// `NotFound` if the program or the session does not exist.
    pub async fn get_program(&self, session: &str, id: &str) -> Result<Indexed<Program>> {
        let request = session::GetProgramRequest {
            session_id: session.to_owned(),
            program_id: id.to_owned(),
        };
        let answer = self.read(request, rpc!(Sessions::get_program)).await?;
        answer.try_map(|answer| {
            let missing = || ClientError::not_found(MissingObject::Program, id);
            answer.program.ok_or_else(missing)?.try_into()
        })
    }

    /// List one page of programs, sorted by id. `pattern` is a glob pattern for the whole id; empty for all. With
    /// `page_size` 0, the node chooses the size.
    pub async fn list_programs(
        &self,
        session: &str,
        pattern: &str,
        page_size: u32,
        page_token: &str,
    ) -> Result<Indexed<Page<Program>>> {
        let request = session::ListProgramsRequest {
            session_id: session.to_owned(),
            pattern: pattern.to_owned(),
            page_size: i32::try_from(page_size).unwrap_or(i32::MAX),
            page_token: page_token.to_owned(),
        };
        let answer = self.read(request, rpc!(Sessions::list_programs)).await?;
        answer.try_map(|answer| {
            let items = answer.programs.into_iter().map(Program::try_from);
            let (items, next) = (items.collect::<Result<_>>()?, answer.next_page_token);
            Ok(Page { items, next })
        })
    }

    /// Delete a program. Returns false if it did not exist.
    pub async fn delete_program(&self, session: &str, id: &str) -> Result<Indexed<bool>> {
        let request = session::DeleteProgramRequest {
            session_id: session.to_owned(),
            program_id: id.to_owned(),
        };
        let answer = self.write(request, rpc!(Sessions::delete_program)).await?;
        Ok(answer.map(|answer| answer.existed))
    }
}
