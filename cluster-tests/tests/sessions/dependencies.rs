//! Dependencies between variables: the same on every node, without cycles.

use snakepit_cluster_tests::calls::{
    Calls, add_dependency, create, delete, get, register, remove_dependency,
};
use snakepit_cluster_tests::raw::assert_refused;
use snakepit_cluster_tests::{Cluster, Spec};
use tonic::Code;

type Names = Vec<(String, String)>;

/// The dependencies and the dependents of a variable, which must be the same on all nodes.
async fn dependencies_of(nodes: &[Calls], name: &str) -> (Names, Names) {
    let mut views = Vec::new();
    for node in nodes {
        let variable = node
            .bridge
            .clone()
            .get_variable(get("s", name))
            .await
            .unwrap()
            .into_inner()
            .variable
            .unwrap();
        let names = |dependencies: Vec<snakepit_proto::bridge::Dependency>| {
            dependencies
                .into_iter()
                .map(|each| (each.variable, each.kind))
                .collect()
        };
        views.push((names(variable.dependencies), names(variable.dependents)));
    }
    assert!(
        views.iter().all(|each| *each == views[0]),
        "{name}: {views:?}"
    );
    views.remove(0)
}

fn pairs(pairs: &[(&str, &str)]) -> Names {
    pairs
        .iter()
        .map(|(name, kind)| ((*name).to_owned(), (*kind).to_owned()))
        .collect()
}

#[tokio::test]
async fn dependencies_are_checked_and_replicated() {
    let mut cluster = Cluster::start(Spec::nodes(3)).await;
    let nodes = cluster.all_calls();
    let node = |number: usize| nodes[number % 3].clone();
    node(0)
        .bridge
        .initialize_session(create("s"))
        .await
        .unwrap();
    for name in ["a", "b", "c", "d"] {
        node(0)
            .bridge
            .register_variable(register("s", name, "integer", "0"))
            .await
            .unwrap();
    }
    for (step, (from, to, kind)) in [
        ("a", "b", ""),
        ("b", "c", "requires"),
        ("a", "d", "relates"),
        ("c", "d", "derives"),
    ]
    .into_iter()
    .enumerate()
    {
        assert!(
            node(step)
                .bridge
                .add_dependency(add_dependency("s", from, to, kind))
                .await
                .unwrap()
                .into_inner()
                .success
        );
    }
    assert_eq!(
        dependencies_of(&nodes, "a").await,
        (pairs(&[("b", "derives"), ("d", "relates")]), vec![])
    );
    assert_eq!(
        dependencies_of(&nodes, "d").await,
        (vec![], pairs(&[("a", "relates"), ("c", "derives")]))
    );
    // Adding it again with another kind changes the kind.
    node(1)
        .bridge
        .add_dependency(add_dependency("s", "a", "b", "requires"))
        .await
        .unwrap();
    assert_eq!(
        dependencies_of(&nodes, "b").await,
        (pairs(&[("c", "requires")]), pairs(&[("a", "requires")]))
    );
    let before = cluster.agree().await;
    for (step, (from, to, kind, code, reason)) in [
        ("c", "a", "", Code::FailedPrecondition, "c -> a -> b -> c"),
        ("d", "a", "", Code::FailedPrecondition, "-> d"),
        ("a", "a", "", Code::FailedPrecondition, "a -> a"),
        (
            "a",
            "c",
            "needs",
            Code::InvalidArgument,
            "dependency_type is \"needs\"",
        ),
        ("a", "e", "", Code::NotFound, "Variable not found: e"),
        ("e", "a", "", Code::NotFound, "Variable not found: e"),
    ]
    .into_iter()
    .enumerate()
    {
        assert_refused(
            node(step)
                .bridge
                .add_dependency(add_dependency("s", from, to, kind))
                .await,
            code,
            reason,
        );
    }
    for (step, (name, reason)) in [("b", "a requires"), ("c", "b requires")]
        .into_iter()
        .enumerate()
    {
        assert_refused(
            node(step).bridge.delete_variable(delete("s", name)).await,
            Code::FailedPrecondition,
            reason,
        );
    }
    assert_eq!(
        cluster.agree().await.chain_head,
        before.chain_head,
        "nothing has changed"
    );

    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    cluster.restart(&[leader]).await;
    assert!(
        node(2)
            .sessions
            .remove_dependency(remove_dependency("s", "a", "b"))
            .await
            .unwrap()
            .into_inner()
            .existed
    );
    assert!(
        !node(0)
            .sessions
            .remove_dependency(remove_dependency("s", "a", "b"))
            .await
            .unwrap()
            .into_inner()
            .existed
    );
    // Without the dependency of `a` on `b`, this is not a cycle.
    node(1)
        .bridge
        .add_dependency(add_dependency("s", "c", "a", ""))
        .await
        .unwrap();
    node(2)
        .bridge
        .delete_variable(delete("s", "b"))
        .await
        .unwrap();
    node(2)
        .bridge
        .delete_variable(delete("s", "d"))
        .await
        .unwrap();
    assert_eq!(
        dependencies_of(&nodes, "a").await,
        (vec![], pairs(&[("c", "derives")]))
    );
    assert_eq!(
        dependencies_of(&nodes, "c").await,
        (pairs(&[("a", "derives")]), vec![])
    );
    cluster.verify().await;
}
