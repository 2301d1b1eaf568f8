//! A call with an idempotency key outlives its request, so the gate cannot end it when its user loses access.

use std::future::pending;
use std::time::Duration;

use snakepit_machine::RowsExt as _;

use super::Idempotency;
use crate::failure::invalid_data;
use crate::gate::may_call_tools;
use crate::replica::{RequestContext, VerifiedUser};

/// Time between two checks of a user.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Who has made a call with a token.
#[derive(Clone)]
pub(super) enum TokenUser {
    /// The user with this name.
    Direct(String),
    /// A tool, for a caller with this name. The caller may also be a Unix user.
    ThroughTool(String),
    /// The caller has sent no token.
    Nobody,
}

impl TokenUser {
    pub(super) fn of(context: &RequestContext) -> Self {
        let principal = &context.origin.principal;
        match (&context.call, &context.user) {
            (Some(_), _) if principal.verified => {
                let name = principal.name.split('/').next().unwrap_or_default();
                Self::ThroughTool(name.to_owned())
            }
            (None, Some(user)) if user.name != VerifiedUser::NODE_KEY => {
                Self::Direct(user.name.clone())
            }
            _ => Self::Nobody,
        }
    }
}

impl Idempotency {
    /// Returns when a user may no longer call tools with this session. A new token changes nothing.
    pub(super) async fn until_access_ends(&self, user: &TokenUser, session_id: &str) {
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
        let users = self
            .replica
            .read_blocking(|state| state.rows().users().map_err(invalid_data));
        let users = users.await.ok()?;
        let user = users.get(name).map(|row| VerifiedUser::of_row(name, row));
        Some(user.is_some_and(|user| may_call_tools(&user) && user.may_use(session_id)))
    }
}
