//! Requests of administrators about users.

use snakepit_machine::{Answer, Body, PutUser, RemoveUser, RowsExt as _};
use snakepit_proto::cluster::{
    ListUsersRequest, ListUsersResponse, PutUserRequest, PutUserResponse, RemoveUserRequest,
    RemoveUserResponse, User,
};
use snakepit_proto::transport::NodeKeys;

use crate::failure::{Failure, request_id_reused};
use crate::request::{INVITATION, VerifiedUser, role_names};
use crate::services::{Node, Reply, Scope};

pub(crate) async fn put(scope: Scope, mut request: PutUserRequest) -> Reply<PutUserResponse> {
    check(&request)?;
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
    Ok((index, PutUserResponse { expires_ms }))
}

/// The state machine does not know what the names of users and roles mean.
fn check(request: &PutUserRequest) -> Result<(), Failure> {
    let name = &request.name;
    if name == INVITATION && (request.roles.is_empty() || request.roles == [INVITATION]) {
        return Ok(());
    }
    // In the event log, a user with one of these names could be confused with others.
    if [INVITATION, VerifiedUser::NODE_KEY].contains(&name.as_str()) {
        return Err(Failure::Invalid(format!(
            "{name} is not allowed as a user name; hint: use a different one"
        )));
    }
    let roles = role_names();
    if let Some(unknown) = request
        .roles
        .iter()
        .find(|role| !roles.contains(&role.as_str()))
    {
        return Err(Failure::Invalid(format!(
            "there is no role {unknown:?}; hint: use {}",
            roles.join(", ")
        )));
    }
    if !request.sessions.is_empty() && request.roles != ["client"] {
        return Err(Failure::Invalid(format!(
            "user {name} cannot have session patterns, because every role except client can access all sessions; hint: grant only the client role, or omit the patterns"
        )));
    }
    Ok(())
}

pub(crate) async fn remove(scope: Scope, request: RemoveUserRequest) -> Reply<RemoveUserResponse> {
    let body = RemoveUser { name: request.name };
    let (index, existed) = scope.propose_done(Body::RemoveUser(body)).await?;
    Ok((index, RemoveUserResponse { existed }))
}

pub(crate) async fn list(scope: Scope, _: ListUsersRequest) -> Reply<ListUsersResponse> {
    let replica = &scope.node.replica;
    let barrier = replica.barrier(&scope.context).await?;
    let read = replica.read_blocking(|state| Ok(state.rows().users()?));
    let rows = read.await?;
    let users = rows.iter().map(|(name, row)| User {
        name: name.clone(),
        roles: row.roles.clone(),
        sessions: row.sessions.clone(),
        tokens_expire_ms: row.tokens.iter().map(|token| token.expires_ms).collect(),
    });
    let response = ListUsersResponse {
        users: users.collect(),
        public_key: public_key(&scope.node).await?,
    };
    Ok((barrier.index, response))
}

/// The public key for new connection strings; empty without a node key.
async fn public_key(node: &Node) -> Result<String, Failure> {
    let path = node.replica.settings.node.key.clone();
    if path.as_os_str().is_empty() {
        return Ok(String::new());
    }
    let loaded = tokio::task::spawn_blocking(move || NodeKeys::load(&path)).await;
    let keys = loaded.unwrap_or_else(|error| Err(std::io::Error::other(error)));
    let keys = keys.map_err(|error| Failure::Refused(error.to_string()))?;
    let newest = keys.public_keys().first().map(ToString::to_string);
    Ok(newest.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_rights_are_checked() {
        let check = |name: &str, roles: &str, sessions: &str| {
            let texts = |text: &str| text.split_whitespace().map(str::to_owned).collect();
            let request = PutUserRequest {
                name: name.into(),
                roles: texts(roles),
                sessions: texts(sessions),
                ..Default::default()
            };
            check(&request).map_err(|failure| failure.to_string())
        };
        for (name, roles, sessions) in [
            ("ann", "client", "team-a/*"),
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
        ] {
            let error = check(name, roles, sessions).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
