//! Locking and installing dependencies.

use std::io::Write as _;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use snakepit_release::{digest, unpack};

use super::*;

pub(super) const WHEELS: &str = include_str!("wheels.py");

/// Run this test again in a process in which uv is offline, and has only a folder as its mirror. Returns the folder there.
pub(super) fn mirror() -> Option<PathBuf> {
    if let Some(mirror) = std::env::var_os("RELEASE_TEST_MIRROR") {
        return Some(mirror.into());
    }
    let home = tempfile::tempdir().unwrap();
    let mirror = home.path().join("mirror");
    fs::create_dir(&mirror).unwrap();
    let mut test = this_test(home.path());
    test.env("UV_OFFLINE", "1").env("UV_FIND_LINKS", &mirror);
    assert!(output(&mut test).contains("1 passed"));
    None
}

/// Runs the current test without this machine's settings.
pub(super) fn this_test(home: &Path) -> Command {
    let mut test = Command::new(std::env::current_exe().unwrap());
    test.args(["--exact", std::thread::current().name().unwrap()]);
    test.env_clear().env("SNAKEPIT_PYTHON", python());
    let bin = Path::new(&python()).with_file_name("");
    test.env("PATH", format!("{}:/usr/bin:/bin", bin.display()));
    test.env("RELEASE_TEST_MIRROR", home.join("mirror"));
    test.env("HOME", home);
    test
}

pub(super) fn wheel(folder: &Path, words: &str) {
    let mut python = Command::new(python());
    python.args(["-Sc", WHEELS]).arg(folder);
    output(python.args(words.split(' ')));
}

pub(super) fn pins(bundle: &Bundle) -> String {
    let lock = lock(bundle);
    let pins = lock.lines().skip(1).flat_map(|it| it.split(' ').next());
    pins.collect::<Vec<_>>().join(" ")
}

pub(super) fn uv_lock(project: &Project) {
    output(Command::new("uv").current_dir(&project.dir).arg("lock"));
}

fn add_library(project: &Project, folder: &str, value: &str) {
    let manifest = "project = {name = 'lib', version = '1'}
build-system = {requires = [], build-backend = 'wheels', backend-path = ['.']}";
    project.write(&format!("{folder}/pyproject.toml"), manifest);
    project.write(&format!("{folder}/wheels.py"), WHEELS);
    project.write(&format!("{folder}/value"), value);
    let source = format!("lib = {{path = '{folder}', editable = true}}");
    project.manifest(&format!(
        "dependencies = ['lib']\n[tool.uv.sources]\n{source}"
    ));
}

#[tokio::test]
async fn versions_stay_and_environments_are_shared() {
    let Some(mirror) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    wheel(&mirror, "a 1 snakepit");
    wheel(&mirror, "b 1");
    wheel(&mirror, "snakepit 9");
    let settings =
        "[tool.uv.pip]\nemit-index-url = true\nemit-find-links = true\nno-strip-extras = true";
    project.manifest(&format!(
        "dependencies = ['a[x]', 'snakepit-cluster']\n{settings}"
    ));
    let first = project.pack(None).await.unwrap();
    assert_eq!(pins(&first), "a==1");
    assert!(lock(&first).contains("--hash=sha256:") && !lock(&first).contains('/'));
    let installed = project.install(&first, &runtime).await;

    // A change to the code alone needs no index.
    fs::rename(&mirror, mirror.with_extension("gone")).unwrap();
    project.write("tools.py", "");
    let second = project.pack(Some(&first)).await.unwrap();
    assert_eq!(
        project.install(&second, &runtime).await.venv,
        installed.venv
    );
    fs::rename(mirror.with_extension("gone"), &mirror).unwrap();

    wheel(&mirror, "a 2");
    project.manifest("");
    project.write("requirements.txt", "a\n-r more.txt");
    project.write("more.txt", "");
    let unchanged = project.pack(Some(&second)).await.unwrap();
    project.write("more.txt", "b");
    let third = project.pack(Some(&unchanged)).await.unwrap();
    assert_eq!(pins(&third), "a==1 b==1");
    let installed = project.install(&third, &runtime).await;
    let copy = project.root.path().join("copy");
    unpack(&third.bytes, &copy, "", false).unwrap();
    assert_eq!(pack(&copy, None).await.unwrap().bytes, third.bytes);

    let digests = [&first, &second, &third].map(|bundle| digest(&bundle.bytes));
    for (keep, environments) in [(&digests[1..], 2), (&digests[2..], 1)] {
        project.cache.retain(keep).unwrap();
        assert_eq!(project.environments(), environments);
        let is_kept = |it: &_| project.cache.find(it, &runtime).is_some() == keep.contains(it);
        assert!(digests.iter().all(is_kept));
    }
    assert_eq!(run(&installed, "import a, b; print(a.VALUE)"), "1");

    // The same version with other contents.
    wheel(&mirror, "b 1 a");
    let other = Cache::new(project.root.path().join("other"), 0);
    assert_fails(other.install(third.bytes, &runtime).await, "mismatch");
}

#[tokio::test]
async fn uv_lock_decides_unless_it_is_outdated() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    for words in ["a 1", "b 1", "snakepit 9 b"] {
        wheel(&mirror, words);
    }
    project.manifest("dependencies = ['a', 'snakepit']\n[dependency-groups]\ndev = ['b']");
    uv_lock(&project);
    wheel(&mirror, "a 2");
    project.write(".python-version", "3.99");
    let bundle = project.pack(None).await.unwrap();
    assert_eq!(pins(&bundle), "a==1");
    assert!(!lock(&bundle).contains('/'));
    for dependency in ["b", "unknown"] {
        project.manifest(&format!("dependencies = ['a', '{dependency}']"));
        assert_fails(project.pack(Some(&bundle)).await, "run `uv lock`");
    }
}

#[tokio::test]
async fn a_missing_interpreter_for_uv_lock_is_explained() {
    let Some(_) = mirror() else { return };
    let project = Project::new();
    uv_lock(&project);
    let manifest = "project = {name = 'p', version = '1', requires-python = '>=3.29'}";
    project.write("pyproject.toml", manifest);
    let packed = snakepit_release::pack(&project.dir, SETTINGS, &Target::default()).await;
    assert_fails(packed, "run `uv sync` first");
}

#[tokio::test]
async fn the_runtime_limits_the_versions_of_its_dependencies() {
    let Some(mirror) = mirror() else { return };
    let (project, mut runtime) = (Project::new(), runtime().await);
    for words in ["hpack 3", "hpack 4.1", "hpack 5"] {
        wheel(&mirror, words);
    }
    project.manifest("dependencies = ['hpack']");
    let bundle = project.pack(None).await.unwrap();
    let code = "import hpack; print(getattr(hpack, 'VALUE', 'of the node'))";
    assert_eq!(run(&project.install(&bundle, &runtime).await, code), "4.1");
    runtime.requirements = vec!["hpack>4.1".into()];
    let upgraded = project.install(&bundle, &runtime).await;
    assert_eq!(run(&upgraded, code), "of the node");

    project.manifest("dependencies = ['hpack<4']");
    assert_fails(project.pack(None).await, "workers need hpack<5,>=4.1");
    uv_lock(&project);
    assert_fails(project.pack(None).await, "locks hpack 3");
    assert_fails(project.pack(None).await, "--invert --package hpack");
}

#[tokio::test]
async fn uv_lock_does_not_hide_the_only_list_of_dependencies() {
    let project = Project::new();
    project.write("uv.lock", "");
    project.write("requirements.txt", "# Needed:\na==1");
    assert_fails(project.pack(None).await, "would be ignored");
}

#[tokio::test]
async fn path_dependencies_must_be_inside_the_project() {
    let Some(_) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    for value in ["first", "second"] {
        add_library(&project, "libs/my lib", value);
        let bundle = project.pack(None).await.unwrap();
        let installed = project.install(&bundle, &runtime).await;
        assert_eq!(run(&installed, "import lib; print(lib.VALUE)"), value);
        uv_lock(&project);
    }
    project.write(".gitignore", "libs");
    assert_fails(project.pack(None).await, "would not be packed");
    add_library(&project, "../lib", "");
    uv_lock(&project);
    assert_fails(project.pack(None).await, "outside the project");
    fs::remove_file(project.dir.join("uv.lock")).unwrap();
    assert_fails(project.pack(None).await, "outside the project");
}

#[tokio::test]
async fn packages_come_from_the_sources_that_the_project_names() {
    let Some(mirror) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    let index = project.root.path().join("index");
    wheel(&mirror, "a 1");
    wheel(&index.join("a"), "a 1+cpu");
    let link = "<a href='a-1+cpu-py3-none-any.whl'>a</a>";
    project.write("../index/a/index.html", link);
    wheel(&project.dir.join("vendor"), "b 2");
    wheel(&project.dir.join("files"), "c 3");
    add_library(&project, "../lib", "git");
    let library = project.root.path().join("lib");
    let commit =
        "git init && git add . && git -c user.name=a -c user.email=a@a.invalid commit -m a";
    output(
        Command::new("sh")
            .current_dir(&library)
            .args(["-c", commit]),
    );
    let (index, library) = (index.display(), library.display());
    project.manifest(&format!(
        "dependencies = ['a', 'b', 'c', 'lib @ git+file://{library}']
[tool.uv]
sources = {{a = {{index = 'cpu'}}, b = {{index = 'own'}}, c = {{path = 'files/c-3-py3-none-any.whl'}}}}
index = [
    {{name = 'cpu', url = 'file://{index}/', explicit = true}},
    {{name = 'own', url = 'vendor', format = 'flat', explicit = true}},
]"
    ));
    for _ in ["without uv.lock", "with it"] {
        let bundle = project.pack(None).await.unwrap();
        assert!(!lock(&bundle).contains("project"), "{}", lock(&bundle));
        let code = "import a, b, c, lib; print(a.VALUE, b.VALUE, c.VALUE, lib.VALUE)";
        let installed = project.install(&bundle, &runtime).await;
        assert_eq!(run(&installed, code), "1+cpu 2 3 git");
        uv_lock(&project);
    }
}

#[tokio::test]
async fn a_broken_index_is_named_without_its_credentials() {
    if std::env::var_os("RELEASE_TEST_MIRROR").is_some() {
        let project = Project::new();
        project.manifest("dependencies = ['a']");
        return assert_fails(project.pack(None).await, "can reach the package index");
    }
    let index = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://ann:s3cret@{}", index.local_addr().unwrap());
    std::thread::spawn(move || {
        for mut connection in index.incoming().flatten() {
            let _ = connection.write_all(b"not HTTP");
        }
    });
    let cache = tempfile::tempdir().unwrap();
    let mut test = this_test(cache.path());
    test.envs([("UV_DEFAULT_INDEX", &*url), ("UV_HTTP_RETRIES", "0")]);
    assert!(output(&mut test).contains("1 passed"));
}

#[tokio::test]
async fn a_cancelled_installation_stops_and_leaves_nothing() {
    let Some(_) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    let report = project.root.path().join("report");
    add_library(&project, "lib", report.to_str().unwrap());
    let bundle = project.pack(None).await.unwrap();
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let building = async {
        wait_until(|| !read(&report).is_empty()).await;
        project.cache.retain(&[]).unwrap();
        assert_eq!(project.environments(), 1);
    };
    tokio::select! {
        _ = project.install(&bundle, &runtime) => panic!("the build has ended"),
        () = building => {}
    }
    let report = read(&report);
    let (pid, niceness) = report.split_once(' ').unwrap();
    assert_eq!(niceness, "19");
    wait_until(|| read(Path::new(&format!("/proc/{pid}/cmdline"))).is_empty()).await;
    assert_eq!(project.cache.find(&digest(&bundle.bytes), &runtime), None);
    project.cache.retain(&[]).unwrap();
    assert_eq!(project.environments(), 0);
}

async fn wait_until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(200);
    while !condition() {
        assert!(Instant::now() < deadline);
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn dependencies_outside_the_project_are_noticed() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    wheel(&mirror, "a 1");
    wheel(&mirror, "b 1");
    project.write("requirements.txt", "-r ../shared.txt");
    project.write("../shared.txt", "a");
    let first = project.pack(None).await.unwrap();
    project.write("../shared.txt", "b");
    assert_eq!(pins(&project.pack(Some(&first)).await.unwrap()), "b==1");

    project.manifest("dependencies = ['a']");
    project.write(
        "../pyproject.toml",
        "[tool.uv.workspace]\nmembers = ['my project']",
    );
    uv_lock(&project);
    wheel(&mirror, "a 2");
    assert_eq!(pins(&project.pack(None).await.unwrap()), "a==1");
}

#[tokio::test]
async fn lists_and_locks_from_powershell_are_read_and_packed_unchanged() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    wheel(&mirror, "a 1");
    wheel(&mirror, "a 2");
    let frozen = from_powershell("a==1\n");
    project.write("requirements.txt", &frozen);
    let bundle = project.pack(None).await.unwrap();
    assert_eq!(pins(&bundle), "a==1");
    let copy = project.root.path().join("copy");
    unpack(&bundle.bytes, &copy, "", false).unwrap();
    assert_eq!(fs::read(copy.join("requirements.txt")).unwrap(), frozen);

    // The lock covers a list with hashes, as `uv export` writes it.
    let exported = "a==3 \\\n    --hash=sha256:00\n";
    project.write("requirements.txt", from_powershell(exported));
    let pylock = "lock-version = '1.0'\n[[packages]]\nname = 'a'\nversion = '3'\n";
    project.write("pylock.toml", from_powershell(pylock));
    assert_eq!(pins(&project.pack(None).await.unwrap()), "a==3");
}

#[tokio::test]
async fn a_pin_is_replaced_only_if_it_breaks_the_runtime() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    let describe = include_str!("../../src/runtime.py");
    let description = output(Command::new(python()).args(["-Pc", describe]));
    let mut description: serde_json::Value = serde_json::from_str(&description).unwrap();
    let minimums = description["indirect_requirements"].as_array_mut().unwrap();
    minimums.push("a>=2".into());
    let runtime = serde_json::from_value(description).unwrap();
    // grpcio imports the second one.
    for (name, expected, warnings) in [("a", "1", 0), ("typing_extensions", "of the node", 1)] {
        wheel(&mirror, &format!("{name} 1"));
        project.write("requirements.txt", format!("{name}==1"));
        let bundle = project.pack(None).await.unwrap();
        let installed = project.install(&bundle, &runtime).await;
        let code = format!("import {name}; print(getattr({name}, 'VALUE', 'of the node'))");
        assert_eq!(run(&installed, &code), expected);
        assert_eq!(installed.warnings.len(), warnings);
    }
}
