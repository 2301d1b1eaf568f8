//! Checks Python, its packages and the adapter.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use snakepit_report::format::first_names;
use tokio::process::Command;
use tokio::time::timeout;

use crate::check::{Check, Checks, Verdict};

const FACTS: &str = include_str!("facts.py");
const ADAPTER: &str = include_str!("adapter.py");
/// Time limit for the script that reads the versions of Python and its packages.
const FACTS_TIMEOUT: Duration = Duration::from_secs(20);
/// The oldest Python version that the package `snakepit` supports.
const PYTHON_MIN: [u32; 2] = [3, 11];
const INTERPRETER_REMEDY: &str =
    "install Python 3.11 or newer, or choose a different one with --python";
/// Maximum number of tools to name.
const TOOLS_SHOWN: usize = 8;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Facts {
    executable: String,
    version: [u32; 3],
    free_threaded: bool,
    /// Version of the package `snakepit`; empty if it cannot be imported.
    package: String,
    /// Why a worker cannot start; empty if it can.
    error: String,
    /// The probable reason: a file that was imported by mistake.
    hiding: Option<Hiding>,
    /// Whether pip refuses to install into this Python.
    is_managed: bool,
    /// Environments that uv creates have no pip.
    lacks_pip: bool,
}

/// A file of the user that was imported in place of a module with the same name.
#[derive(Debug, Deserialize)]
struct Hiding {
    file: String,
    module: String,
    /// Whether it hides a package, and not a module of Python itself.
    is_package: bool,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Loaded {
    tools: Vec<String>,
    error: String,
    hint: String,
    /// Whether the global lock is on after the adapter was loaded.
    gil: bool,
    /// Whether the global lock was on before the adapter was loaded, but after the package was.
    gil_before: bool,
}

/// Check an interpreter, its packages and an adapter.
pub async fn checks(python: &str, adapter: &str, adapter_timeout: Duration) -> Vec<Check> {
    let mut checks = Checks::new("python");
    if let Some(facts) = environment(&mut checks, python).await
        && facts.error.is_empty()
    {
        load(&mut checks, python, adapter, adapter_timeout, &facts).await;
    }
    checks.checks
}

/// Why a Python cannot run workers of any adapter, and how to correct it; `None` if it can.
pub(crate) async fn worker_problem(python: &str) -> Option<(String, String)> {
    let mut checks = Checks::new("python");
    environment(&mut checks, python).await;
    let mut checks = checks.checks.into_iter();
    let failed = checks.find(|check| check.verdict == Verdict::Fail)?;
    Some((format!("{}: {}", failed.name, failed.found), failed.remedy))
}

/// Check the interpreter and its packages. Returns `None` if the interpreter does not run.
async fn environment(checks: &mut Checks, python: &str) -> Option<Facts> {
    match run::<Facts>(Command::new(python), FACTS, &[], FACTS_TIMEOUT).await {
        Ok(facts) => {
            interpreter(checks, &facts);
            package(checks, &facts);
            Some(facts)
        }
        Err(found) => {
            checks.fail("interpreter", found, INTERPRETER_REMEDY);
            None
        }
    }
}

fn interpreter(checks: &mut Checks, facts: &Facts) {
    let [major, minor, patch] = facts.version;
    let found = format!("{major}.{minor}.{patch} at {}", facts.executable);
    let verdict = match [major, minor] < PYTHON_MIN {
        true => Verdict::Fail,
        false => Verdict::Ok,
    };
    checks.add("interpreter", verdict, found, INTERPRETER_REMEDY);
}

/// Check the package `snakepit` and what it imports.
fn package(checks: &mut Checks, facts: &Facts) {
    let (name, version) = ("package snakepit", &facts.package);
    let own = env!("CARGO_PKG_VERSION");
    let remedy = installation(facts, checkout().as_deref());
    if let Some(hiding @ Hiding { file, module, .. }) = &facts.hiding {
        let hidden = match hiding.is_package {
            true => "the package",
            false => "Python's module",
        };
        let found = format!(
            "your file {file} shadows {hidden} {module}: {}",
            facts.error
        );
        checks.fail(name, found, "rename it");
    } else if !facts.error.is_empty() {
        checks.fail(name, &facts.error, remedy);
    } else if version == own {
        checks.ok(name, own);
    } else {
        checks.warn(name, format!("{version}, but the CLI has {own}"), remedy);
    }
}

/// How to install the package. On PyPI, `snakepit` is the program of somebody else, and ours is not published.
fn installation(facts: &Facts, checkout: Option<&Path>) -> String {
    let python = &facts.executable;
    let source = match checkout {
        Some(checkout) => checkout.join("python").display().to_string(),
        None => "dist/*.whl".to_owned(),
    };
    let command = match facts.is_managed {
        true => format!(
            "this is a system-managed Python, so use a virtual environment: {python} -m venv .venv && .venv/bin/python -m pip install {source}, then select it with --python .venv/bin/python"
        ),
        false if facts.lacks_pip => format!("uv pip install --python {python} {source}"),
        false => format!("{python} -m pip install {source}"),
    };
    match checkout {
        Some(_) => command,
        None => format!(
            "{command}; `scripts/package` in the source code of Snakepit builds these wheels, or install 'git+URL#subdirectory=python' with the URL of its repository"
        ),
    }
}

/// The source code from which this program was built, if it still lies there.
fn checkout() -> Option<PathBuf> {
    let program = std::env::current_exe().ok()?;
    let mut folders = program.ancestors();
    let is_ours = |folder: &&Path| {
        let project = std::fs::read_to_string(folder.join("python/pyproject.toml"));
        project.is_ok_and(|text| text.contains("name = \"snakepit-cluster\""))
    };
    folders.find(is_ours).map(Path::to_owned)
}

async fn load(checks: &mut Checks, python: &str, adapter: &str, time: Duration, facts: &Facts) {
    let name = format!("adapter {adapter}");
    let remedy = "import it in Python to see why; the current directory is searched first";
    let loaded = match run::<Loaded>(Command::new(python), ADAPTER, &[adapter], time).await {
        Ok(loaded) => loaded,
        Err(found) => return checks.fail(&name, found, remedy),
    };
    if !loaded.error.is_empty() {
        let hint = match loaded.hint.as_str() {
            "" => remedy,
            hint => hint,
        };
        return checks.fail(&name, &loaded.error, hint);
    }
    let names = first_names(&loaded.tools, TOOLS_SHOWN);
    let found = format!("{} tools: {names}", loaded.tools.len());
    checks.ok(&name, found);
    threads(checks, facts.free_threaded, &loaded);
}

/// Check whether a worker with concurrency `thread` can run Python code in parallel.
fn threads(checks: &mut Checks, free_threaded: bool, loaded: &Loaded) {
    let turned_on = |by: &str| format!("free-threaded, but {by} re-enabled the GIL");
    let remedy = "find the module with `python -W error`, or set PYTHON_GIL=0 in the pool's env";
    match (free_threaded, loaded.gil_before, loaded.gil) {
        (false, ..) => checks.ok(
            "threads",
            "GIL enabled: a worker's slots take turns, but workers run in parallel",
        ),
        (true, _, false) => checks.ok("threads", "free-threaded: a worker's slots run in parallel"),
        (true, true, true) => checks.warn(
            "threads",
            turned_on("grpcio or protobuf"),
            "use releases that support free-threaded Python, or set PYTHON_GIL=0 in the pool's env",
        ),
        (true, false, true) => checks.warn("threads", turned_on("a module of the adapter"), remedy),
    }
}

/// Run a script, and parse the last line of its output as JSON.
async fn run<T: DeserializeOwned>(
    mut command: Command,
    script: &str,
    arguments: &[&str],
    time: Duration,
) -> Result<T, String> {
    let python = command.as_std().get_program().display().to_string();
    command
        .arg("-c")
        .arg(script)
        .args(arguments)
        .stdin(Stdio::null())
        .kill_on_drop(true);
    let output = match timeout(time, command.output()).await {
        Ok(output) => output.map_err(|error| format!("cannot run {python}: {error}"))?,
        Err(_) => return Err(format!("it did not finish within {} s", time.as_secs())),
    };
    let last_line = |output: &[u8]| {
        let text = String::from_utf8_lossy(output);
        text.trim_end()
            .lines()
            .last()
            .map(|line| line.trim().to_owned())
    };
    let result = last_line(&output.stdout);
    let result = result.and_then(|line| serde_json::from_str(&line).ok());
    result.ok_or_else(|| {
        let error = last_line(&output.stderr).unwrap_or_else(|| output.status.to_string());
        format!("{python} failed: {error}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_missing_packages_are_reported() {
        let mut checks = Checks::new("python");
        let own = env!("CARGO_PKG_VERSION");
        for (version, package_version, error) in [
            ([3, 9, 1], own, ""),
            ([4, 0, 0], "9", ""),
            ([3, 12, 0], "", "no snakepit"),
        ] {
            let facts = Facts {
                version,
                package: package_version.into(),
                error: error.into(),
                ..Facts::default()
            };
            interpreter(&mut checks, &facts);
            package(&mut checks, &facts);
        }
        let verdicts: Vec<_> = checks.checks.iter().map(|c| c.verdict).collect();
        use Verdict::{Fail, Ok, Warn};
        assert_eq!(verdicts, [Fail, Ok, Ok, Warn, Ok, Fail]);
    }

    #[test]
    fn hints_name_what_can_be_installed() {
        let checkout = Some(Path::new("/src"));
        let python = |is_managed, lacks_pip| Facts {
            executable: "python3".into(),
            is_managed,
            lacks_pip,
            ..Facts::default()
        };
        let of_uv = installation(&python(false, true), checkout);
        assert_eq!(of_uv, "uv pip install --python python3 /src/python");
        let plain = installation(&python(false, false), checkout);
        assert_eq!(plain, "python3 -m pip install /src/python");
        let wheels = installation(&python(false, false), None);
        assert!(
            wheels.starts_with("python3 -m pip install dist/*.whl; "),
            "{wheels}"
        );
        let managed = installation(&python(true, false), checkout);
        assert!(
            managed
                .contains("python3 -m venv .venv && .venv/bin/python -m pip install /src/python")
        );
    }

    #[tokio::test]
    async fn a_file_that_hides_a_module_is_named() {
        let python = crate::python::default();
        // `cargo test` must work without the package, so this one imports the same modules in its place.
        let packages = tempfile::tempdir().unwrap();
        let imports = "from queue import Queue\nfrom json import loads\n";
        std::fs::create_dir(packages.path().join("snakepit")).unwrap();
        std::fs::write(packages.path().join("snakepit/__init__.py"), imports).unwrap();
        for (file, hidden) in [
            ("queue.py", "Python's module queue"),
            ("types.py", "Python's module types"),
            ("json/__init__.py", "Python's module json"),
            ("snakepit.py", "the package snakepit"),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let path = dir.path().canonicalize().unwrap().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(&path, "x = 1\n").unwrap();
            let mut command = Command::new(&python);
            command.current_dir(dir.path());
            if std::env::var_os("SNAKEPIT_PYTHON").is_none() {
                // Installed packages can import these modules before the script does.
                command.arg("-S").env("PYTHONPATH", packages.path());
            }
            let facts = run::<Facts>(command, FACTS, &[], FACTS_TIMEOUT).await;
            let mut checks = Checks::new("python");
            package(&mut checks, &facts.unwrap());
            let check = checks.checks.remove(0);
            let expected = format!("your file {} shadows {hidden}: ", path.display());
            assert!(check.found.starts_with(&expected), "{}", check.found);
            assert_eq!(check.remedy, "rename it");
        }
    }

    #[test]
    fn the_module_that_turned_the_lock_on_is_reported() {
        let result = |free_threaded, gil_before, gil| {
            let mut checks = Checks::new("python");
            let loaded = Loaded {
                gil,
                gil_before,
                ..Loaded::default()
            };
            threads(&mut checks, free_threaded, &loaded);
            let check = checks.checks.remove(0);
            (check.verdict == Verdict::Ok, check.found)
        };
        let (good, found) = result(true, false, false);
        assert!(good && found.contains("in parallel"), "{found}");
        let (good, found) = result(true, true, true);
        assert!(!good && found.contains("grpcio"), "{found}");
        let (good, found) = result(true, false, true);
        assert!(!good && found.contains("adapter"), "{found}");
        let (good, found) = result(false, true, true);
        assert!(good && found.contains("take turns"), "{found}");
    }

    #[tokio::test]
    async fn a_missing_python_is_reported() {
        let checks = checks("/nowhere/python", "x", Duration::from_secs(5)).await;
        assert_eq!((checks.len(), checks[0].verdict), (1, Verdict::Fail));
        assert!(checks[0].found.starts_with("cannot run /nowhere/python"));
    }
}
