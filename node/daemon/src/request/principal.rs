//! Determines a request's principal: the name that its events record, and whether the node verified that name.

use snakepit_machine::Principal;

use super::RequestOptions;

/// Returns a request's principal. `node_user` is the Unix user who runs the node, if it only serves that user.
pub(crate) fn request_principal(options: &RequestOptions, node_user: Option<&str>) -> Principal {
    match (&options.call, &options.user) {
        (Some(call), _) => call.principal.clone(),
        (None, Some(user)) => user.principal(&options.principal),
        (None, None) => declared_principal(&options.principal, node_user),
    }
}

/// Returns the principal of a request that the node makes on somebody's behalf. Some records only have that caller's name.
pub(crate) fn internal_principal(principal: &Principal, node_user: Option<&str>) -> Principal {
    if principal.verified {
        return principal.clone();
    }
    declared_principal(&principal.name, node_user)
}

/// Returns the principal for a declared name. If the node only serves its own Unix user, the caller is verified as that
/// user, unless it declares a different name.
fn declared_principal(name: &str, node_user: Option<&str>) -> Principal {
    match node_user {
        Some(user) if name.is_empty() || name == user => Principal {
            name: user.to_owned(),
            verified: true,
        },
        _ => Principal {
            name: name.to_owned(),
            verified: false,
        },
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use snakepit_pool::CallContext;

    use super::super::VerifiedUser;
    use super::*;

    /// A request from a user whom the gate has verified.
    fn user(name: &str) -> RequestOptions {
        let user = VerifiedUser {
            name: name.to_owned(),
            ..VerifiedUser::default()
        };
        RequestOptions {
            user: Some(Arc::new(user)),
            ..RequestOptions::default()
        }
    }

    /// A request from a running tool that this principal called.
    fn tool(name: &str, verified: bool) -> RequestOptions {
        let name = name.to_owned();
        let call = CallContext {
            principal: Principal { name, verified },
            ..CallContext::default()
        };
        RequestOptions {
            call: Some(call),
            ..RequestOptions::default()
        }
    }

    #[test]
    fn each_kind_of_caller_has_its_principal() {
        let others = RequestOptions::default;
        // Columns: caller, request, the node's Unix user (if it serves no others), declared name, expected principal.
        #[rustfmt::skip]
        let callers = [
            ("node key", user("node-key"), None, "ann", "node-key/ann"),
            ("node key", user("node-key"), Some("ann"), "ann", "node-key/ann"),
            ("token", user("billing"), None, "", "billing"),
            ("token", user("billing"), Some("ann"), "ann", "billing/ann"),
            ("the user of the node", others(), Some("ann"), "", "ann"),
            ("the user of the node", others(), Some("ann"), "ann", "ann"),
            ("the user of the node", others(), Some("ann"), "bob", "bob (not verified)"),
            ("anybody", others(), None, "ann", "ann (not verified)"),
            ("tool", tool("billing", true), Some("ann"), "bob", "billing"),
            ("tool", tool("bob", false), Some("ann"), "ann", "bob (not verified)"),
        ];
        for (caller, request, node_user, declared, expected) in callers {
            let options = RequestOptions {
                principal: declared.to_owned(),
                ..request
            };
            let Principal { name, verified } = request_principal(&options, node_user);
            let mark = if verified { "" } else { " (not verified)" };
            assert_eq!(format!("{name}{mark}"), expected, "{caller}: {declared:?}");
        }
    }
}
