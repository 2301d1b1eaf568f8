//! Parses the command line, adds tips to errors, and keeps tokens out of them.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Command, CommandFactory as _, FromArgMatches as _};

use super::arguments::with_home;
use super::unused_flags;
use crate::Cli;

/// How all tokens begin.
const TOKEN_START: &str = "sp_";
/// The number of random characters in a token.
const SECRET_LENGTH: usize = 43;
/// An error must not repeat this many successive characters of a token.
const PART_LENGTH: usize = 6;

/// Parse the words of a command line. The first one is the name of the program.
pub(crate) fn parse(
    words: impl IntoIterator<Item = impl Into<OsString>>,
) -> Result<Cli, clap::Error> {
    let words = with_help_option(words.into_iter().map(Into::into).collect());
    parse_words(&words).map_err(|error| without_tokens(error, &words))
}

fn parse_words(words: &[OsString]) -> Result<Cli, clap::Error> {
    let mut command = with_home(Cli::command());
    let parsed = command.try_get_matches_from_mut(words).and_then(|matches| {
        if let Some(problem) = unused_flags::find(&matches) {
            return Err(clap::Error::raw(ErrorKind::ArgumentConflict, problem));
        }
        let mut cli = Cli::from_arg_matches(&matches)?;
        let source = matches.value_source("timeout");
        cli.globals.is_timeout_given = source != Some(ValueSource::DefaultValue);
        let cluster = matches.subcommand().filter(|(name, _)| *name == "cluster");
        if let Some(("join", join)) = cluster.and_then(|(_, cluster)| cluster.subcommand()) {
            let source = join.value_source("wait");
            cli.globals.is_join_wait_given = source != Some(ValueSource::DefaultValue);
        }
        if let Some(("calls", calls)) = matches.subcommand() {
            let source = calls.value_source("since");
            cli.globals.is_calls_since_given = source != Some(ValueSource::DefaultValue);
        }
        Ok(cli)
    });
    parsed.map_err(|error| {
        let error = with_separator(error.format(&mut command), words);
        with_login_tip(with_commands(error))
    })
}

/// Errors end up in logs and in requests for help. The parser of a value can repeat any part of it, so an error with a
/// token is replaced by the error for the same words without their tokens.
fn without_tokens(error: clap::Error, words: &[OsString]) -> clap::Error {
    let words: Vec<_> = words.iter().map(|word| word.to_string_lossy()).collect();
    let secrets: Vec<_> = words.iter().flat_map(|word| secrets_in(word)).collect();
    let text = error.to_string();
    let is_repeated = |secret: &&str| {
        let mut starts = 0..=secret.len().saturating_sub(PART_LENGTH);
        starts.any(|start| text.contains(&secret[start..secret.len().min(start + PART_LENGTH)]))
    };
    if !error.use_stderr() || !secrets.iter().any(is_repeated) {
        return error;
    }
    let hidden = words.iter().map(|word| {
        let hide = |word: String, secret| word.replacen(secret, "…", 1);
        OsString::from(secrets_in(word).fold(word.to_string(), hide))
    });
    match parse_words(&hidden.collect::<Vec<_>>()) {
        Err(hidden) if hidden.use_stderr() => hidden,
        _ => clap::Error::raw(
            error.kind(),
            "an argument is not valid; it is not shown, because it may contain a token\n",
        ),
    }
}

/// The parts of a word that may be tokens. They have only ASCII characters.
fn secrets_in(word: &str) -> impl Iterator<Item = &str> {
    let is_in_token = |letter: char| letter.is_ascii_alphanumeric() || "._-".contains(letter);
    let parts = word.split_inclusive(move |letter| !is_in_token(letter));
    parts.filter_map(move |part| {
        let run = part.trim_end_matches(|letter| !is_in_token(letter));
        match run.find(TOKEN_START) {
            // A token can follow a short option without a space, but `wasp_nest` is no token.
            Some(start) if start == 0 || run.len() - start > SECRET_LENGTH => Some(&run[start..]),
            _ => (part.ends_with('@') && !run.is_empty()).then_some(run),
        }
    })
}

/// Say where `login` gets its line. Other users of the machine could see an argument.
fn with_login_tip(mut error: clap::Error) -> clap::Error {
    let text = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    if error.kind() == ErrorKind::UnknownArgument
        && !text(ContextKind::InvalidArg).starts_with('-')
        && text(ContextKind::Usage)
            .split(' ')
            .any(|word| word == "login")
    {
        let tip = "this command reads the connection string from standard input: run 'snakepit login' and paste it, or run 'snakepit login < FILE'";
        add_tip(&mut error, tip.into());
    }
    error
}

/// Replace `help COMMAND` by `COMMAND --help`.
fn with_help_option(mut words: Vec<OsString>) -> Vec<OsString> {
    if words.get(1).is_some_and(|word| word == "help") {
        words.remove(1);
        words.push("--help".into());
    }
    words
}

/// Say how to pass an argument that begins with a dash. clap does not say so if an option has a similar name, and names
/// only the first letter after a single dash.
fn with_separator(mut error: clap::Error, line: &[OsString]) -> clap::Error {
    let has_tip = [ContextKind::SuggestedArg, ContextKind::Suggested];
    let has_tip = has_tip.iter().any(|kind| error.get(*kind).is_some());
    if let Some(ContextValue::String(invalid)) = error.get(ContextKind::InvalidArg)
        && error.kind() == ErrorKind::UnknownArgument
        && has_tip
    {
        let mut texts = line.iter().filter_map(|text| text.to_str());
        let whole = texts.find(|text| text.starts_with(invalid.as_str()));
        let argument = whole.unwrap_or(invalid);
        let tip = format!("to pass '{argument}' as a value, end the command with '-- {argument}'");
        add_tip(&mut error, tip);
    }
    error
}

/// Name the commands that have an unknown word as their last one, such as `cluster status` for `status`.
fn with_commands(mut error: clap::Error) -> clap::Error {
    if let Some(ContextValue::String(word)) = error.get(ContextKind::InvalidSubcommand) {
        let mut found = Vec::new();
        find(&Cli::command(), "snakepit", word, &mut found);
        if !found.is_empty() {
            add_tip(&mut error, format!("use {}", found.join(", or ")));
        }
    }
    error
}

fn add_tip(error: &mut clap::Error, tip: String) {
    let tips = ContextValue::StyledStrs(vec![tip.into()]);
    error.insert(ContextKind::Suggested, tips);
}

fn find(command: &Command, path: &str, word: &str, found: &mut Vec<String>) {
    for verb in command.get_subcommands().filter(|verb| !verb.is_hide_set()) {
        let path = format!("{path} {}", verb.get_name());
        if verb.get_name() == word {
            found.push(format!("'{path}'"));
        }
        find(verb, &path, word, found);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::{Verb, session};

    fn message(line: &str) -> String {
        parse(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn errors_say_how_to_pass_a_value_that_begins_with_a_dash() {
        for value in ["--verbose", "--nothing-similar", "-abc", "-x"] {
            let message = message(&format!("snakepit var set x {value} -s a"));
            let tip = format!("end the command with '-- {value}'");
            assert!(message.contains(&tip), "{message}");
            let line = format!("snakepit var set x -s a -- {value}");
            assert!(parse(line.split(' ')).is_ok());
        }
    }

    #[test]
    fn paths_may_begin_with_the_home_directory() {
        let home = std::env::home_dir().unwrap();
        let verb = |line: &str| parse(line.split(' ')).unwrap().verb;
        let Verb::Session(session::Verb::Export { out, .. }) =
            verb("snakepit session export s --out=~/x")
        else {
            panic!("this is another command");
        };
        assert_eq!(out, Some(home.join("x")));
        let Verb::Session(session::Verb::Import { file, .. }) = verb("snakepit session import x~")
        else {
            panic!("this is another command");
        };
        assert_eq!(file, std::path::Path::new("x~"));
    }

    #[test]
    fn unknown_words_lead_to_their_command() {
        let status = message("snakepit status");
        assert!(
            status.contains("tip: use 'snakepit cluster status'\n"),
            "{status}"
        );
        let add = message("snakepit tool add");
        assert!(add.contains("'snakepit pool add'"), "{add}");
        assert!(!message("snakepit nothing").contains("tip"));
        for line in ["snakepit help var", "snakepit help"] {
            assert!(message(line).contains("Commands:"), "{line}");
        }
    }

    const TOKEN: &str = "sp_ann_4K2NczG6e1G-x_Y9qYAYKxCrfVS_7TyWQHOg7hcvPap";

    #[test]
    fn login_says_where_it_reads_the_line() {
        for line in ["snakepit login", "snakepit -o json login --wide"] {
            let message = message(&format!("{line} snakepit://{TOKEN}@a:1"));
            assert!(message.contains("'snakepit://…@a:1'"), "{message}");
            assert!(message.contains("from standard input"), "{message}");
        }
        for line in ["snakepit login --nothing", "snakepit logout login"] {
            assert!(!message(line).contains("standard input"), "{line}");
        }
    }

    #[test]
    fn no_error_repeats_a_token() {
        let string = format!("snakepit://{TOKEN}@a:1,b:1/?key=k");
        for secret in [TOKEN, &string, "snakepit://4K2NczG6e1G@a:1"] {
            for line in [
                "snakepit TOKEN",
                "snakepit help TOKEN",
                "snakepit cluster TOKEN",
                "snakepit login TOKEN",
                "snakepit login --TOKEN",
                "snakepit cluster join TOKEN TOKEN",
                "snakepit session ls --endpoint=TOKEN",
                "snakepit session ls --wide=TOKEN",
                "snakepit session ls --timeout TOKEN",
                "snakepit session ls --timeout 1TOKEN",
                "snakepit session ls -oTOKEN",
                "snakepit var set x -TOKEN -s a",
                "snakepit cluster remove TOKEN",
                "snakepit restore old --at TOKEN",
            ] {
                let message = message(&line.replace("TOKEN", secret));
                assert!(message.starts_with("error: "), "{line}: {message}");
                for part in ["4K2N", "cvPap"] {
                    assert!(!message.contains(part), "{line}: {message}");
                }
            }
        }
        assert!(message("snakepit wasp_nest").contains("'wasp_nest'"));
    }

    #[test]
    fn a_given_wait_of_a_join_is_noticed() {
        let given = |line: &str| parse(line.split(' ')).unwrap().globals.is_join_wait_given;
        assert!(given("snakepit cluster join x --wait 10m"));
        assert!(!given("snakepit cluster join x"));
    }

    #[test]
    fn a_given_timeout_is_noticed() {
        let given = |line: &str| parse(line.split(' ')).unwrap().globals.is_timeout_given;
        assert!(!given("snakepit session ls"));
        assert!(given("snakepit session ls --timeout 30s"));
        assert!(given("snakepit --timeout 30s session ls"));
    }
}
