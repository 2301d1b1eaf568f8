//! The permissions that exist, and the roles that grant them. `gate::permissions` says which one each method needs.

use self::Permission::{
    Audit, Call, Erase, Grant, Join, List, Nothing, Observe, Offer, Operate, Read, Run, Write,
};

/// What a caller must be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Permission {
    /// No permission: health checks, and the schema.
    Nothing,
    /// Read sessions, variables and programs.
    Read,
    /// Change sessions, variables and programs.
    Write,
    /// Call tools, and submit and cancel jobs.
    Call,
    /// Offer tools.
    Offer,
    /// List the sessions that the caller may use, and their calls.
    List,
    /// See the subjects and the activity of all clients.
    Observe,
    /// Read all events and rows, regardless of the access rules of variables, and record backups of them.
    Audit,
    /// Run programs on the nodes.
    Run,
    /// Change members and leadership, take snapshots, archive events, control workers and read their output, pause jobs.
    Operate,
    /// Erase the data of a subject permanently.
    Erase,
    /// Manage users.
    Grant,
    /// Get the node key for a new node.
    Join,
    /// Only for other nodes of the cluster.
    Node,
}

/// The role of invitations.
pub(crate) const INVITATION: &str = "join";

/// The roles of users, and what each one allows.
#[rustfmt::skip]
const ROLES: [(&str, &[Permission]); 6] = [
    ("client", &[Read, Write, Call, List]),
    ("auditor", &[Read, List, Observe, Audit]),
    ("worker", &[Offer]),
    // Releases and their history are in the event log.
    ("deployer", &[Read, List, Observe, Audit, Run]),
    ("admin", &[Read, Write, Call, Offer, List, Observe, Audit, Run, Operate, Erase, Grant, Join]),
    (INVITATION, &[Join]),
];

/// The names of all roles that users can have.
pub(crate) fn role_names() -> Vec<&'static str> {
    let names = ROLES.iter().map(|(name, _)| *name);
    names.filter(|name| *name != INVITATION).collect()
}

/// Whether one of these roles has a permission.
pub(crate) fn is_allowed(roles: &[String], permission: Permission) -> bool {
    permission == Nothing
        || roles_with(permission).any(|name| roles.iter().any(|role| role == name))
}

/// The roles that have a permission.
pub(crate) fn roles_with(permission: Permission) -> impl Iterator<Item = &'static str> {
    let roles = ROLES.iter();
    let with_permission = roles.filter(move |(_, permissions)| permissions.contains(&permission));
    with_permission.map(|(name, _)| *name)
}
