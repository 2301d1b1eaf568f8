//! Detects when the user behind a running call loses access. The gate does this for ordinary requests, but a call with
//! an idempotency key outlives its request.

use std::future::pending;
use std::time::Duration;

use snakepit_machine::RowsExt as _;
use snakepit_storage::StateStore;

use crate::calls::Router;
use crate::request::{Permission, RequestContext, VerifiedUser};

/// How often to check the user's permissions.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The user on whose token a call runs.
#[derive(Clone)]
pub(super) enum TokenUser {
    /// This user made the call.
    Direct(String),
    /// A tool made the call on behalf of this name, which may also be a Unix user without a token.
    ThroughTool(String),
    /// The caller sent no token.
    Anonymous,
}

impl TokenUser {
    pub(super) fn from_context(context: &RequestContext) -> Self {
        let principal = &context.origin.principal;
        match (&context.call, &context.user) {
            (Some(_), _) if principal.verified => {
                let name = principal.name.split('/').next().unwrap_or_default();
                Self::ThroughTool(name.to_owned())
            }
            (None, Some(user)) if user.name != VerifiedUser::NODE_KEY => {
                Self::Direct(user.name.clone())
            }
            _ => Self::Anonymous,
        }
    }
}

impl Router {
    /// Completes once the user may no longer call tools in this session. Rotating the user's token doesn't count.
    pub(super) async fn until_revoked(&self, user: &TokenUser, session_id: &str) {
        let name = match user {
            TokenUser::Direct(name) => name,
            TokenUser::ThroughTool(name) if self.may_call(name, session_id).await == Some(true) => {
                name
            }
            _ => return pending().await,
        };
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.may_call(name, session_id).await == Some(false) {
                return;
            }
        }
    }

    /// `None` if the users cannot be read.
    async fn may_call(&self, name: &str, session_id: &str) -> Option<bool> {
        let read = |state: &StateStore| Ok(state.rows().users()?);
        let users = self.replica.read_blocking(read).await.ok()?;
        let user = users.get(name).map(|row| VerifiedUser::from_row(name, row));
        Some(user.is_some_and(|user| user.can(Permission::Call) && user.may_use(session_id)))
    }
}
