//! Describes a project as if it were installed: its name, version and entry points, and a launcher for each script.
//!
//! A real installation would need a build, and releases could no longer share an environment.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::Value as Json;

use crate::archive::{Archive, File, Files, MANIFEST};
use crate::lock;

pub(crate) const SETUP_CFG: &str = "setup.cfg";
/// The folder of the launchers.
pub(crate) const SCRIPTS: &str = "bin";
/// Workers have their environment first on `PATH`.
const LAUNCHER: &str = concat!("#!/usr/bin/env python\n", include_str!("launcher.py"));
const CONSOLE_SCRIPTS: &str = "console_scripts";
const GUI_SCRIPTS: &str = "gui_scripts";
/// Stands in for a version that only a build could compute.
const UNKNOWN_VERSION: &str = "0+unknown";

/// The targets, such as `shop.cli:main`, by group and name.
type EntryPoints<'a> = BTreeMap<&'a str, BTreeMap<&'a str, &'a str>>;

/// The contents of a release's metadata folder.
pub(crate) fn files(archive: &Archive) -> Files {
    let manifest = lock::table(&archive.source, MANIFEST);
    let setup = archive.source.get(SETUP_CFG).map(File::text);
    let setup = read_ini(setup.as_deref().unwrap_or_default());
    let field = |name: &str| {
        let tables = [
            &manifest["project"],
            &manifest["tool"]["poetry"],
            &setup["metadata"],
        ];
        tables.into_iter().find_map(|table| table[name].as_str())
    };
    let mut files = Files::new();
    let Some(name) = field("name") else {
        return files;
    };
    // It would hide the metadata of a dependency with the same name.
    let mut pins = lock::packages(&archive.contents.lock).filter_map(lock::Package::pin);
    if pins.any(|(other, _)| module_name(other) == module_name(name)) {
        return files;
    }
    let entry_points = entry_points(&manifest, &setup);
    // In setup.cfg, a version can be a directive such as `attr: shop.__version__`.
    let declared = field("version").filter(|version| !version.contains(':'));
    let in_code = version_in_code(&archive.source, &manifest, name);
    let version = match declared.or(in_code.as_deref()) {
        Some(version) => version,
        // Code that looks up its own version usually has a better fallback than ours.
        None if entry_points.is_empty() => return files,
        None => UNKNOWN_VERSION,
    };
    let mut add = |path: String, text: &str, is_executable: bool| {
        let bytes = text.into();
        files.insert(
            path,
            File {
                bytes,
                is_executable,
            },
        );
    };
    let mut listing = String::new();
    for (group, entries) in entry_points {
        let _ = writeln!(listing, "[{group}]");
        for (name, target) in entries {
            let _ = writeln!(listing, "{name} = {target}");
            let is_file_name = !name.contains(['/', '\0']) && !matches!(name, "" | "." | "..");
            if matches!(group, CONSOLE_SCRIPTS | GUI_SCRIPTS) && is_file_name {
                add(format!("{SCRIPTS}/{name}"), LAUNCHER, true);
            }
        }
    }
    let folder = format!("{}.dist-info", module_name(name));
    let description = format!("Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n");
    add(format!("{folder}/METADATA"), &description, false);
    add(format!("{folder}/entry_points.txt"), &listing, false);
    files
}

fn module_name(name: &str) -> String {
    name.to_ascii_lowercase()
        .replace(|it: char| !it.is_ascii_alphanumeric(), "_")
}

/// The entry points of all formats. If several define the same one, `[project]` wins.
fn entry_points<'a>(manifest: &'a Json, setup: &'a Json) -> EntryPoints<'a> {
    let mut all = EntryPoints::new();
    for (group, lines) in fields(&setup["options.entry_points"]) {
        let lines = lines.as_str().unwrap_or_default().lines();
        for (name, target) in lines.filter_map(|line| line.split_once('=')) {
            all.entry(group)
                .or_default()
                .insert(name.trim(), target.trim());
        }
    }
    let poetry = &manifest["tool"]["poetry"];
    let project = &manifest["project"];
    let plugins = fields(&poetry["plugins"]).chain(fields(&project["entry-points"]));
    let scripts = [
        (CONSOLE_SCRIPTS, &poetry["scripts"]),
        (CONSOLE_SCRIPTS, &project["scripts"]),
        (GUI_SCRIPTS, &project["gui-scripts"]),
    ];
    for (group, entries) in plugins.chain(scripts) {
        for (name, entry) in fields(entries).filter(|(_, entry)| entry["type"] != "file") {
            // Poetry also allows tables.
            let forms = [entry, &entry["reference"], &entry["callable"]];
            if let Some(target) = forms.into_iter().find_map(Json::as_str) {
                all.entry(group).or_default().insert(name, target);
            }
        }
    }
    all
}

/// A literal `__version__`, in the files where build backends usually look for it.
fn version_in_code(source: &Files, manifest: &Json, name: &str) -> Option<String> {
    let configured =
        ["hatch", "pdm"].map(|tool| manifest["tool"][tool]["version"]["path"].as_str());
    let mut paths: Vec<_> = configured
        .into_iter()
        .flatten()
        .map(str::to_owned)
        .collect();
    let module = module_name(name);
    for ending in [".py", "/__init__.py", "/_version.py", "/version.py"] {
        paths.extend([format!("{module}{ending}"), format!("src/{module}{ending}")]);
    }
    let files = paths.iter().filter_map(|path| source.get(path));
    let texts: Vec<_> = files.map(|file| file.text()).collect();
    texts.iter().flat_map(|text| text.lines()).find_map(|line| {
        let (_, value) = line.strip_prefix("__version__")?.split_once('=')?;
        let (version, _) = value
            .trim()
            .strip_prefix(['"', '\''])?
            .split_once(['"', '\''])?;
        version
            .starts_with(char::is_numeric)
            .then(|| version.to_owned())
    })
}

/// The fields of a table, if it is one.
fn fields(table: &Json) -> impl Iterator<Item = (&str, &Json)> {
    let fields = table.as_object().into_iter().flatten();
    fields.map(|(name, value)| (name.as_str(), value))
}

/// The values of an INI file, by section and key. Indented lines continue a value.
fn read_ini(text: &str) -> Json {
    let mut sections = Json::Null;
    let mut section = "";
    let mut key = "";
    for line in text
        .lines()
        .filter(|line| !line.trim_start().starts_with(['#', ';']))
    {
        if line.starts_with([' ', '\t']) {
            if let Json::String(value) = &mut sections[section][key] {
                *value = format!("{value}\n{line}").trim().to_owned();
            }
        } else if let Some(header) = line.strip_prefix('[') {
            section = header.trim_end().trim_end_matches(']');
        } else if let Some((name, value)) = line.split_once(['=', ':']) {
            key = name.trim();
            sections[section][key] = value.trim().into();
        }
    }
    sections
}
