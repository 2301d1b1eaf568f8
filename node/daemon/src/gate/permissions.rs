//! The permission that each gRPC method needs. Methods that aren't listed are rejected.

use crate::request::Permission::{
    self, Audit, Call, Deploy, Erase, Join, List, ManageUsers, Observe, OfferTools, Operate,
    PeerOnly, Public, Read, Write,
};

/// Each service's methods, grouped by the permission that they need.
#[rustfmt::skip]
const METHODS: [(&str, Permission, &[&str]); 30] = [
    ("grpc.health.v1.Health", Public, &["Check", "Watch"]),
    ("grpc.reflection.v1.ServerReflection", Public, &["ServerReflectionInfo"]),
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
    ("snakepit.cluster.v1.Cluster", Deploy, &[
        "CancelRollout", "CheckJobs", "PlanRelease", "PutPool", "PutReleasePart", "RemovePool", "StageRelease",
    ]),
    ("snakepit.cluster.v1.Cluster", Audit, &["GetReleases", "ListUsers"]),
    ("snakepit.cluster.v1.Cluster", ManageUsers, &["PutUser", "RemoveUser"]),
    ("snakepit.peer.v1.Calls", PeerOnly, &["CallState", "Capacity", "Execute", "ExecuteStream", "ReadItems", "Turn"]),
    ("snakepit.peer.v1.Copies", PeerOnly, &["PullSegment", "PullSnapshot", "TreeHead"]),
    ("snakepit.peer.v1.Forward", PeerOnly, &["FindJobs", "KeepAlive", "Propose", "ReadIndex"]),
    ("snakepit.peer.v1.Keys", PeerOnly, &["DropKey", "GetKeys", "PutKey"]),
    ("snakepit.peer.v1.Raft", PeerOnly, &[
        "Acknowledged", "Append", "CheckLeader", "OfferSnapshot", "PreVote", "ReportDivergence", "SendSnapshot",
        "TransferLeader", "Vote",
    ]),
    ("snakepit.peer.v1.Releases", PeerOnly, &["Plan", "Progress"]),
    ("snakepit.session.v1.Jobs", Call, &["CancelJobs", "CommitJobs", "GetStep", "PlanRetry", "PutStep", "RetryJob", "StopJob"]),
    ("snakepit.session.v1.Jobs", Call, &["AnswerJob", "AppendJournal", "LoadJournal", "PollWaits"]),
    // A submitter who could rerun a step could collect an approved payment twice.
    ("snakepit.session.v1.Jobs", Operate, &["PauseJobs", "RerunJob"]),
    ("snakepit.session.v1.Jobs", Read, &["GetJob", "ListJobs", "StreamJob", "WatchWithJobs"]),
    ("snakepit.session.v1.Sessions", Erase, &["EraseSubject"]),
    ("snakepit.session.v1.Sessions", Observe, &["ListSubjects"]),
    ("snakepit.session.v1.Sessions", Read, &[
        "ExportParts", "ExportSession", "GetProgram", "ListPrograms", "ReadList", "ViewSession",
    ]),
    ("snakepit.session.v1.Sessions", Write, &[
        "Commit", "DeleteProgram", "ImportSession", "PutProgram", "RemoveDependency", "SetAccess",
    ]),
    ("snakepit.worker.v1.WorkerService", OfferTools, &["Connect"]),
];

/// Returns the permission that a method needs, or `None` for an unknown method.
pub(super) fn required_permission(path: &str) -> Option<Permission> {
    let (service, method) = path.strip_prefix('/')?.split_once('/')?;
    let row = METHODS
        .iter()
        .find(|(name, _, methods)| *name == service && methods.contains(&method));
    row.map(|(_, permission, _)| *permission)
}

/// Whether a tool call's token grants a permission.
pub(super) fn is_granted_to_tools(permission: Permission) -> bool {
    matches!(permission, Public | Read | Write | Call)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use prost::Message as _;
    use prost_types::FileDescriptorSet;

    use super::super::CLIENT_STREAMING_METHODS;
    use super::*;
    use crate::request::{INVITATION_ROLE, is_allowed, roles_with};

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
                    if required_permission(&path) != Some(PeerOnly) {
                        streams.insert(path);
                    }
                }
            }
        }
        let known = CLIENT_STREAMING_METHODS
            .iter()
            .map(|path| (*path).to_owned());
        let ours = known.filter(|path| path.starts_with("/snakepit."));
        assert_eq!(ours.collect::<BTreeSet<_>>(), streams);
    }

    #[test]
    fn unknown_methods_have_no_permission() {
        let required = required_permission;
        assert_eq!(required("/snakepit.bridge.BridgeService/New"), None);
        assert_eq!(
            required("/snakepit.cluster.v1.Cluster/PutPool"),
            Some(Deploy)
        );
        assert!(
            !is_granted_to_tools(Deploy)
                && !is_granted_to_tools(Erase)
                && is_granted_to_tools(Write)
        );
        // A tool sees only its own session.
        assert_eq!(
            required("/snakepit.cluster.v1.Cluster/ListSessions"),
            Some(List)
        );
        assert!(!is_granted_to_tools(List));
    }

    #[test]
    fn roles_have_their_permissions() {
        let allowed = |role: &str, permission| is_allowed(&[role.to_owned()], permission);
        assert!(allowed("client", Write) && !allowed("client", Observe));
        assert!(allowed("auditor", Audit) && !allowed("auditor", Write));
        assert!(allowed("worker", OfferTools) && !allowed("worker", Read));
        assert!(allowed("worker", Public), "health checks are open to all");
        assert!(allowed("deployer", Deploy) && !allowed("deployer", ManageUsers));
        assert!(!allowed("unknown", Read));
        // `CommitJobs` only needs `Call` but can change variables. `ListJobs` only needs `Read` but reveals sessions.
        assert!(roles_with(Call).all(|role| allowed(role, Write)));
        assert!(roles_with(Read).all(|role| allowed(role, List)));
        assert!(allowed(INVITATION_ROLE, Join) && !allowed(INVITATION_ROLE, Read));
        for (_, permission, _) in METHODS {
            assert_eq!(allowed("admin", permission), permission != PeerOnly);
        }
        let both = ["worker", "auditor"].map(str::to_owned);
        assert!(
            is_allowed(&both, OfferTools) && is_allowed(&both, List) && !is_allowed(&both, Call)
        );
    }
}
