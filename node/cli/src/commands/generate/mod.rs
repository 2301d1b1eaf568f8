//! `snakepit gen`: generates adapters, shell completions and manual pages. `snakepit init` shares its templates.

mod adapter;
mod commands;
pub(super) mod project;

use std::path::PathBuf;

use clap::CommandFactory as _;
use clap_complete::Shell;

use crate::{Cli, Context, Error, Result};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Generate an adapter: a Python module with example tools, and its tests
    Adapter(adapter::Args),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: Shell,
    },
    /// Print all commands and options, one per line
    #[command(hide = true)]
    Commands,
    /// Generate man pages, one per command
    Man {
        /// Output directory; created if it does not exist
        dir: PathBuf,
    },
}

pub(crate) fn run(context: &Context, verb: Verb) -> Result {
    match verb {
        Verb::Adapter(args) => adapter::run(context, &args),
        Verb::Completions { shell } => {
            let command = &mut Cli::command();
            let mut script = Vec::new();
            clap_complete::generate(shell, command, "snakepit", &mut script);
            crate::output::print(&String::from_utf8_lossy(&script))
        }
        Verb::Commands => commands::run(),
        Verb::Man { dir } => std::fs::create_dir_all(&dir)
            .and_then(|()| clap_mangen::generate_to(Cli::command(), &dir))
            .map_err(Error::file("write", &dir)),
    }
}
