//! Selects the Python interpreter for workers, and checks it before nodes are started.

mod checks;

use std::path::Path;

use snakepit_report::{Error, Result, failed};

pub use self::checks::checks;
use self::checks::worker_problem;

/// The default interpreter: `SNAKEPIT_PYTHON`, or that of the virtual environment in which this program is installed,
/// or `python3` in `PATH`.
pub fn default() -> String {
    std::env::var("SNAKEPIT_PYTHON")
        .ok()
        .filter(|python| !python.is_empty())
        .or_else(own_environment)
        .unwrap_or_else(|| "python3".into())
}

/// The interpreter of the virtual environment whose `bin` contains this program.
fn own_environment() -> Option<String> {
    let program = std::env::current_exe().ok()?;
    let folder = program.parent()?;
    let is_environment = folder.parent()?.join("pyvenv.cfg").exists();
    let python = folder.join("python3").to_str()?.to_owned();
    is_environment.then_some(python)
}

/// The virtual environment of the project in this folder, or else that of its uv workspace if that has Snakepit.
pub fn environment_in(dir: &Path) -> Option<String> {
    let own = Some(dir.join(".venv")).filter(|venv| venv.join("pyvenv.cfg").exists());
    let shared = || {
        let is_workspace = |root: &&Path| {
            let manifest = snakepit_proto::text::read(root.join("pyproject.toml"));
            manifest.is_ok_and(|text| text.contains("tool.uv.workspace"))
        };
        let venv = dir.ancestors().skip(1).find(is_workspace)?.join(".venv");
        venv.join("bin/snakepit-worker").exists().then_some(venv)
    };
    own.or_else(shared)?.to_str().map(str::to_owned)
}

/// Why the interpreter cannot run the workers of any adapter; `None` if it can.
pub async fn unusable(python: &str) -> Option<Error> {
    let (problem, remedy) = worker_problem(python).await?;
    Some(failed!("{python} cannot run workers: {problem}").hint(remedy))
}

/// Check that the interpreter has the packages that every worker imports, in compatible versions.
pub async fn check(python: &str) -> Result {
    let alternatives =
        "or choose a different Python with --python, or run without workers: --workers 0";
    let problem = unusable(python).await;
    problem.map_or(Ok(()), |error| Err(error.append_hint(alternatives)))
}

/// The current directory, if the adapter's module is in it.
pub fn folder_of(adapter: &str) -> Option<String> {
    let module = adapter.split(['.', ':']).next();
    let module = module.filter(|name| !name.is_empty())?;
    let folder = std::env::current_dir().ok()?;
    let has = |path: String| folder.join(path).is_file();
    let is_here = has(format!("{module}.py")) || has(format!("{module}/__init__.py"));
    is_here
        .then(|| folder.to_str().map(str::to_owned))
        .flatten()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_member_uses_the_environment_of_its_workspace() {
        let root = tempfile::tempdir().unwrap();
        let (member, venv) = (root.path().join("apps/a"), root.path().join(".venv"));
        fs::write(root.path().join("pyproject.toml"), "[tool.uv.workspace]").unwrap();
        fs::create_dir_all(venv.join("bin")).unwrap();
        assert_eq!(environment_in(&member), None);
        fs::write(venv.join("bin/snakepit-worker"), "").unwrap();
        assert_eq!(environment_in(&member).as_deref(), venv.to_str());
    }

    #[tokio::test]
    async fn a_missing_python_is_refused_with_a_hint() {
        let error = check("/nowhere/python").await.unwrap_err().to_string();
        assert!(error.contains("cannot run /nowhere/python"), "{error}");
        assert!(error.contains("--workers 0"), "{error}");
    }
}
