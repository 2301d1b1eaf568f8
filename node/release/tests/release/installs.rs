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
    project.write("pyproject.toml", "project.requires-python = '=>3.12'");
    assert_fails(project.pack(None).await, "not a valid version specifier");
}

#[tokio::test]
async fn an_upgraded_runtime_replaces_the_old_one_in_the_same_environment() {
    let (project, old) = (Project::new(), runtime().await);
    let bundle = project.pack(None).await.unwrap();
    let before = project.install(&bundle, &old).await;
    let describe = include_str!("../../src/runtime.py");
    let description = output(Command::new(python()).args(["-Pc", describe]));
    let mut description: serde_json::Value = serde_json::from_str(&description).unwrap();
    project.write("../added.py", "print('added')");
    description["links"]["added.py"] = project.root.path().join("added.py").to_str().into();
    let new = serde_json::from_value(description).unwrap();
    assert_eq!(project.cache.find(&digest(&bundle.bytes), &new), None);
    assert_eq!(project.install(&bundle, &new).await, before);
    assert_eq!(run(&before, "import added"), "added");
}

#[tokio::test]
async fn releases_that_share_an_environment_have_their_own_version() {
    let (project, runtime) = (Project::new(), runtime().await);
    let mut releases = Vec::new();
    for version in ["1", "2"] {
        project.write(
            "pyproject.toml",
            format!("project = {{name = 'My-Shop', version = '{version}'}}"),
        );
        let bundle = project.pack(None).await.unwrap();
        releases.push(project.install(&bundle, &runtime).await);
    }
    assert_eq!(releases[0].venv, releases[1].venv);
    let code = "import os, importlib.metadata as m; print(m.version('my-shop'), *os.listdir())";
    assert_eq!(run(&releases[0], code), "1 pyproject.toml");
    assert_eq!(run(&releases[1], code), "2 pyproject.toml");
}

#[tokio::test]
async fn entry_points_are_found_in_every_format() {
    let runtime = runtime().await;
    let setup = "[metadata]\r\nname = shop\r\nversion = attr: shop.__version__
[options.entry_points]\nshop.plugins =\n  # old = gone\n  card = shop:card\nconsole_scripts = buy=shop:main";
    let standard = "[project]\nname = 'shop'\ndynamic = ['version']
scripts.buy = 'shop:main'\nentry-points.'shop.plugins'.card = 'shop:card'";
    let poetry = "[tool.poetry]\nname = 'shop'\nversion = '3'
scripts.buy = {reference = 'shop:main', type = 'console'}\nplugins.'shop.plugins'.card = 'shop:card'";
    for (file, text, module, version) in [
        ("setup.cfg", setup, "__version__ = '2'", "2"),
        ("pyproject.toml", standard, "", "0+unknown"),
        ("pyproject.toml", poetry, "", "3"),
    ] {
        let project = Project::new();
        project.write("pyproject.toml", "");
        project.write(file, text);
        project.write("shop.py", module);
        let bundle = project.pack(None).await.unwrap();
        let code = "import importlib.metadata as m; shop = m.distribution('shop')
print(shop.version, *(f'{it.group}/{it.name}={it.value}' for it in shop.entry_points))";
        assert_eq!(
            run(&project.install(&bundle, &runtime).await, code),
            format!("{version} console_scripts/buy=shop:main shop.plugins/card=shop:card")
        );
    }
}
