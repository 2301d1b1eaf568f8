//! The calls for dependencies between variables. The rules are tested in `raft/machine/tests`.

use snakepit_cluster_tests::calls::{
    Calls, add_dependency, create, delete, get, register, remove_dependency,
};
use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::{Cluster, Spec};
use snakepit_proto::bridge::Dependency;
use tonic::Code;

/// The dependencies and the dependents of a variable.
async fn dependencies_of(node: &mut Calls, name: &str) -> [Vec<Dependency>; 2] {
    let response = node.bridge.get_variable(get("s", name)).await.unwrap();
    let variable = response.into_inner().variable.unwrap();
    [variable.dependencies, variable.dependents]
}

fn on(variable: &str, kind: &str) -> Vec<Dependency> {
    vec![Dependency {
        variable: variable.into(),
        kind: kind.into(),
    }]
}

#[tokio::test]
async fn dependencies_are_added_shown_and_removed() {
    let cluster = Cluster::start(Spec::nodes(1)).await;
    let mut node = cluster.calls(1);
    node.bridge.initialize_session(create("s")).await.unwrap();
    for name in ["a", "b", "c"] {
        let request = register("s", name, "integer", "0");
        node.bridge.register_variable(request).await.unwrap();
    }
    for (from, to, kind) in [("a", "b", ""), ("b", "c", "requires")] {
        let request = add_dependency("s", from, to, kind);
        let response = node.bridge.add_dependency(request).await.unwrap();
        assert!(response.into_inner().success);
    }
    assert_eq!(
        dependencies_of(&mut node, "b").await,
        [on("c", "requires"), on("a", "derives")]
    );
    for (to, kind, code, reason) in [
        ("a", "", Code::FailedPrecondition, "c -> a -> b -> c"),
        ("a", "needs", Code::InvalidArgument, "dependency_type is"),
        ("e", "", Code::NotFound, "Variable not found: e"),
    ] {
        let request = add_dependency("s", "c", to, kind);
        assert_refused(node.bridge.add_dependency(request).await, code, reason);
    }
    let deleted = node.bridge.delete_variable(delete("s", "c")).await;
    assert_refused(deleted, Code::FailedPrecondition, "b requires");
    for existed in [true, false] {
        let request = remove_dependency("s", "a", "b");
        let response = node.sessions.remove_dependency(request).await.unwrap();
        assert_eq!(response.into_inner().existed, existed);
    }
    assert_eq!(
        dependencies_of(&mut node, "b").await,
        [on("c", "requires"), vec![]]
    );
    cluster.verify().await;
}
