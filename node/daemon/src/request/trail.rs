//! What the node's log says about a client's request if it is denied, or exports data.

use std::net::SocketAddr;
use std::sync::OnceLock;

use snakepit_machine::Principal;

use crate::telemetry::access::Access;

/// Describes a request. It outlives the request's context, which the handler consumes.
#[derive(Debug)]
pub(crate) struct Trail {
    pub principal: Principal,
    pub operation: &'static str,
    pub peer: Option<SocketAddr>,
    /// The first session that the request has asked for.
    pub session: OnceLock<String>,
}

impl Trail {
    pub(crate) fn access(&self) -> Access<'_> {
        let session = self.session.get().map_or("", String::as_str);
        Access {
            peer: self.peer,
            ..Access::by(&self.principal, self.operation, session)
        }
    }
}
