use snakepit_machine::{Answer, Body, Rejection, RejectionKind, SetVariable, SetVariables};
use snakepit_proto::bridge::{BatchSetVariablesRequest, BatchSetVariablesResponse, ErrorDetails};

use crate::failure::{Failure, request_id_reused};
use crate::messages::convert;
use crate::messages::requests::{decode_value, expected_version};
use crate::services::{Reply, Scope};

pub(crate) async fn handle(
    scope: Scope,
    request: BatchSetVariablesRequest,
) -> Reply<BatchSetVariablesResponse> {
    let mut versions = request.expected_versions;
    let mut binary = request.binary_updates;
    let updates = request.updates.into_iter().map(|(identifier, any)| {
        Ok(SetVariable {
            value: decode_value(Some(&any), &binary.remove(&identifier).unwrap_or_default()),
            rules_position: 0,
            expected_version: expected_version(versions.remove(&identifier).unwrap_or(0))?,
            identifier,
        })
    });
    let updates = updates.collect::<Result<Vec<_>, Failure>>()?;
    if let Some(identifier) = versions.keys().chain(binary.keys()).next() {
        return Err(Failure::Invalid(format!(
            "{identifier} has a version or a payload, but no value; hint: add it to updates"
        )));
    }
    let body = SetVariables {
        session_id: request.session_id,
        atomic: request.atomic,
        updates,
        metadata: request.metadata,
    };
    let (index, Answer::VariablesSet { versions, refused }) =
        scope.propose(Body::SetVariables(body)).await?
    else {
        return Err(request_id_reused());
    };
    let context = &scope.context;
    context.report_writes(|name| versions.get(name).copied());
    let mut response = BatchSetVariablesResponse {
        // False only if updates were refused and none was applied.
        success: refused.is_empty() || !versions.is_empty(),
        ..Default::default()
    };
    for (identifier, version) in versions {
        let version = convert::version(version);
        response.new_versions.insert(identifier, version);
    }
    for (identifier, rejection) in refused {
        let kind = rejection.kind.name().to_owned();
        response.error_kinds.insert(identifier.clone(), kind);
        let rejection = restored(&identifier, rejection);
        let details = rejection.details();
        let details = ErrorDetails {
            reason: details.reason.map_or("", |it| it.name()).into(),
            limit: details.limit.unwrap_or_default().into(),
            missing: details.missing.map_or("", |it| it.name()).into(),
        };
        response.error_details.insert(identifier.clone(), details);
        response.errors.insert(identifier, rejection.message);
    }
    Ok((index, response))
}

/// If the request was repeated, only the kind of each rejection is stored.
fn restored(identifier: &str, rejection: Rejection) -> Rejection {
    match rejection.kind {
        _ if !rejection.message.is_empty() => rejection,
        RejectionKind::NotFound => Rejection::no_variable(identifier),
        kind => Rejection::new(
            kind,
            "this update was rejected when the request was first sent; hint: send it with a new request id to see the reason",
        ),
    }
}
