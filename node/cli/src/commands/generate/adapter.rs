//! `snakepit gen adapter`: generates a Python adapter that runs without changes, and its tests.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::PathBuf;

use clap::ValueEnum;
use serde_json::json;

use crate::{Context, Error, Result, failed, note};

/// Reserved words of Python.
const KEYWORDS: &[&str] = &[
    "and", "as", "assert", "async", "await", "break", "class", "continue", "def", "del", "elif",
    "else", "except", "finally", "for", "from", "global", "if", "import", "in", "is", "lambda",
    "nonlocal", "not", "or", "pass", "raise", "return", "try", "while", "with", "yield",
];
/// Modules that the generated module imports. A module with the same name would hide them.
const IMPORTED_MODULES: &[&str] = &[
    "asyncio",
    "collections",
    "pytest",
    "snakepit",
    "snakepit_bridge",
    "time",
    "typing",
];

/// The templates of a module with plain functions, and of its tests.
pub(super) const TOOLS: (&str, &str) = (
    include_str!("templates/tools.py"),
    include_str!("templates/test_tools.py"),
);

/// Form of an adapter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Template {
    /// Plain functions
    Tools,
    /// A class, instantiated once per request
    Class,
    /// A class in the style of Snakepit for Elixir
    Bridge,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Module name
    #[arg(value_parser = module_name)]
    name: String,
    /// Output directory; created if it does not exist
    #[arg(long, default_value = ".", value_name = "DIR")]
    dir: PathBuf,
    /// Kind of adapter to generate
    #[arg(long, value_enum, default_value = "tools", value_name = "KIND")]
    kind: Template,
}

pub(super) fn run(context: &Context, args: &Args) -> Result {
    let (module, tests) = match args.kind {
        Template::Tools => TOOLS,
        Template::Class => (
            include_str!("templates/class.py"),
            include_str!("templates/test_class.py"),
        ),
        Template::Bridge => (
            include_str!("templates/bridge.py"),
            include_str!("templates/test_bridge.py"),
        ),
    };
    let adapter = adapter_path(&args.name, args.kind);
    let fill = |template: &str| {
        template
            .replace("{{name}}", &args.name)
            .replace("{{class}}", &class_name(&args.name))
            .replace("{{adapter}}", &adapter)
            .replace("{{source}}", &format!("\"{adapter}\""))
    };
    let files = [
        (args.dir.join(format!("{}.py", args.name)), fill(module)),
        (args.dir.join(format!("test_{}.py", args.name)), fill(tests)),
    ];
    let paths = write_new(&files, "use a different name or a different --dir")?;
    let json = json!({ "adapter": adapter, "files": paths });
    context.done(&format!("wrote {}", paths.join(" and ")), &json)?;
    note!("to run it in that directory: snakepit cluster up --adapter {adapter}");
    Ok(())
}

/// Write files and return their paths. If one of them exists, write none, and fail with this hint.
pub(super) fn write_new(files: &[(PathBuf, String)], hint: &str) -> Result<Vec<String>> {
    let paths = || files.iter().map(|(path, _)| path);
    if let Some(path) = paths().find(|path| path.symlink_metadata().is_ok()) {
        return Err(failed!("{} already exists", path.display()).hint(hint));
    }
    for dir in paths().filter_map(|path| path.parent()) {
        fs::create_dir_all(dir).map_err(Error::file("create directory", dir))?;
    }
    for (path, text) in files {
        let written = File::create_new(path).and_then(|mut file| file.write_all(text.as_bytes()));
        written.map_err(Error::file("write", path))?;
    }
    Ok(paths().map(|path| path.display().to_string()).collect())
}

/// Parse the name of a module.
fn module_name(name: &str) -> Result<String, String> {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'_';
    let is_valid = name.starts_with(|first: char| first.is_ascii_alphabetic());
    if !is_valid || !name.bytes().all(is_word) || KEYWORDS.contains(&name) {
        return Err(
            "a module name must start with a letter, contain only letters, digits and `_`, and not be a reserved word"
                .into(),
        );
    }
    if IMPORTED_MODULES.contains(&name) {
        return Err(format!(
            "the adapter imports a module with this name; use my_{name}"
        ));
    }
    Ok(name.to_owned())
}

/// The value for `--adapter`.
fn adapter_path(name: &str, kind: Template) -> String {
    match kind {
        Template::Tools => name.to_owned(),
        Template::Class | Template::Bridge => format!("{name}.{}", class_name(name)),
    }
}

/// Convert `word_count` to `WordCount`.
fn class_name(name: &str) -> String {
    let words = name.split('_').filter(|word| !word.is_empty());
    words
        .flat_map(|word| {
            let (first, rest) = word.split_at(1);
            [first.to_ascii_uppercase(), rest.to_owned()]
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Format;

    fn context() -> Context {
        Context {
            globals: crate::input::Globals {
                endpoints: None,
                node_key: None,
                principal: None,
                timeout: std::time::Duration::from_secs(1),
                is_timeout_given: true,
                is_join_wait_given: false,
                is_calls_since_given: false,
                consistency: crate::input::ConsistencyArg::Linearizable,
                output: Format::Json,
                wide: false,
            },
        }
    }

    #[test]
    fn templates_are_filled_in_and_files_are_never_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        for (name, kind) in [
            ("plain", Template::Tools),
            ("word_count", Template::Class),
            ("old", Template::Bridge),
        ] {
            let args = Args {
                name: name.into(),
                dir: dir.path().join("made"),
                kind,
            };
            run(&context(), &args).unwrap();
            for file in [format!("{name}.py"), format!("test_{name}.py")] {
                let text = fs::read_to_string(args.dir.join(file)).unwrap();
                assert!(text.contains(&adapter_path(name, kind)) && !text.contains("{{"));
            }
            let error = run(&context(), &args).unwrap_err();
            assert!(error.message.ends_with("already exists"), "{error}");
        }
    }

    #[test]
    fn names_must_be_valid_module_names() {
        assert!(module_name("my_tools2").is_ok());
        for bad in ["", "a-b", "2a", "a.b", "class", "time", "_"] {
            assert!(module_name(bad).is_err(), "{bad}");
        }
        assert_eq!(class_name("word_count"), "WordCount");
        assert_eq!(
            adapter_path("word_count", Template::Bridge),
            "word_count.WordCount"
        );
    }
}
