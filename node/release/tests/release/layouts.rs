//! Projects as other tools lay them out and lock them.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;

use snakepit_release::unpack;

use super::dependencies::{WHEELS, mirror, pins, this_test, uv_lock, wheel};
use super::*;

fn uv(project: &Project, words: &str) {
    output(
        Command::new("uv")
            .current_dir(&project.dir)
            .args(words.split(' ')),
    );
}

/// Add a buildable package in a folder, whose module has the variable `VALUE`.
fn library(project: &Project, folder: &str, name: &str, rest: &str) {
    let backend = "build-system = {requires = [], build-backend = 'wheels', backend-path = ['.']}";
    let manifest = format!("{backend}\n[project]\nname = '{name}'\nversion = '1'\n{rest}");
    project.write(&format!("{folder}/pyproject.toml"), manifest);
    project.write(
        &format!("{folder}/wheels.py"),
        WHEELS.replace("\"lib\"", &format!("{name:?}")),
    );
    project.write(&format!("{folder}/value"), name);
}

/// Serve an index without hashes that has version 1 of `private`, to requests that contain `login`. Returns its address.
fn private_index(project: &Project, login: &'static str) -> String {
    let (folder, file) = (
        project.root.path().join("index"),
        "private-1-py3-none-any.whl",
    );
    wheel(&folder, "private 1");
    let wheel = fs::read(folder.join(file)).unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for mut connection in listener.incoming().flatten() {
            let lines = BufReader::new(&connection).lines().map_while(Result::ok);
            let request: String = lines.take_while(|line| !line.is_empty()).collect();
            let (status, body) = match () {
                () if !request.contains(login) => (401, Vec::new()),
                () if request.contains(file) => (200, wheel.clone()),
                () if request.contains("/private/") => {
                    (200, format!("<a href='{file}'>{file}</a>").into())
                }
                () => (404, Vec::new()),
            };
            let head = format!(
                "HTTP/1.1 {status} -\r\nConnection: close\r\nContent-Type: text/html\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            let body = if request.starts_with("HEAD") {
                &[][..]
            } else {
                &body
            };
            let _ = connection.write_all(&[head.as_bytes(), body].concat());
        }
    });
    address
}

#[track_caller]
fn assert_warns(bundle: &Bundle, expected: &str) {
    assert!(
        bundle.warnings.iter().any(|it| it.contains(expected)),
        "{:?}",
        bundle.warnings
    );
}

#[tokio::test]
async fn a_compiled_requirements_file_pins_the_declared_dependencies() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    for words in ["a 1 b", "b 1", "c 1", "tests 1"] {
        wheel(&mirror, words);
    }
    project.manifest("dependencies = ['a']\noptional-dependencies.dev = ['tests']");
    uv(
        &project,
        "pip compile pyproject.toml --extra=dev --generate-hashes -o requirements.txt",
    );
    wheel(&mirror, "b 2");
    let first = project.pack(None).await.unwrap();
    assert_eq!(
        (pins(&first), &first.warnings),
        ("a==1 b==1".into(), &vec![])
    );

    project.manifest("dependencies = ['a', 'b>1', 'c']");
    let second = project.pack(Some(&first)).await.unwrap();
    assert_warns(&second, ": b 2 (instead of 1), c 1;");
    assert_eq!(second.changes, ["b 1 -> 2", "c 1 added"]);
    assert_eq!(
        project.pack(Some(&second)).await.unwrap().warnings,
        second.warnings
    );
    fs::remove_file(project.dir.join("requirements.txt")).unwrap();
    assert_warns(&project.pack(None).await.unwrap(), "run `uv lock`");
    project.write("pdm.lock", "");
    assert_warns(&project.pack(None).await.unwrap(), "pdm.lock are ignored");
}

#[tokio::test]
async fn requirements_that_are_not_installed_are_named() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    wheel(&mirror, "a 1");
    project.write("requirements/prod.txt", "a");
    assert_warns(
        &project.pack(None).await.unwrap(),
        "`-r requirements/prod.txt`",
    );
    project.manifest("dependencies = ['a']");
    project.write("requirements.txt", "# Mine\nA==1\nb==1\nsnakepit");
    assert_warns(&project.pack(None).await.unwrap(), "needs: b;");
}

#[tokio::test]
async fn a_leftover_lock_does_not_hide_the_requirements() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    wheel(&mirror, "a 1");
    project.write("requirements.txt", "a==1");
    for name in ["poetry.lock", "pylock.toml"] {
        project.write(name, "lock-version = '1.0'");
        assert_eq!(pins(&project.pack(None).await.unwrap()), "a==1");
    }
}

#[tokio::test]
async fn the_default_index_never_replaces_a_broken_one() {
    let Some(mirror) = mirror() else { return };
    let project = Project::new();
    wheel(&mirror, "a 1");
    project.manifest("dependencies = ['a']");
    project.write("requirements.txt", "--find-links ./gone\na==1");
    assert_fails(
        project.pack(None).await,
        "with the indexes in requirements.txt",
    );
}

#[tokio::test]
async fn optional_packages_of_poetry_need_a_lock_only_if_selected() {
    let project = Project::new();
    let manifest =
        "[tool.poetry.dependencies]\nsnakepit = '*'\na.optional = true\nb = [{optional = true}]";
    project.write("pyproject.toml", manifest);
    assert_eq!(pins(&project.pack(None).await.unwrap()), "");
    project.write(
        "pyproject.toml",
        format!("tool.snakepit.extras = ['x']\n{manifest}"),
    );
    assert_fails(project.pack(None).await, "run `poetry lock`");
}

#[tokio::test]
async fn checking_uv_lock_may_download_a_build_backend() {
    if std::env::var_os("RELEASE_TEST_MIRROR").is_none() {
        let home = tempfile::tempdir().unwrap();
        let mut test = this_test(home.path());
        return assert!(output(test.env("UV_NO_CACHE", "1")).contains("1 passed"));
    }
    let project = Project::new();
    let address = private_index(&project, "");
    project.write(
        "wheels.py",
        format!("{WHEELS}\nbuild_editable = build_wheel"),
    );
    project.write("value", "");
    project.write("pyproject.toml", format!(
        "project = {{name = 'lib', version = '1', requires-python = '>=3.11', dynamic = ['dependencies']}}
build-system = {{requires = ['private'], build-backend = 'wheels', backend-path = ['.']}}
tool.uv.index = [{{url = 'http://{address}/', default = true}}]"
    ));
    uv_lock(&project);
    assert_eq!(pins(&project.pack(None).await.unwrap()), "");
}

#[tokio::test]
async fn settings_may_not_have_a_password() {
    let settings = r#"{"env": {"URL": "postgresql://app:s3cret@localhost/a"}}"#;
    let packed = snakepit_release::pack(&Project::new().dir, settings, &target(None)).await;
    assert_fails(packed, "a URL in the settings");
}

#[tokio::test]
async fn extras_and_pylock_toml_select_the_packages() {
    let Some(mirror) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    for words in ["a 1", "b 1", "c 1"] {
        wheel(&mirror, words);
    }
    let rest = "optional-dependencies = {x = ['b'], y = ['c']}\n[tool.snakepit]\nextras = ['x']";
    project.manifest(&format!("dependencies = ['a']\n{rest}"));
    assert_eq!(pins(&project.pack(None).await.unwrap()), "a==1 b==1");
    uv(&project, "export --extra=x -o pylock.toml");
    wheel(&mirror, "a 2");
    assert_eq!(pins(&project.pack(None).await.unwrap()), "a==1 b==1");
    fs::remove_file(project.dir.join("uv.lock")).unwrap();
    let bundle = project.pack(None).await.unwrap();
    assert_eq!(
        run(
            &project.install(&bundle, &runtime).await,
            "import a, b; print(a.VALUE)"
        ),
        "1"
    );

    project.manifest(&format!("dependencies = ['a', 'c']\n{rest}"));
    let outdated = project.pack(None).await.unwrap();
    assert_eq!(pins(&outdated), "a==1 b==1 c==1");
    assert_warns(&outdated, "pylock.toml is out of date, because it lacks c");
}

#[tokio::test]
async fn all_conflicts_are_reported_at_once() {
    let project = Project::new();
    project.write("requirements.txt", "grpcio==1.0\nProtobuf==3.0");
    let target = Target {
        requirements: vec!["grpcio>=1.60".into(), "protobuf>=5".into()],
        ..target(None)
    };
    let packed = snakepit_release::pack(&project.dir, SETTINGS, &target).await;
    assert_fails(packed, "need grpcio>=1.60; and protobuf 3.0");
}

#[tokio::test]
async fn a_workspace_member_gets_its_siblings_and_the_indexes_of_the_root() {
    let Some(mirror) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    // This one would win if the member lost the root's index.
    wheel(&mirror, "private 2");
    wheel(&project.root.path().join("index/private"), "private 1");
    project.write(
        "../index/private/index.html",
        "<a href='private-1-py3-none-any.whl'>a</a>",
    );
    let index = format!("file://{}/index", project.root.path().display());
    project.write(
        "../pyproject.toml",
        format!(
            "[tool.uv]
workspace.members = ['my project', 'libs/*']
sources = {{core.workspace = true, private.index = 'own'}}
index = [{{name = 'own', url = '{index}', explicit = true}}]"
        ),
    );
    let needs = "dependencies = ['base']\n[tool.uv.sources]\nbase.workspace = true";
    library(&project, "../libs/core", "core", needs);
    library(&project, "../libs/base", "base", "");
    library(&project, "../libs/unused", "unused", "");
    project.write("../libs/core/.env", "");
    project.manifest("dependencies = ['core', 'private']");
    for copy in ["without the lock", "with it"].map(|it| mirror.with_file_name(it)) {
        let bundle = project.pack(None).await.unwrap();
        assert!(
            lock(&bundle).contains("# --index=own="),
            "{}",
            lock(&bundle)
        );
        assert!(
            !bundle
                .listing
                .files
                .iter()
                .any(|it| it.0.contains("unused") || it.0.ends_with(".env"))
        );
        let code = "import base, core, private; print(base.VALUE, core.VALUE, private.VALUE)";
        assert_eq!(
            run(&project.install(&bundle, &runtime).await, code),
            "base core 1"
        );
        unpack(&bundle.bytes, &copy, "", false).unwrap();
        assert_eq!(pack(&copy, None).await.unwrap().bytes, bundle.bytes);
        uv_lock(&project);
    }
}

#[tokio::test]
async fn a_path_dependency_may_be_anywhere_in_the_repository() {
    let Some(_) = mirror() else { return };
    let (project, runtime) = (Project::new(), runtime().await);
    git(project.root.path(), "init");
    library(&project, "../shared", "shared", "");
    wheel(&project.root.path().join("files"), "a 1");
    project.write(
        "requirements.txt",
        "-e ../shared\n../files/a-1-py3-none-any.whl",
    );
    let first = project.pack(None).await.unwrap();
    project.write("../shared/value", "edited");
    let installed = project
        .install(&project.pack(Some(&first)).await.unwrap(), &runtime)
        .await;
    assert_eq!(
        run(&installed, "import a, shared; print(shared.VALUE)"),
        "edited"
    );
}

#[tokio::test]
async fn a_node_logs_in_to_an_index_with_its_own_variables() {
    if std::env::var_os("RELEASE_TEST_MIRROR").is_none() {
        let home = tempfile::tempdir().unwrap();
        let mut test = this_test(home.path());
        return assert!(output(test.env("TOKEN", "s3cret")).contains("1 passed"));
    }
    let (project, runtime) = (Project::new(), runtime().await);
    // That is ci:s3cret.
    let address = private_index(&project, "Basic Y2k6czNjcmV0");
    project.write(
        "requirements.txt",
        format!("--index-url http://ci:${{TOKEN}}@{address}/\nprivate==1"),
    );
    for declared in ["", "dependencies = ['private']"] {
        project.manifest(declared);
        let bundle = project.pack(None).await.unwrap();
        assert!(!lock(&bundle).contains("s3cret"));
        run(&project.install(&bundle, &runtime).await, "import private");
    }
}

/// This downloads Poetry.
#[tokio::test]
async fn poetry_exports_its_own_lock() {
    if std::env::var_os("RELEASE_TEST_MIRROR").is_none() {
        let mut test = Command::new("bash");
        test.args(["-c", r#". "$0"; use_pip_settings; exec "$@""#]);
        test.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/../../scripts/lib.sh"));
        test.arg(std::env::current_exe().unwrap());
        test.args(["--exact", std::thread::current().name().unwrap()]);
        test.env("SNAKEPIT_PYTHON", python());
        return assert!(output(test.env("RELEASE_TEST_MIRROR", "pip")).contains("1 passed"));
    }
    let (project, runtime) = (Project::new(), runtime().await);
    let address = private_index(&project, "");
    for name in ["extra", "tests"] {
        wheel(&project.dir.join("files"), &format!("{name} 1"));
    }
    let manifest = format!(
        "[tool.poetry]
package-mode = false
source = [{{name = 'own', url = 'http://{address}/'}}]
extras.x = ['extra']
group.dev.dependencies.tests.path = 'files/tests-1-py3-none-any.whl'
[tool.snakepit]
extras = ['x']
[tool.poetry.dependencies]
python = '^3.11'
private = '*'
extra = {{path = 'files/extra-1-py3-none-any.whl', optional = true}}\n"
    );
    project.write("pyproject.toml", &manifest);
    assert_fails(project.pack(None).await, "run `poetry lock`");
    let mut poetry = Command::new(Path::new(&python()).with_file_name("uv"));
    poetry
        .current_dir(&project.dir)
        .env("POETRY_VIRTUALENVS_CREATE", "false");
    poetry.env("POETRY_CACHE_DIR", project.root.path().join("poetry"));
    output(
        poetry.args(
            "tool run --from=poetry>=2,<3 --with=poetry-plugin-export poetry lock".split(' '),
        ),
    );
    let bundle = project.pack(None).await.unwrap();
    assert!(
        lock(&bundle).contains(&format!("# --index=own=http://{address}")),
        "{}",
        lock(&bundle)
    );
    let code = "import extra, private, importlib.util as u; print(u.find_spec('tests'))";
    assert_eq!(run(&project.install(&bundle, &runtime).await, code), "None");

    project.write("pyproject.toml", format!("{manifest}other = '*'"));
    assert_fails(project.pack(Some(&bundle)).await, "poetry lock");
    let locked = fs::read_to_string(project.dir.join("poetry.lock")).unwrap();
    project.write("poetry.lock", locked.replace("^3.11", "^3.12"));
    assert_fails(project.pack(None).await, "requires Python ^3.12");
}
