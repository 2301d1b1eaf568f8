//! The permission that each method of the API needs, and the permissions of each role. Methods that are not in the
//! table are refused.

/// What a caller must be allowed to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Permission {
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

use Permission::{
    Audit, Call, Erase, Grant, Join, List, Node, Nothing, Observe, Offer, Operate, Read, Run, Write,
};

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

/// The methods of each service, by the permission that they need.
#[rustfmt::skip]
const METHODS: [(&str, Permission, &[&str]); 29] = [
    ("grpc.health.v1.Health", Nothing, &["Check", "Watch"]),
    ("grpc.reflection.v1.ServerReflection", Nothing, &["ServerReflectionInfo"]),
    ("snakepit.bridge.BridgeService", Call, &["ExecuteElixirTool", "ExecuteStreamingTool", "ExecuteTool"]),
    ("snakepit.bridge.BridgeService", Read, &[
        "GetExposedElixirTools", "GetSession", "GetVariable", "GetVariableHistory", "GetVariables", "ListVariables",
        "Ping", "WatchVariables",
    ]),
    ("snakepit.bridge.BridgeService", Observe, &["StreamTelemetry"]),
    ("snakepit.bridge.BridgeService", Write, &[
        "AddDependency", "CleanupSession", "DeleteVariable", "Heartbeat", "InitializeSession", "RegisterTools",
        "RegisterVariable", "RollbackVariable", "SetVariable", "SetVariables", "StartOptimization",
        "StopOptimization",
    ]),
    ("snakepit.cluster.v1.Audit", Audit, &[
        "Digest", "GetCheckpoint", "ListBases", "ListSegments", "LogBackup", "ProveConsistency", "ProveInclusion",
        "ReadBase", "ReadEvents", "ReadRows",
    ]),
    ("snakepit.cluster.v1.Audit", Operate, &["ArchiveEvents"]),
    ("snakepit.cluster.v1.Cluster", Operate, &[
        "ChangeNodes", "ControlWorkers", "DescribeNode", "Initialize", "ReadWorkerLogs", "ReplaceNode",
        "TakeSnapshot", "TransferLeader",
    ]),
    ("snakepit.cluster.v1.Cluster", Join, &["Join"]),
    ("snakepit.cluster.v1.Cluster", List, &["ListCalls", "ListSessions"]),
    ("snakepit.cluster.v1.Cluster", Read, &["ListPools", "ListSamples", "ListTools", "ListWorkers", "Status"]),
    ("snakepit.cluster.v1.Cluster", Run, &[
        "CancelRollout", "PlanRelease", "PutPool", "PutReleasePart", "RemovePool", "StageRelease",
    ]),
    ("snakepit.cluster.v1.Cluster", Audit, &["GetReleases"]),
    ("snakepit.cluster.v1.Cluster", Grant, &["ListUsers", "PutUser", "RemoveUser"]),
    ("snakepit.peer.v1.Calls", Node, &["CallState", "Capacity", "Execute", "ExecuteStream", "ReadItems", "Turn"]),
    ("snakepit.peer.v1.Copies", Node, &["PullSegment", "PullSnapshot", "TreeHead"]),
    ("snakepit.peer.v1.Forward", Node, &["FindJobs", "KeepAlive", "Propose", "ReadIndex"]),
    ("snakepit.peer.v1.Keys", Node, &["DropKey", "GetKey", "GetKeys", "PutKey"]),
    ("snakepit.peer.v1.Raft", Node, &[
        "Acknowledged", "Append", "CheckLeader", "OfferSnapshot", "PreVote", "SendSnapshot", "TransferLeader", "Vote",
    ]),
    ("snakepit.peer.v1.Releases", Node, &["Plan", "Progress"]),
    ("snakepit.session.v1.Jobs", Call, &["CancelJobs", "CommitJobs", "GetStep", "PutStep", "RetryJob", "StopJob"]),
    ("snakepit.session.v1.Jobs", Operate, &["PauseJobs"]),
    ("snakepit.session.v1.Jobs", Read, &["GetJob", "ListJobs", "StreamJob", "WatchWithJobs"]),
    ("snakepit.session.v1.Sessions", Erase, &["EraseSubject"]),
    ("snakepit.session.v1.Sessions", Observe, &["ListSubjects"]),
    ("snakepit.session.v1.Sessions", Read, &[
        "ExportParts", "ExportSession", "GetProgram", "ListPrograms", "ReadList", "ViewSession",
    ]),
    ("snakepit.session.v1.Sessions", Write, &[
        "Commit", "DeleteProgram", "ImportSession", "PutProgram", "RemoveDependency", "SetAccess",
    ]),
    ("snakepit.worker.v1.WorkerService", Offer, &["Connect"]),
];

/// The permission that a method needs; `None` if the method is not in the table.
pub(super) fn required_permission(path: &str) -> Option<Permission> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let row = METHODS
        .iter()
        .find(|(name, _, methods)| *name == service && methods.contains(&method));
    row.map(|(_, permission, _)| *permission)
}

/// The names of all roles that users can have.
pub(crate) fn role_names() -> Vec<&'static str> {
    let names = ROLES.iter().map(|(name, _)| *name);
    names.filter(|name| *name != INVITATION).collect()
}

/// Whether one of these roles has a permission.
pub(super) fn is_allowed(roles: &[String], permission: Permission) -> bool {
    permission == Nothing
        || roles_with(permission).any(|name| roles.iter().any(|role| role == name))
}

/// Whether one of these roles allows calls of tools.
pub(crate) fn roles_may_call(roles: &[String]) -> bool {
    is_allowed(roles, Call)
}

/// Whether one of these roles allows reading the event log.
pub(crate) fn roles_may_audit(roles: &[String]) -> bool {
    is_allowed(roles, Audit)
}

/// Whether a user with these roles must stay out of the sessions for the jobs of other users. Auditors can only read them.
pub(crate) fn roles_keep_to_own_jobs(roles: &[String]) -> bool {
    is_allowed(roles, Write) && !is_allowed(roles, Grant)
}

/// The roles that have a permission.
pub(super) fn roles_with(permission: Permission) -> impl Iterator<Item = &'static str> {
    let roles = ROLES.iter();
    let with_permission = roles.filter(move |(_, permissions)| permissions.contains(&permission));
    with_permission.map(|(name, _)| *name)
}

/// Whether the token of a tool call includes a permission.
pub(super) fn is_for_tools(permission: Permission) -> bool {
    matches!(permission, Nothing | Read | Write | Call)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::super::REQUEST_STREAMS;
    use super::*;

    #[test]
    fn the_table_has_every_method_of_the_schema() {
        let files = FileDescriptorSet::decode(snakepit_proto::DESCRIPTORS).unwrap();
        let mut methods = Vec::new();
        for file in &files.file {
            for service in &file.service {
                for method in &service.method {
                    let service = format!("{}.{}", file.package(), service.name());
                    methods.push((service, method.name().to_owned()));
                }
            }
        }
        let mut table = Vec::new();
        for (service, _, names) in METHODS {
            let names = names
                .iter()
                .map(|name| (service.to_owned(), (*name).to_owned()));
            table.extend(names.filter(|_| service.starts_with("snakepit.")));
        }
        methods.sort();
        table.sort();
        assert_eq!(table, methods, "each method is there exactly once");
    }

    #[test]
    fn request_streams_match_the_schema() {
        let files = FileDescriptorSet::decode(snakepit_proto::DESCRIPTORS).unwrap();
        let mut streams = BTreeSet::new();
        for file in &files.file {
            for service in &file.service {
                for method in service
                    .method
                    .iter()
                    .filter(|method| method.client_streaming())
                {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    if required_permission(&path) != Some(Node) {
                        streams.insert(path);
                    }
                }
            }
        }
        let known = REQUEST_STREAMS.iter().map(|path| (*path).to_owned());
        let ours = known.filter(|path| path.starts_with("/snakepit."));
        assert_eq!(ours.collect::<BTreeSet<_>>(), streams);
    }

    #[test]
    fn unknown_methods_have_no_permission() {
        let required = required_permission;
        assert_eq!(required("/snakepit.bridge.BridgeService/New"), None);
        assert_eq!(required("/snakepit.cluster.v1.Cluster/PutPool"), Some(Run));
        assert!(!is_for_tools(Run) && !is_for_tools(Erase) && is_for_tools(Write));
        // A tool sees only its own session.
        assert_eq!(
            required("/snakepit.cluster.v1.Cluster/ListSessions"),
            Some(List)
        );
        assert!(!is_for_tools(List));
    }

    #[test]
    fn roles_have_their_permissions() {
        let allowed = |role: &str, permission| is_allowed(&[role.to_owned()], permission);
        assert!(allowed("client", Write) && !allowed("client", Observe));
        assert!(allowed("auditor", Audit) && !allowed("auditor", Write));
        assert!(allowed("worker", Offer) && !allowed("worker", Read));
        assert!(allowed("worker", Nothing), "health checks are open to all");
        assert!(allowed("deployer", Run) && !allowed("deployer", Grant));
        assert!(!allowed("unknown", Read));
        // A commit of jobs needs `Call` and can change variables. A list of all jobs needs `Read`, and shows sessions.
        assert!(roles_with(Call).all(|role| allowed(role, Write)));
        assert!(roles_with(Read).all(|role| allowed(role, List)));
        assert!(allowed(INVITATION, Join) && !allowed(INVITATION, Read));
        for (_, permission, _) in METHODS {
            assert_eq!(allowed("admin", permission), permission != Node);
        }
        let both = ["worker", "auditor"].map(str::to_owned);
        assert!(is_allowed(&both, Offer) && is_allowed(&both, List) && !is_allowed(&both, Call));
    }
}
