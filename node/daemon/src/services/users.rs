//! Admin requests that add, remove and list users.

use snakepit_machine::{Answer, Body, PutUser, RemoveUser, RowsExt as _};
use snakepit_proto::cluster::*;
use snakepit_proto::transport::NodeKeys;

use crate::failure::{Failure, request_id_reused};
use crate::request::{INVITATION_ROLE, VerifiedUser, role_names};
use crate::services::{Node, Reply, Scope};
use crate::tasks;

pub(crate) async fn put(scope: Scope, mut request: PutUserRequest) -> Reply<PutUserResponse> {
    validate_user(&request)?;
    request.roles.sort();
    request.roles.dedup();
    let body = PutUser {
        name: request.name,
        roles: request.roles,
        sessions: request.sessions,
        token_hash: request.token_hash.to_vec(),
        lifetime_ms: request.lifetime_ms,
    };
    let (index, Answer::UserPut { expires_ms }) = scope.propose(Body::PutUser(body)).await? else {
        return Err(request_id_reused());
    };
    scope.node.users.record_change(index);
    Ok((index, PutUserResponse { expires_ms }))
}

/// Validates user and role names, which mean nothing to the state machine.
fn validate_user(request: &PutUserRequest) -> Result<(), Failure> {
    let name = &request.name;
    if name == INVITATION_ROLE && (request.roles.is_empty() || request.roles == [INVITATION_ROLE]) {
        return Ok(());
    }
    // These names are reserved: in the event log, such a user would be mistaken for someone else.
    if [INVITATION_ROLE, VerifiedUser::NODE_KEY].contains(&name.as_str()) {
        return Err(Failure::Invalid(format!(
            "{name} is not allowed as a user name; hint: use a different one"
        )));
    }
    let roles = role_names();
    let is_unknown = |role: &&String| !roles.contains(&role.as_str());
    if let Some(unknown) = request.roles.iter().find(is_unknown) {
        return Err(Failure::Invalid(format!(
            "there is no role {unknown:?}; hint: use {}",
            roles.join(", ")
        )));
    }
    // Patterns never limit the sessions of a worker's calls, but they do limit what a fleet reaches as a client.
    let is_client = request.roles.iter().any(|role| role == "client");
    let obeys_patterns =
        |role: &String| role == "client" || role == "eraser" || (role == "worker" && is_client);
    let may_have_patterns = !request.roles.is_empty() && request.roles.iter().all(obeys_patterns);
    if !request.sessions.is_empty() && !may_have_patterns {
        return Err(Failure::Invalid(format!(
            "user {name} cannot have session patterns, because every role except client and eraser can access all sessions; hint: grant only these roles, or omit the patterns"
        )));
    }
    Ok(())
}

pub(crate) async fn remove(scope: Scope, request: RemoveUserRequest) -> Reply<RemoveUserResponse> {
    let body = RemoveUser { name: request.name };
    let (index, existed) = scope
        .propose_and_check_existed(Body::RemoveUser(body))
        .await?;
    scope.node.users.record_change(index);
    Ok((index, RemoveUserResponse { existed }))
}

pub(crate) async fn list(scope: Scope, _: ListUsersRequest) -> Reply<ListUsersResponse> {
    let read =
        scope.read_store(|state, _| Ok((state.rows().users()?, state.rows().token_lifetimes()?)));
    let (index, (rows, lifetimes)) = read.await?;
    let users = rows.iter().map(|(name, row)| User {
        name: name.clone(),
        roles: row.roles.clone(),
        sessions: row.sessions.clone(),
        tokens_expire_ms: row.tokens.iter().map(|token| token.expires_ms).collect(),
        lifetime_ms: lifetimes.get(name).copied().unwrap_or(0),
    });
    let response = ListUsersResponse {
        users: users.collect(),
        public_key: public_key(&scope.node).await?,
    };
    Ok((index, response))
}

/// The public key to put into new connection strings. Empty if there is no node key.
async fn public_key(node: &Node) -> Result<String, Failure> {
    let path = node.replica.settings.node.key.clone();
    if path.as_os_str().is_empty() {
        return Ok(String::new());
    }
    let loaded = tasks::spawn_blocking(move || NodeKeys::load(&path)).await;
    let keys = loaded.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    let keys = keys.map_err(|error| Failure::Refused(error.to_string()))?;
    let newest = keys.public_keys().first().map(ToString::to_string);
    Ok(newest.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_roles_are_validated() {
        let check = |name: &str, roles: &str, sessions: &str| {
            let texts = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let request = PutUserRequest {
                name: name.into(),
                roles: texts(roles),
                sessions: texts(sessions),
                ..Default::default()
            };
            validate_user(&request).map_err(|failure| failure.to_string())
        };
        for (name, roles, sessions) in [
            ("ann", "client", "team-a/*"),
            ("shop", "client worker", "chat-*"),
            ("ann", "admin auditor", ""),
            ("ann", "", ""),
        ] {
            assert_eq!(check(name, roles, sessions), Ok(()));
        }
        for (name, roles, sessions, reason) in [
            (
                "node-key",
                "admin",
                "",
                "node-key is not allowed as a user name",
            ),
            ("ann", "root", "", "auditor, worker, deployer, admin"),
            ("ann", "admin client", "a", "cannot have session patterns"),
            ("ann", "auditor", "a", "cannot have session patterns"),
            ("shop", "worker", "a", "cannot have session patterns"),
        ] {
            let error = check(name, roles, sessions).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
