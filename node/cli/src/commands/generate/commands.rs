//! `snakepit gen commands`: lists everything that a command line can contain, for the interface snapshot.

use clap::{Arg, Command, CommandFactory as _};

use crate::{Cli, Result, output};

pub(super) fn run() -> Result {
    let mut command = Cli::command();
    command.build();
    let mut lines = Vec::new();
    add(&command, "snakepit", &mut lines);
    output::lines(&lines.join("\n"))
}

fn add(command: &Command, path: &str, lines: &mut Vec<String>) {
    lines.push(path.to_owned());
    let is_root = path == "snakepit";
    // Options of all commands are listed once.
    let is_listed = |argument: &&Arg| {
        let is_common =
            argument.is_global_set() || ["help", "version"].contains(&argument.get_id().as_str());
        is_root || !is_common
    };
    for argument in command.get_arguments().filter(is_listed) {
        let names = names(argument);
        let takes_value = argument.get_action().takes_values();
        let defaults = argument.get_default_values().iter();
        let defaults: Vec<_> = defaults.map(|value| value.to_string_lossy()).collect();
        for name in &names {
            let value = if takes_value { " VALUE" } else { "" };
            let default = match defaults.concat().as_str() {
                "" => String::new(),
                default if takes_value => format!(", default {default}"),
                _ => String::new(),
            };
            lines.push(format!("{path} {name}{value}{default}"));
        }
        for value in argument
            .get_possible_values()
            .iter()
            .filter(|_| takes_value)
        {
            lines.push(format!("{path} {} {}", names[0], value.get_name()));
        }
        if let Some(variable) = argument.get_env() {
            let variable = variable.to_string_lossy();
            lines.push(format!("{path} {} from {variable}", names[0]));
        }
    }
    for verb in command.get_subcommands() {
        add(verb, &format!("{path} {}", verb.get_name()), lines);
    }
}

/// All names of an option, or the number of a positional argument.
fn names(argument: &Arg) -> Vec<String> {
    if let Some(index) = argument.get_index() {
        return vec![format!("argument {index}")];
    }
    let aliases = argument.get_all_aliases().into_iter().flatten();
    let long = argument.get_long().into_iter().chain(aliases);
    let short = argument.get_short().map(|letter| format!("-{letter}"));
    long.map(|name| format!("--{name}")).chain(short).collect()
}
