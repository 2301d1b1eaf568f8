//! Generates docs/reference/cli.md from the definition of the command line, and from the examples in `examples.txt`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use clap::{Arg, Command, CommandFactory as _};

use crate::Cli;

const INTRODUCTION: &str = "# Command reference

<!-- Generated from the help texts in node/cli. To regenerate it: SNAKEPIT_RECORD=1 scripts/test references::commands -->

This page documents every command of the `snakepit` CLI, with its arguments, options and examples. You can also read
the help in your terminal with `snakepit COMMAND --help`. For conventions that all commands share, such as exit codes
and output formats, see [commands.md](commands.md).
";

/// The examples of each command.
type Examples = BTreeMap<String, Vec<&'static str>>;
/// The commands on the page so far, with the options that each describes in full.
type Described = Vec<(String, Vec<String>)>;

/// A command that shares this many options with an earlier one, such as its filters, refers to that one.
const SHARED_OPTIONS_MIN: usize = 3;

#[test]
fn commands() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/cli.md");
    let page = page();
    if std::env::var_os("SNAKEPIT_RECORD").is_some_and(|value| value == "1") {
        fs::write(&path, &page).unwrap();
    }
    assert!(
        fs::read_to_string(&path).unwrap_or_default() == page,
        "docs/reference/cli.md is out of date; run this test with SNAKEPIT_RECORD=1"
    );
}

#[test]
fn text_is_escaped_outside_of_code() {
    assert_eq!(
        escaped("a|b <c> * [d] `<e> *`"),
        r"a\|b &lt;c&gt; \* \[d\] `<e> *`"
    );
    assert_eq!(
        escaped("use --dry-run, not a--b"),
        "use `--dry-run`, not a--b"
    );
}

fn page() -> String {
    let mut root = Cli::command();
    root.build();
    let mut page = format!("{INTRODUCTION}\n| Command | Purpose |\n|---|---|\n");
    page.extend(visible(&root).map(index_row));
    page += "\n## Global options\n\nEvery command accepts these options, before or after the command name.\n\n";
    page.extend(root.get_arguments().map(item));
    let examples = examples();
    let mut described = Described::new();
    for command in visible(&root) {
        section(command, "snakepit", &examples, &mut described, &mut page);
    }
    page
}

fn visible(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|verb| !verb.is_hide_set())
}

fn link(command: &Command, parent: &str) -> String {
    let name = command.get_name();
    format!("[`{name}`](#{}-{name})", parent.replace(' ', "-"))
}

fn index_row(command: &Command) -> String {
    let Some(about) = command.get_about() else {
        panic!("{} has no description", command.get_name());
    };
    let about = escaped(&about.to_string());
    format!("| {} | {about} |\n", link(command, "snakepit"))
}

fn section(
    command: &Command,
    parent: &str,
    examples: &Examples,
    described: &mut Described,
    page: &mut String,
) {
    let path = format!("{parent} {}", command.get_name());
    let about = command.get_long_about().or(command.get_about());
    let about = sentence(&about.expect(&path).to_string());
    *page += &format!(
        "\n{} {path}\n\n{about}\n",
        "#".repeat(path.split(' ').count())
    );
    if command.is_subcommand_required_set() {
        let links = Vec::from_iter(visible(command).map(|verb| link(verb, &path)));
        *page += &format!("\nCommands: {}.\n", links.join(", "));
    } else {
        let usage = command.clone().render_usage().to_string();
        let usage = usage.trim_start_matches("Usage:").lines().next().unwrap();
        *page += &format!("\n```text\n{}\n```\n", usage.trim());
        let is_own = |argument: &&Arg| {
            let is_common = ["help", "version"].contains(&argument.get_id().as_str());
            !is_common && !argument.is_global_set() && !argument.is_hide_set()
        };
        let own = command.get_arguments().filter(is_own);
        let (arguments, options): (Vec<_>, Vec<_>) = own.partition(|own| own.is_positional());
        let mut list: String = arguments.into_iter().map(item).collect();
        list += &option_list(&path, &options, described);
        if !list.is_empty() {
            *page += &format!("\n{list}");
        }
        let lines = examples.get(&path);
        let lines = lines.unwrap_or_else(|| panic!("examples.txt has no example of {path}"));
        let title = if lines.len() == 1 {
            "Example"
        } else {
            "Examples"
        };
        *page += &format!("\n**{title}**\n\n```text\n{}\n```\n", lines.join("\n"));
    }
    for verb in visible(command) {
        section(verb, &path, examples, described, page);
    }
}

fn option_list(path: &str, options: &[&Arg], described: &mut Described) -> String {
    let mut items: Vec<String> = options.iter().map(|option| item(option)).collect();
    let reference = described.iter().find_map(|(other, theirs)| {
        let shared = options
            .iter()
            .filter(|option| theirs.contains(&item(option)));
        let names: Vec<String> = shared
            .map(|option| format!("`--{}`", option.get_long().unwrap()))
            .collect();
        if names.len() < SHARED_OPTIONS_MIN {
            return None;
        }
        items.retain(|own| !theirs.contains(own));
        let (name, anchor) = (
            other.trim_start_matches("snakepit "),
            other.replace(' ', "-"),
        );
        Some(format!(
            "- {}: As in [`{name}`](#{anchor}).\n",
            names.join(", ")
        ))
    });
    let list = format!("{}{}", items.concat(), reference.unwrap_or_default());
    described.push((path.to_owned(), items));
    list
}

/// An argument or an option as an item of a list.
fn item(argument: &Arg) -> String {
    let short = argument.get_short().map(|letter| format!("-{letter}, "));
    let name = format!("{}{argument}", short.unwrap_or_default());
    let help = argument.get_help().expect(&name).to_string();
    // Defaults and variables that clap does not know stand in brackets at the end of the help.
    let (mut help, mut facts) = (help.as_str(), Vec::new());
    while let Some((rest, fact)) = help
        .strip_suffix(']')
        .and_then(|help| help.rsplit_once(" ["))
    {
        help = rest;
        facts.insert(
            0,
            match fact.strip_prefix("env: ") {
                Some(variable) => format!("Environment variable: `{variable}`."),
                None => sentence(&fact.replacen("default", "Default", 1)),
            },
        );
    }
    let mut values = String::new();
    if argument.get_action().takes_values() {
        let defaults = argument.get_default_values().iter();
        let defaults = defaults.filter(|_| !argument.is_hide_default_value_set());
        facts.extend(defaults.map(|value| format!("Default: `{}`.", value.display())));
        for value in argument.get_possible_values() {
            if !value.is_hide_set() {
                let help = value
                    .get_help()
                    .map(|help| format!(": {}", sentence(&help.to_string())));
                values += &format!("    - `{}`{}\n", value.get_name(), help.unwrap_or_default());
            }
        }
    }
    facts.extend(
        argument
            .get_env()
            .map(|name| format!("Environment variable: `{}`.", name.display())),
    );
    facts.insert(0, sentence(help));
    format!("- `{name}`: {}\n{values}", facts.join(" "))
}

/// A help text as Markdown, with the full stop that clap removes.
fn sentence(text: &str) -> String {
    let paragraphs = text.split("\n\n");
    let paragraphs = paragraphs.map(|text| escaped(text.strip_suffix('.').unwrap_or(text)) + ".");
    paragraphs.collect::<Vec<_>>().join("\n\n")
}

/// Escape what Markdown would interpret, and show options as code. Text between backticks is code already.
fn escaped(text: &str) -> String {
    let word = |word: &str| {
        let option = word.trim_end_matches([' ', ',', ';', '.', ':']);
        if option.starts_with("--") {
            return format!("`{option}`{}", &word[option.len()..]);
        }
        let letters = word.chars().map(|letter| match letter {
            '<' => "&lt;".to_owned(),
            '>' => "&gt;".to_owned(),
            '\\' | '|' | '*' | '_' | '[' | ']' => format!("\\{letter}"),
            _ => letter.to_string(),
        });
        letters.collect()
    };
    let parts = text
        .split('`')
        .enumerate()
        .map(|(index, part)| match index % 2 {
            0 => part.split_inclusive(' ').map(word).collect(),
            _ => part.to_owned(),
        });
    parts.collect::<Vec<String>>().join("`")
}

/// Parse all examples, so that none can show an option that does not exist.
fn examples() -> Examples {
    let mut examples = Examples::new();
    for line in include_str!("examples.txt").lines() {
        let command = line
            .split(" < ")
            .next()
            .unwrap()
            .split(" > ")
            .next()
            .unwrap();
        // Every second part stands between quotes.
        let words = command
            .split('\'')
            .enumerate()
            .flat_map(|(index, part)| match index % 2 {
                0 => part.split_whitespace().collect(),
                _ => vec![part],
            });
        let matches = Cli::command().try_get_matches_from(words);
        let matches = matches.unwrap_or_else(|error| panic!("{line}: {error}"));
        let verbs = std::iter::successors(matches.subcommand(), |(_, verb)| verb.subcommand());
        let path = verbs.fold("snakepit".to_owned(), |path, (name, _)| path + " " + name);
        examples.entry(path).or_default().push(line);
    }
    examples
}
