//! Imports a session from an export.

use snakepit_machine::ImportSession;
use snakepit_proto::session::{ImportSessionRequest, ImportSessionResponse};

use self::contents::Contents;
use super::export_session::FORMAT;
use crate::failure::Failure;
use crate::messages::convert;
use crate::replica::is_sealed;
use crate::services::bridge::sessions::{default_ttl_s, session_config, ttl_ms};
use crate::services::{Reply, Scope};

mod contents;
mod steps;

/// The format version of a multi-part export.
const PART_FORMAT: u32 = 2;

/// The new session's provenance: the exported session, plus the position if a past state was exported.
fn imported_from(session_id: &str, position: u64) -> String {
    match position {
        0 => session_id.to_owned(),
        position => format!("{session_id}@{position}"),
    }
}

pub(crate) async fn import_session(
    mut scope: Scope,
    request: ImportSessionRequest,
) -> Reply<ImportSessionResponse> {
    let replica = scope.node.replica.clone();
    let export = request.export.ok_or_else(|| {
        Failure::Invalid("the export is missing; hint: send the response of ExportSession".into())
    })?;
    let part = steps::Part {
        is_first: export.part == 0,
        is_last: !export.more,
        import_id: request.import_id,
    };
    let format = match part.is_first && part.is_last {
        true => FORMAT,
        false => PART_FORMAT,
    };
    if export.format != format {
        return Err(Failure::Invalid(format!(
            "the export has format {}, this release reads {format}; hint: export the session with this release",
            export.format
        )));
    }
    let mut session_id = request.session_id;
    if session_id.is_empty() {
        session_id.clone_from(&export.session_id);
    }
    if session_id.chars().any(char::is_control) {
        let message =
            "session_id contains control characters; hint: use letters, digits and punctuation";
        return Err(Failure::Invalid(message.into()));
    }
    // Check access first, so that a request that will be denied can't create a key.
    scope.context.check_session(&session_id)?;
    if !export.subject.is_empty() && !is_sealed(&session_id) {
        return Err(Failure::Invalid(format!(
            "the exported session is sealed, but {session_id} would hold its values in plain text; hint: use an id that begins with sealed:"
        )));
    }
    let mut subject = request.subject;
    if is_sealed(&session_id) {
        if subject.is_empty() {
            subject.clone_from(&export.subject);
        }
        let subjects = &scope.node.subjects;
        subjects.subject_key(&scope.context, &subject).await?;
    }
    let value_bytes_max = replica.settings.limits.value_bytes_max;
    let contents = Contents::new(&export, value_bytes_max)?;
    let config = export.config.unwrap_or_default();
    let body = ImportSession {
        session_id: session_id.clone(),
        ttl_ms: ttl_ms(config.ttl_seconds, default_ttl_s(&replica.settings))?,
        config: session_config(&config)?,
        subject,
        variables: contents.variables,
        programs: contents.programs,
        imported_from: imported_from(&export.session_id, export.position),
        metadata: export.metadata,
    };
    let (variables, programs) = (body.variables.len() as u64, body.programs.len() as u64);
    let (index, import_id) = steps::import(&mut scope, body, contents.lists, part).await?;
    let response = ImportSessionResponse {
        session_id,
        variables: convert::to_wire_int(variables),
        programs: convert::to_wire_int(programs),
        import_id: if part.is_last { 0 } else { import_id },
    };
    Ok((index, response))
}
