//! The cache, with projects that have no dependencies.

use snakepit_release::digest;

use super::*;

#[tokio::test]
async fn an_environment_has_the_runtime_and_nothing_else() {
    let (project, runtime) = (Project::new(), runtime().await);
    assert!(runtime.requirements[0].starts_with("grpcio<"));
    project.write("src/tools/__init__.py", "print(open('data.txt').read())");
    project.write("data.txt", "data");
    let bundle = project.pack(None).await.unwrap();
    let installed = project.install(&bundle, &runtime).await;
    let code = "import tools, snakepit.worker._worker, snakepit_bridge, importlib.util as u, importlib.metadata as m
print(u.find_spec('pytest'), len(m.entry_points(group='snakepit.interface')))";
    assert_eq!(run(&installed, code), "data\nNone 1");
    assert!(!project.root.path().join("cache/downloads").exists());

    let full = Cache::new(project.root.path().join("full"), u64::MAX);
    assert_fails(full.install(bundle.bytes, &runtime).await, "disk space");
    assert_fails(Runtime::detect("/nowhere/python").await, "/nowhere/python");
}

#[tokio::test]
async fn a_changed_source_file_is_repaired() {
    let (project, runtime) = (Project::new(), runtime().await);
    project.write("a/b.txt", "packed");
    let bundle = project.pack(None).await.unwrap();
    let find = || project.cache.find(&digest(&bundle.bytes), &runtime);
    assert_eq!(find(), None);
    let install = || project.install(&bundle, &runtime);
    let (installed, concurrent) = tokio::join!(install(), install());
    assert_eq!(installed, concurrent);
    fs::write(installed.source.join("output"), "").unwrap();
    assert_eq!(find().as_ref(), Some(&installed));

    fs::remove_dir_all(installed.source.join("a")).unwrap();
    fs::write(installed.source.join("a"), "").unwrap();
    assert_eq!(find(), None);
    assert_eq!(Some(install().await), find());
    assert_eq!(run(&installed, "print(open('a/b.txt').read())"), "packed");
}

#[tokio::test]
async fn another_python_version_is_rejected() {
    let project = Project::new();
    project.write("pyproject.toml", "project.requires-python = '>=3.11.4'");
    project.pack(None).await.unwrap();
    project.write("pyproject.toml", "project.requires-python = '>=3.12'");
    assert_fails(project.pack(None).await, "the node has Python 3.11");
}
