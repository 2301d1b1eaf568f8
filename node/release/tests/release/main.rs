//! Packs and installs projects. Tests with dependencies run the real uv, offline, on wheels that they build.

mod archives;
mod dependencies;
mod installs;
mod layouts;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use snakepit_release::{Bundle, Cache, Installed, Runtime, Target, inspect};
use snakepit_report::Result;

const SETTINGS: &str = r#"{"adapter":"tools"}"#;

fn python() -> String {
    let own = || format!("{}/../../.venv/bin/python", env!("CARGO_MANIFEST_DIR"));
    std::env::var("SNAKEPIT_PYTHON").unwrap_or_else(|_| own())
}

/// Nodes run these futures in tasks.
fn sendable<T: Send>(future: T) -> T {
    future
}

async fn runtime() -> Runtime {
    sendable(Runtime::detect(&python())).await.unwrap()
}

fn target(previous: Option<&Bundle>) -> Target {
    Target {
        python_version: "3.11".into(),
        requirements: vec!["hpack<5,>=4.1".into()],
        previous_lock: previous.map(lock).unwrap_or_default(),
    }
}

fn lock(bundle: &Bundle) -> String {
    inspect(&bundle.bytes).unwrap().lock
}

#[track_caller]
fn assert_fails<T>(outcome: Result<T>, expected: &str) {
    let error = outcome.err().expect(expected).to_string();
    assert!(error.contains(expected), "{error}");
    assert!(!error.contains("s3cret"), "{error}");
}

/// A text as `>` saves it in Windows PowerShell.
fn from_powershell(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let [text, errors] = [output.stdout, output.stderr].map(|it| String::from_utf8(it).unwrap());
    assert!(output.status.success(), "{text}{errors}");
    text.trim().into()
}

fn git(dir: &Path, words: &str) {
    output(Command::new("git").current_dir(dir).args(words.split(' ')));
}

/// What a worker of the release would print.
fn run(installed: &Installed, code: &str) -> String {
    let mut python = Command::new(installed.venv.join("bin/python"));
    python.current_dir(&installed.source).envs(&installed.env);
    output(python.args(["-c", code]))
}

/// A project, and a cache beside it.
struct Project {
    root: tempfile::TempDir,
    dir: PathBuf,
    cache: Cache,
}

impl Project {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let project = Self {
            dir: root.path().join("my project"),
            cache: Cache::new(root.path().join("cache"), 0),
            root,
        };
        project.manifest("");
        project
    }

    fn manifest(&self, rest: &str) {
        let start = "[project]\nname = 'p'\nversion = '1'\nrequires-python = '>=3.11'";
        self.write("pyproject.toml", format!("{start}\n{rest}"));
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let path = self.dir.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    }

    async fn pack(&self, previous: Option<&Bundle>) -> Result<Bundle> {
        pack(&self.dir, previous).await
    }

    async fn install(&self, bundle: &Bundle, runtime: &Runtime) -> Installed {
        let installed = sendable(self.cache.install(bundle.bytes.clone(), runtime));
        installed.await.unwrap()
    }

    fn environments(&self) -> usize {
        let entries = fs::read_dir(self.root.path().join("cache/environments")).unwrap();
        let entries = entries.flatten();
        entries.filter(|it| !it.path().is_symlink()).count()
    }
}

async fn pack(dir: &Path, previous: Option<&Bundle>) -> Result<Bundle> {
    snakepit_release::pack(dir, SETTINGS, &target(previous)).await
}
