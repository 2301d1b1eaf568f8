//! Authorizes access to the metrics on the HTTP port. Health checks are public, and bypass this.

use std::sync::{Arc, OnceLock};

use hyper::HeaderMap;
use tonic::{Code, Status};

use super::users::Users;
use super::warnings::Refusals;
use super::{denied, take_token};
use crate::failure::unavailable;
use crate::listen::{Caller, Untrusted};
use crate::request::Permission;

/// Logged instead of the request's path, which is untrusted text.
const LISTENER: &str = "listen.http";

/// The gate of the HTTP port; cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct MetricsGate {
    /// Knows the users of tokens. Empty until the node is up.
    users: Arc<OnceLock<Arc<Users>>>,
    refusals: Arc<Refusals>,
}

impl MetricsGate {
    /// Accepts the tokens of users from now on.
    pub(crate) fn accept_tokens(&self, users: Arc<Users>) {
        // A node starts only once.
        let _ = self.users.set(users);
    }

    /// Check whether the sender of a request may read the metrics, and take the token from its headers.
    ///
    /// # Errors
    ///
    /// The status says why not, and what to do.
    pub(crate) async fn check(
        &self,
        caller: Caller,
        headers: &mut HeaderMap,
    ) -> Result<(), Status> {
        let result = self.authenticate(caller, headers).await;
        result.inspect_err(|status| self.refusals.report(LISTENER, status))
    }

    /// Local callers need no token, but if anyone sends one, it determines their access.
    async fn authenticate(&self, caller: Caller, headers: &mut HeaderMap) -> Result<(), Status> {
        let token = take_token(headers)?;
        let untrusted = caller.untrusted();
        match token {
            Some(token) if untrusted.is_none_or(Untrusted::may_send_token) => {
                let users = self.users.get().ok_or_else(starting)?;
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

fn starting() -> Status {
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
            (Caller::Anyone, "", Ok(())),
            (Caller::Node, "", Ok(())),
            (anonymous, "", refused),
            (plain, "", refused),
            // A node that starts does not know its users yet.
            (Caller::Anyone, "Bearer sp_ann_1", starting),
            (anonymous, "Bearer sp_ann_1", starting),
            (plain, "Bearer sp_ann_1", refused),
            (Caller::Anyone, "sp_ann_1", refused),
            // This is not for the node.
            (Caller::Anyone, "Basic YTpi", Ok(())),
            (anonymous, "Basic YTpi", refused),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("authorization", token.parse().unwrap());
            let result = gate.check(caller, &mut headers).await;
            let result = result.map_err(|status| status.code());
            assert_eq!(result, expected, "{caller:?} {token:?}");
            assert!(headers.is_empty(), "no later code can log the token");
        }
    }
}
