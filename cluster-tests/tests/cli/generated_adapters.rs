//! The files that `snakepit gen adapter` writes.

use snakepit_cluster_tests::command::printed;
use snakepit_cluster_tests::isolated::{can_isolate, isolated};
use snakepit_cluster_tests::programs;

/// The commands and the tests in generated files are run as they are printed, on the default ports.
#[test]
fn generated_adapters_keep_their_promises() {
    if !can_isolate() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    let program = programs::snakepit();
    let python = programs::python();
    let path = format!(
        "{}:{}:{}",
        program.parent().unwrap().display(),
        python.parent().unwrap().display(),
        std::env::var("PATH").unwrap()
    );
    for kind in ["tools", "class", "bridge"] {
        let name = format!("my_{kind}");
        let script = format!(
            "set -eu\n\
             snakepit gen adapter {name} --kind {kind} >&2\n\
             pytest -q test_{name}.py >&2\n\
             grep '^    snakepit ' {name}.py | tee commands >&2\n\
             . ./commands\n\
             snakepit call greet name=ada --pool {name}\n\
             snakepit cluster down"
        );
        let dir = folder.path().join(kind);
        std::fs::create_dir(&dir).unwrap();
        let mut shell = isolated("bash");
        let output = shell
            .args(["-c", &script])
            .current_dir(&dir)
            .env("PATH", &path)
            .env("SNAKEPIT_CLUSTER_DIR", dir.join("cluster"))
            .env("SNAKEPIT_PYTHON", &python)
            .output()
            .unwrap();
        let text = printed(&output);
        assert!(output.status.success(), "{kind}: {text}");
        for expected in ["hello ada", "2.5\n", "3"] {
            assert!(text.contains(expected), "{kind}: no {expected:?}: {text}");
        }
    }
}
