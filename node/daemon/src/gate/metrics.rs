//! Authorizes access to the metrics on the HTTP port. Health checks are public and bypass this gate.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use hyper::HeaderMap;
use tonic::{Code, Status};

use super::users::{TokenHash, Users};
use super::{denied, take_token};
use crate::failure::unavailable;
use crate::listen::{Caller, Untrusted};
use crate::request::Permission;
use crate::telemetry::access::Access;

/// Logged instead of the request's path, which is untrusted text.
const LISTENER: &str = "listen.http";

/// The gate for the HTTP port. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetricsGate {
    /// Resolves tokens to users. Unset until the node has started.
    users: Arc<OnceLock<Arc<Users>>>,
}

impl MetricsGate {
    /// Starts accepting user tokens.
    pub(crate) fn enable_tokens(&self, users: Arc<Users>) {
        // This is only called once, at startup.
        let _ = self.users.set(users);
    }

    /// Checks that the caller may read the metrics, and removes the token from the headers.
    ///
    /// # Errors
    ///
    /// Returns a status with the reason for the rejection and a hint.
    pub(crate) async fn check(
        &self,
        caller: Caller,
        peer: Option<SocketAddr>,
        headers: &mut HeaderMap,
    ) -> Result<(), Status> {
        let record = |user: &str, status: &Status| {
            Access::at_gate(user, LISTENER, peer).record_error(status)
        };
        let token = take_token(headers).inspect_err(|status| record("", status))?;
        let result = self.authenticate(caller, token).await;
        result.inspect_err(|status| match self.users.get().zip(token) {
            Some((users, token)) => record(&users.name_of(token), status),
            None => record("", status),
        })
    }

    /// Trusted callers need no token, but a caller who sends one is limited to its permissions.
    async fn authenticate(&self, caller: Caller, token: Option<TokenHash>) -> Result<(), Status> {
        let untrusted = caller.untrusted();
        match token {
            Some(token) if untrusted.is_none_or(Untrusted::may_send_token) => {
                let users = self.users.get().ok_or_else(starting_status)?;
                users.find(token, Permission::Observe).await.map(drop)
            }
            _ if untrusted.is_none() => Ok(()),
            _ => Err(denied(
                Code::Unauthenticated,
                "other machines may read only /livez and /readyz without a token; hint: use https, and send the token of a user with the auditor role in the header `authorization: Bearer TOKEN`",
            )),
        }
    }
}

fn starting_status() -> Status {
    unavailable("the node is starting and has not loaded its users yet; hint: retry")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn untrusted_callers_need_a_token_and_encryption() {
        let gate = MetricsGate::default();
        let [anonymous, plain] =
            [Untrusted::Anonymous, Untrusted::Plaintext].map(Caller::Untrusted);
        let (refused, starting) = (Err(Code::Unauthenticated), Err(Code::Unavailable));
        for (caller, token, expected) in [
            (Caller::TrustedAnonymous, "", Ok(())),
            (Caller::Node, "", Ok(())),
            (anonymous, "", refused),
            (plain, "", refused),
            // A starting node hasn't loaded its users yet.
            (Caller::TrustedAnonymous, "Bearer sp_ann_1", starting),
            (anonymous, "Bearer sp_ann_1", starting),
            (plain, "Bearer sp_ann_1", refused),
            (Caller::TrustedAnonymous, "sp_ann_1", refused),
            // These credentials are meant for a proxy, so the node ignores them.
            (Caller::TrustedAnonymous, "Basic YTpi", Ok(())),
            (anonymous, "Basic YTpi", refused),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("authorization", token.parse().unwrap());
            let result = gate.check(caller, None, &mut headers).await;
            let result = result.map_err(|status| status.code());
            assert_eq!(result, expected, "{caller:?} {token:?}");
            assert!(headers.is_empty(), "no later code can log the token");
        }
    }
}
