//! Turns the lock files of uv and Poetry, and `pylock.toml`, into requirements files.

use std::fmt::Write as _;
use std::path::Path;

use serde_json::Value as Json;
use snakepit_report::{Result, failed};

use crate::indexes::MIRROR_VARIABLES;
use crate::lock::{OWN_NAMES, entries, normal_name, split_name, strings};
use crate::programs;
use crate::versions::satisfies;
use crate::workspace::UV_LOCK;

pub(crate) const PYLOCK: &str = "pylock.toml";
pub(crate) const POETRY_LOCK: &str = "poetry.lock";

/// Paths in the result are relative to the lock file.
pub(crate) async fn uv(dir: &Path, manifest: &Json, extras: &[String]) -> Result<String> {
    let required = manifest["project"]["requires-python"]
        .as_str()
        .unwrap_or("3");
    let configured = manifest["tool"]["snakepit"]["python"].as_str();
    let python = configured
        .filter(|it| Path::new(it).is_file())
        .unwrap_or(required);
    let export = async |options: &[&str], hidden: &[&str]| {
        let mut uv = programs::uv(dir).await?;
        uv.args(["export", "--locked", "--no-default-groups"]);
        uv.args(options);
        uv.args(["--no-emit-project", "--no-annotate", "--no-header"]);
        uv.args(OWN_NAMES.map(|name| format!("--prune={name}")));
        uv.args(extras.iter().map(|name| format!("--extra={name}")));
        // This overrides `.python-version`.
        uv.args(["--python", python]);
        for name in hidden {
            uv.env_remove(name);
        }
        programs::run(uv).await
    };
    // To uv, a lock that was made without this machine's mirror is outdated. The check without the mirror stays offline.
    let with_or_without_mirror = async |options: &[&str]| match export(options, &[]).await {
        Err(error) => export(&["--offline"], &MIRROR_VARIABLES)
            .await
            .map_err(|_| error),
        exported => exported,
    };
    // Most locks need no index. For dynamic metadata, uv may have to download a build backend.
    let exported = match with_or_without_mirror(&["--offline"]).await {
        Err(_) => with_or_without_mirror(&[]).await,
        exported => exported,
    };
    exported.map_err(|error| {
        if error.message.contains("interpreter found") || error.message.contains("inspect Python") {
            return failed!("uv needs Python {required} on this machine to check {UV_LOCK}")
                .hint("run `uv sync` first, which creates a .venv with it");
        }
        let mentions = |words: &[&str]| words.iter().any(|it| error.message.contains(it));
        let is_outdated = mentions(&["--locked", "network", "No solution"])
            && !mentions(&[
                "Failed to build",
                "Failed to fetch",
                "build-system.requires",
            ]);
        match is_outdated {
            true => failed!("{UV_LOCK} is out of date").hint("run `uv lock`"),
            false => error.context(&format!("cannot check {UV_LOCK}")),
        }
    })
}

/// Only Poetry knows which entries of its lock apply, and whether the lock is up to date.
pub(crate) async fn poetry(dir: &Path, extras: &[String]) -> Result<String> {
    let export = async |mut poetry: tokio::process::Command| {
        poetry
            .current_dir(dir)
            .env("POETRY_VIRTUALENVS_CREATE", "false");
        poetry.args([
            "export",
            "--no-interaction",
            "--only=main",
            "--without-urls",
        ]);
        poetry.args(extras.iter().map(|name| format!("--extras={name}")));
        programs::run(poetry).await
    };
    if let Ok(exported) = export(programs::command("poetry")).await {
        return Ok(exported);
    }
    // Poetry 2 comes without its exporter.
    let mut uv = programs::uv(dir).await?;
    uv.args(["tool", "run", "--quiet", "--from=poetry>=2,<3"]);
    uv.args(["--with=poetry-plugin-export", "poetry"]);
    export(uv).await.map_err(|error| {
        let error = error.hint("check that `poetry export` works; it needs `poetry self add poetry-plugin-export`, and an up-to-date `poetry lock`");
        error.context(&format!("cannot read {POETRY_LOCK}"))
    })
}

/// A `pylock.toml` (PEP 751) lists exactly what to install. `listed` is the requirements file that it must cover.
pub(crate) fn pylock(
    lock: &Json,
    manifest: &Json,
    listed: &str,
    extras: &[String],
) -> Result<String> {
    let invalid = |problem: &str| failed!("{PYLOCK} {problem}").hint("export it again");
    if !strings(&lock["lock-version"]).any(|version| satisfies(version, "==1.*")) {
        return Err(invalid("is not a lock file of version 1"));
    }
    let project = &manifest["project"];
    let optional = extras
        .iter()
        .map(|name| &project["optional-dependencies"][name]);
    let lines = listed
        .lines()
        .filter_map(|it| Some(it.split(['#', '\\']).next()?.split("--hash").next()?.trim()));
    let lines = lines.filter(|it| it.starts_with(char::is_alphanumeric) && !it.contains('/'));
    for wanted in optional
        .chain([&project["dependencies"]])
        .flat_map(strings)
        .chain(lines)
    {
        let (name, rest) = split_name(wanted);
        let (name, specifiers) = (normal_name(name), rest.rsplit(']').next().unwrap_or(rest));
        let fits = |it: &Json| {
            let mut versions = strings(&it["version"]);
            it["name"] == *name
                && versions.all(|it| satisfies(it, specifiers.trim_matches([' ', '(', ')'])))
        };
        let is_exempt =
            rest.contains([';', '@']) || OWN_NAMES.contains(&&*name) || project["name"] == *name;
        if !is_exempt && !entries(&lock["packages"]).any(fits) {
            return Err(invalid(&format!(
                "is out of date, because it lacks {wanted}"
            )));
        }
    }
    let (groups, mut text): (Vec<_>, _) =
        (strings(&lock["default-groups"]).collect(), String::new());
    let extras: Vec<_> = extras.iter().map(String::as_str).collect();
    for package in entries(&lock["packages"]) {
        let field = |pointer: &str| package.pointer(pointer).and_then(Json::as_str);
        let (name, version) = (field("/name").unwrap_or_default(), field("/version"));
        let subdirectory = field("/vcs/subdirectory").or(field("/archive/subdirectory"));
        let fragment = subdirectory.map_or(String::new(), |it| format!("#subdirectory={it}"));
        text += &if let (Some(url), Some(commit)) = (field("/vcs/url"), field("/vcs/commit-id")) {
            format!(
                "{name} @ {}+{url}@{commit}{fragment}",
                field("/vcs/type").unwrap_or("git")
            )
        } else if let Some(path) = field("/directory/path").or(field("/archive/path")) {
            format!("{name} @ {}", if path.is_empty() { "." } else { path })
        } else if let Some(url) = field("/archive/url") {
            format!("{name} @ {url}{fragment}")
        } else {
            let version = version.ok_or_else(|| invalid(&format!("has no version of {name}")))?;
            format!("{name}=={version}")
        };
        if let Some(marker) = field("/marker") {
            let marker = decide(
                &decide(marker, "extras", &extras),
                "dependency_groups",
                &groups,
            );
            let _ = write!(text, " ; {marker}");
        }
        let files = entries(&package["wheels"]).chain([&package["sdist"], &package["archive"]]);
        for hash in files.filter_map(|file| file["hashes"]["sha256"].as_str()) {
            let _ = write!(text, " --hash=sha256:{hash}");
        }
        let folder = field("/wheels/0/path").and_then(|it| Some(it.rsplit_once('/')?.0));
        let _ = writeln!(
            text,
            "  # {}",
            field("/index").or(folder).unwrap_or_default()
        );
    }
    Ok(text)
}

/// Replace each `'name' in SET` in a marker with a constant, because requirements files don't know these sets.
fn decide(marker: &str, set: &str, members: &[&str]) -> String {
    let parts = marker.split_once(&format!(" in {set}"));
    let decided = parts.and_then(|(before, after)| {
        let operand = before.trim_end_matches(" not");
        let (start, name) = operand
            .trim_end_matches(['\'', '"'])
            .rsplit_once(['\'', '"'])?;
        let is_member = members
            .iter()
            .any(|it| normal_name(it) == normal_name(name));
        let operator = if is_member == (operand == before) {
            "=="
        } else {
            "!="
        };
        Some(format!(
            "{start}os_name {operator} 'posix'{}",
            decide(after, set, members)
        ))
    });
    decided.unwrap_or_else(|| marker.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extras_in_markers_become_constants() {
        let marker = r#"("a_b" in extras or 'c' in extras) and 'c' not in extras"#;
        let expected = "(os_name == 'posix' or os_name != 'posix') and os_name == 'posix'";
        assert_eq!(decide(marker, "extras", &["a-b"]), expected);
    }

    proptest::proptest! {
        #[test]
        fn other_markers_stay(marker in "[a'\" ()é]{0,12}", tail in "( in extras| not)*") {
            proptest::prop_assert_eq!(decide(&marker, "extras", &[]), &*marker);
            decide(&format!("{marker}{tail}"), "extras", &[]);
        }
    }
}
