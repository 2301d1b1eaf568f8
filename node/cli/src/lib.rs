//! The `snakepit` command: it parses arguments, calls the libraries, and prints their results.
//!
//! Each module imports only those after it: `commands`, `shared`, `context`, `input`, `output`.

mod commands;
mod context;
mod input;
pub mod load_generator;
mod output;
mod processor;
mod shared;

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use snakepit_report::terminal::is_control;
use snakepit_report::{Error, Result, failed};

use self::commands::Verb;
use self::context::Context;
use self::input::{Globals, parsing};
use self::output::{USAGE, note, report};

/// Maximum time that the process waits for running threads before it exits.
const SHUTDOWN_MAX: Duration = Duration::from_secs(1);

/// Run Python functions with state that survives crashes.
#[derive(Debug, Parser)]
#[command(
    name = "snakepit",
    version,
    propagate_version = true,
    max_term_width = 100
)]
#[command(disable_help_subcommand = true, arg_required_else_help = true)]
struct Cli {
    #[command(flatten)]
    globals: Globals,
    #[command(subcommand)]
    verb: Verb,
}

/// Run the command line and return the exit code.
pub fn main() -> ExitCode {
    if let Some(problem) = processor::problem() {
        return report(&failed!("{problem}"));
    }
    let cli = match parsing::parse(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            // clap returns --help and --version as errors too, but prints them to standard output.
            // It also repeats arguments, and adds colours to them.
            let mut words = std::env::args_os();
            if error.use_stderr() && words.any(|word| word.to_string_lossy().contains(is_control)) {
                output::print_note(error.to_string().trim_end());
            } else {
                let _ = error.print();
            }
            return ExitCode::from(if error.use_stderr() { USAGE } else { 0 });
        }
    };
    // The runtime is started here and not in main.rs, so that generic code is compiled only once, in this crate.
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let threads = match &cli.verb {
        Verb::Bench(args) => Some(args.threads()),
        Verb::Node(args) => args.threads.map(usize::from),
        _ => None,
    };
    if let Some(threads) = threads {
        runtime.worker_threads(threads);
    }
    let runtime = match runtime.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return report(&failed!("cannot start threads: {error}")),
    };
    let Cli { globals, verb } = cli;
    if !matches!(verb, Verb::Node(_)) {
        snakepit_storage::replay::on_memory_fallback(output::print_note);
    }
    let result = runtime.block_on(commands::run(&Context { globals }, verb));
    runtime.shutdown_timeout(SHUTDOWN_MAX);
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => report(&error),
    }
}

#[cfg(test)]
mod tests;
