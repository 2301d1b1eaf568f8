//! Generates the tables in `docs/reference/settings.md` from the settings' declarations.
//!
//! A setting's doc comment becomes its "Effect" column. The comment may end with these sentences, in this order:
//! `See docs/PAGE.` becomes a link, and `Default: TEXT.` and `Range: TEXT.` override the values from the code.

use std::collections::BTreeSet;

use regex::Regex;
use serde_json::json;
use snakepit_pool::PoolSettings;

use crate::{Member, Settings};

pub(crate) const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/settings.md"
);
const SOURCES: &str = concat!(
    include_str!("sections.rs"),
    include_str!("members.rs"),
    include_str!("../../pool/src/settings.rs"),
);
/// Each section, and the first line of its declaration.
const SECTIONS: [(&str, &str); 13] = [
    ("node", "    NodeSettings {"),
    ("listen", "    ListenSettings {"),
    ("advertise", "    AdvertiseSettings {"),
    ("member", "    Member {"),
    ("raft", "    RaftSettings {"),
    ("audit", "    AuditSettings {"),
    ("archive", "    ArchiveSettings {"),
    ("limits", "    LimitSettings {"),
    ("session", "    SessionSettings {"),
    ("jobs", "    JobSettings {"),
    ("log", "    LogSettings {"),
    ("telemetry", "    TelemetrySettings {"),
    ("pool", "pool_settings! {"),
];
/// Longer explanations belong below the table.
const EFFECT_CHARS_MAX: usize = 300;

/// Returns the documented lines of a source block, as `(comment, line)` pairs.
fn commented_lines(first_line: &str) -> Vec<(String, &'static str)> {
    let (_, block) = SOURCES
        .split_once(&format!("{first_line}\n"))
        .unwrap_or_default();
    let lines = block.lines().take_while(|line| *line != "}").map(str::trim);
    let (mut found, mut comment) = (Vec::new(), Vec::new());
    for line in lines.filter(|line| !line.starts_with("#[")) {
        match line.strip_prefix("/// ") {
            Some(text) => comment.push(text),
            None if comment.is_empty() => {}
            None => found.push((std::mem::take(&mut comment).join(" "), line)),
        }
    }
    found
}

/// Returns an enum's variants and their descriptions. Empty for other types.
fn choices(type_name: &str) -> Vec<(String, String)> {
    let choice = |(comment, line): (String, &str)| {
        let quoted = line.split('"').nth(1);
        (
            quoted.unwrap_or(line.trim_end_matches(',')).to_lowercase(),
            comment,
        )
    };
    // The pool's enums are declared by a macro.
    let first_lines = [
        format!("enum {type_name} {{"),
        format!("enum {type_name} as name {{"),
    ];
    let lines = first_lines.iter().flat_map(|line| commented_lines(line));
    lines.map(choice).collect()
}

/// Extracts a number's range from the error for a value that is too large.
fn number_range(section: &str, name: &str) -> Option<String> {
    let settings = [u64::MAX, u32::MAX.into()].into_iter().find_map(|number| {
        let settings = match section {
            "member" | "pool" => json!({section: [{name: number}]}),
            _ => json!({section: {name: number}}),
        };
        serde_json::from_value::<Settings>(settings).ok()
    })?;
    let pattern = format!(r"(?m)^{section}(?:\[0\])?\.{name}: \d+ is out of range; use (.*)$");
    let problems = settings.validate().join("\n");
    Some(Regex::new(&pattern).unwrap().captures(&problems)?[1].to_owned())
}

/// Cuts off the end of a comment at `label`, and returns the text after the label.
fn take_labelled(comment: &mut String, label: &str) -> Option<String> {
    let sentence = comment.split_off(comment.find(label)?);
    Some(sentence[label.len()..].trim_end_matches('.').to_owned())
}

fn row(
    section: &str,
    (name, type_name): (&str, &str),
    mut effect: String,
    default: &toml::Value,
) -> String {
    // `AffinitySetting` wraps the enum `Affinity`.
    let choices = choices(type_name.trim_end_matches("Setting"));
    let range = take_labelled(&mut effect, " Range: ").or_else(|| match type_name {
        "bool" => Some("true or false".into()),
        "PathBuf" => Some("a path".into()),
        "SocketAddr" => Some("IP:port".into()),
        "Vec<String>" => Some("words".into()),
        "BTreeMap<String, String>" => Some("strings".into()),
        _ if choices.is_empty() => number_range(section, name),
        _ => Some(
            choices
                .iter()
                .map(|(name, _)| &**name)
                .collect::<Vec<_>>()
                .join(", "),
        ),
    });
    let range = range.unwrap_or_else(|| panic!("{section}.{name} has no range"));
    let default = take_labelled(&mut effect, " Default: ").unwrap_or(format!("`{default}`"));
    let page = take_labelled(&mut effect, " See docs/");
    effect.extend(
        choices
            .iter()
            .map(|(name, meaning)| format!(" `{name}`: {meaning}")),
    );
    assert!(
        effect.len() <= EFFECT_CHARS_MAX,
        "the effect of {section}.{name} is too long"
    );
    if let Some(page) = page {
        let file = page.split(['/', '#']).nth(1).unwrap();
        effect += &format!(" See [{file}](../{page}).");
    }
    format!("| `{section}.{name}` | {default} | {range} | {effect} |\n")
}

fn table(section: &str, first_line: &str, defaults: &toml::Table) -> String {
    let mut table = "| Key | Default | Range | Effect |\n|---|---|---|---|\n".to_owned();
    let mut lacking: BTreeSet<_> = defaults.keys().map(String::as_str).collect();
    for (comment, line) in commented_lines(first_line) {
        let (declared, _) = line.split_once(" = ").unwrap();
        let (name, type_name) = declared.split_once(": ").unwrap();
        table += &row(section, (name, type_name), comment, &defaults[name]);
        lacking.remove(name);
    }
    assert!(
        lacking.is_empty(),
        "these settings of {section} have no comment: {lacking:?}"
    );
    table
}

#[test]
fn settings() {
    let mut defaults = toml::Table::try_from(Settings::default()).unwrap();
    defaults["pool"] = toml::Value::try_from(PoolSettings::default()).unwrap();
    defaults["member"] = toml::Value::try_from(Member::default()).unwrap();
    assert_eq!(
        defaults.len(),
        SECTIONS.len(),
        "a section is not in SECTIONS"
    );

    let old = std::fs::read_to_string(PAGE).unwrap();
    let mut new = old.clone();
    for (section, first_line) in SECTIONS {
        // Match the first table under the section's heading.
        let pattern = format!(r"(?m)^## `\[+{section}\].*\n(?:[^|#\n].*\n|\n)*((?:\|.*\n)+)");
        let found = Regex::new(&pattern).unwrap().captures(&new);
        let place = found.unwrap_or_else(|| panic!("the page has no table for {section}"));
        let place = place.get(1).unwrap().range();
        new.replace_range(
            place,
            &table(section, first_line, defaults[section].as_table().unwrap()),
        );
    }
    if std::env::var("SNAKEPIT_RECORD").is_ok_and(|value| value == "1") {
        return std::fs::write(PAGE, new).unwrap();
    }
    let difference = old.lines().zip(new.lines()).find(|(old, new)| old != new);
    assert!(
        old == new,
        "docs/reference/settings.md is out of date; hint: run this test with SNAKEPIT_RECORD=1\n{difference:#?}"
    );
}
