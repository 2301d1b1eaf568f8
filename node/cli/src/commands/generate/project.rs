//! `snakepit init`: generates a Python project, either with plain tools and their tests, or with the example agent.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;
use snakepit_local::project::MANIFEST;
use snakepit_local::python;
use snakepit_report::format::first_chars;

use super::adapter::{TOOLS, write_new};
use crate::output::warn;
use crate::{Context, Error, Result, note};

/// Leaves room for a prefix in a pool name.
const NAME_CHARS_MAX: usize = 60;
/// Replaces the docstring of the template, which is about `cluster up`.
const DOCSTRING: &str = r#""""Tools of {{project}}: plain functions, run by the workers of a Snakepit cluster.

Start `snakepit dev` in this directory, and try them in another terminal:

    snakepit call greet name=ada
    snakepit session create demo
    snakepit call add_up amount=2.5 --session demo
    snakepit call count to=3
""""#;

macro_rules! agent_files {
    ($($path:literal),*) => {
        [$(($path, include_str!(concat!("../../../../../python/examples/agent/", $path)))),*]
    };
}

/// The paths and contents of the example agent's files. Its module is `support`.
const AGENT: [(&str, &str); 13] = agent_files!(
    "README.md",
    "pyproject.toml",
    "support.py",
    "scripted_model.py",
    "shop.py",
    "web.py",
    "tests/test_support.py",
    "package.json",
    "page/index.html",
    "page/main.jsx",
    "page/chat.jsx",
    "page/refunds.jsx",
    ".gitignore"
);

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Template {
    /// Plain functions and their tests
    Tools,
    /// A pydantic-ai agent with approvals and a chat page; it needs no API key
    Agent,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Project directory; created if it does not exist. The project is named after it
    dir: PathBuf,
    /// Kind of project to generate
    #[arg(long, value_enum, default_value = "tools", value_name = "KIND")]
    template: Template,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    let dir = &args.dir;
    let absolute = fs::create_dir_all(dir).and_then(|()| dir.canonicalize());
    let absolute = absolute.map_err(Error::file("create directory", dir))?;
    let (project, module) = names(&absolute.file_name().unwrap_or_default().to_string_lossy());
    let (module, files) = match args.template {
        Template::Tools => (&*module, tools_files(&project, &module)),
        Template::Agent => ("support", agent_files(&project)),
    };
    let files = files.into_iter().map(|(path, text)| (dir.join(path), text));
    // A new repository often has these files already.
    let is_kept = |path: &Path| {
        (path.ends_with(".gitignore") || path.ends_with("README.md"))
            && path.symlink_metadata().is_ok()
    };
    let files: Vec<_> = files.filter(|(path, _)| !is_kept(path)).collect();
    let hint = format!(
        "choose another directory; an existing project only needs the table [tool.snakepit] in its {MANIFEST}, with a line such as adapter = \"my_tools\""
    );
    let paths = write_new(&files, &hint)?;
    let json = json!({ "name": project, "adapter": module, "files": paths });
    context.done(&format!("wrote {}", paths.join(", ")), &json)?;
    note_next_steps(dir, &absolute, args.template).await;
    create_environment(&absolute).await;
    Ok(())
}

fn tools_files(project: &str, module: &str) -> Vec<(String, String)> {
    let (tools, tests) = TOOLS;
    let (_, code) = tools.split_once("\n\"\"\"").unwrap_or_default();
    let fill = |template: &str| {
        template
            .replace("{{project}}", project)
            .replace("{{name}}", module)
            .replace("{{source}}", "project=__file__")
    };
    vec![
        (
            MANIFEST.into(),
            fill(include_str!("templates/project.toml")),
        ),
        (format!("{module}.py"), fill(&format!("{DOCSTRING}{code}"))),
        (format!("tests/test_{module}.py"), fill(tests)),
        (".gitignore".into(), "__pycache__/\n.venv/\n.env\n".into()),
    ]
}

fn agent_files(project: &str) -> Vec<(String, String)> {
    let name = format!("\nname = \"{project}\"");
    let file = |(path, text): (&str, &str)| {
        // The links in the README's last section only work in our repository.
        let (text, _) = text.split_once("\n## Learn more").unwrap_or((text, ""));
        (path.to_owned(), text.replace("\nname = \"support\"", &name))
    };
    AGENT.map(file).into()
}

/// Without this `.venv`, `uv run` would create one that lacks Snakepit, and no index has our package.
async fn create_environment(dir: &Path) {
    let (venv, python) = (dir.join(".venv"), python::default());
    if venv.symlink_metadata().is_ok() || python::unusable(&python).await.is_some() {
        return;
    }
    let mut create = Command::new(&python);
    let output = create
        .args(["-Pc", include_str!("environment.py")])
        .arg(&venv)
        .output();
    if output.is_ok_and(|output| output.status.success()) {
        note!("\n`uv run pytest` works too: the new .venv also sees the packages of {python}");
    } else {
        let _ = fs::remove_dir_all(&venv);
        warn(&crate::failed!(
            "{python} cannot create .venv, so `uv run` won't find Snakepit"
        ));
    }
}

async fn note_next_steps(dir: &Path, absolute: &Path, template: Template) {
    let own = python::environment_in(absolute).map(|venv| format!("{venv}/bin/python"));
    let python = own.unwrap_or_else(python::default);
    if let Some(problem) = python::unusable(&python).await {
        warn(&problem);
    }
    let has = |module: &str| {
        let code =
            format!("import importlib.util as u; raise SystemExit(not u.find_spec('{module}'))");
        let output = Command::new(&python).args(["-c", &code]).output();
        output.is_ok_and(|output| output.status.success())
    };
    let word = quoted(&python);
    let install = match has("pip") {
        true => format!("{word} -m pip install"),
        false => format!("uv pip install --python {word}"),
    };
    // `cd` would take a leading dash for an option.
    let is_option = dir.to_string_lossy().starts_with('-');
    let dir = quoted(&if is_option { absolute } else { dir }.to_string_lossy());
    if let Template::Agent = template {
        note!(
            "\nto test it, and then run it:\n  {install} 'pydantic-ai-slim[openai]' fastapi uvicorn pytest\n  cd {dir}"
        );
        note!("  {word} -m pytest\n  npm install && npm run build\n  snakepit dev");
        return note!(
            "then, in a second terminal, serve http://localhost:8000:\n  {word} -m uvicorn web:app\nask it to refund order A17, and approve that at http://localhost:8000/?staff"
        );
    }
    note!("\nto test it, and then run it:");
    if !has("pytest") {
        note!("  {install} pytest");
    }
    note!("  cd {dir}\n  {word} -m pytest\n  snakepit dev");
}

/// The names of the project and of its module. The suffix of the module keeps it from shadowing another one, such as
/// `email`, and from being a reserved word.
fn names(folder: &str) -> (String, String) {
    let folder = first_chars(folder, NAME_CHARS_MAX).to_ascii_lowercase();
    let words = folder.split(|letter: char| !letter.is_ascii_alphanumeric());
    let mut words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
    // Installing a project with the name of our package would replace that.
    let is_usable = |word: &&str| word.starts_with(char::is_alphabetic) && *word != "snakepit";
    if !words.first().is_some_and(is_usable) {
        words.insert(0, "my");
    }
    let project = words.join("-");
    if !project.ends_with("-tools") {
        words.push("tools");
    }
    (project, words.join("_"))
}

/// A word for the shell.
fn quoted(word: &str) -> String {
    let is_plain = |letter: char| letter.is_alphanumeric() || "/._-".contains(letter);
    match word.chars().all(is_plain) {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_folder_gives_a_project_and_a_module_name() {
        for (folder, project, module) in [
            ("email", "email", "email_tools"),
            ("my_tools", "my-tools", "my_tools"),
            ("My App (v1.2)", "my-app-v1-2", "my_app_v1_2_tools"),
            ("2048", "my-2048", "my_2048_tools"),
            ("snakepit", "my-snakepit", "my_snakepit_tools"),
            ("聊天", "my", "my_tools"),
        ] {
            assert_eq!(names(folder), (project.into(), module.into()));
        }
        assert!(names(&"1".repeat(200)).0.len() <= 64);
    }
}
