//! Tests of the whole command line.

mod imports;
mod references;

use clap::CommandFactory as _;
use snakepit_client::ClientError;
use snakepit_raft::{ReadError, TransferError};

use crate::*;

#[test]
fn command_line_definition_is_valid() {
    Cli::command().debug_assert();
}

#[test]
fn only_global_options_are_listed_under_their_heading() {
    fn check(command: &clap::Command) {
        for argument in command.get_arguments() {
            let expected = argument.is_global_set().then_some("Global options");
            let (name, id) = (command.get_name(), argument.get_id());
            assert_eq!(argument.get_help_heading(), expected, "{name} {id}");
        }
        command.get_subcommands().for_each(check);
    }
    let mut root = Cli::command();
    root.build();
    check(&root);

    let help = Cli::try_parse_from(["snakepit", "job", "submit", "-h"]);
    let help = help.unwrap_err().to_string();
    let (own, global) = help.split_once("\nGlobal options:\n").expect(&help);
    assert!(own.contains("--retries <") && !own.contains("--endpoints <"));
    assert!(global.contains("--endpoints <") && !global.contains("--retries <"));
}

#[test]
fn global_options_work_after_any_subcommand() {
    let parse = |line: &str| Cli::try_parse_from(line.split(' '));
    let cli = parse("snakepit session ls -o json --endpoints 127.0.0.1:1,2").unwrap();
    assert_eq!(cli.globals.endpoints.as_deref(), Some("127.0.0.1:1,2"));
    assert!(parse("snakepit var set x 1").is_err(), "no session given");
    assert!(
        parse("snakepit var set x -5 -s a").is_ok(),
        "negative numbers are values"
    );
    assert!(parse("snakepit cluster up --nodes 0").is_err());
    assert!(parse("snakepit log replay --from 5 --limit 2 --dir d").is_ok());
    assert!(parse("snakepit call add a=1 b=-2 --deadline 5s").is_ok());
    assert!(parse("snakepit var watch -s a --after 5 x y").is_ok());
    assert!(parse("snakepit var access x {} -s a").is_ok());
    assert!(parse("snakepit var access x {} --clear -s a").is_err());
    assert!(parse("snakepit var rollback x 0 -s a").is_err());
    assert!(parse("snakepit var add x -0.5 -s a").is_ok());
    assert!(parse("snakepit var append x -1 text -s a").is_ok());
    assert!(parse("snakepit var append x -s a").is_err());
    assert!(parse("snakepit var set x -1 --new -s a").is_ok());
    assert!(parse("snakepit var set x 1 --new --type float -s a").is_err());
    assert!(parse("snakepit session rollback a --at 10m --dry-run").is_ok());
    assert!(parse("snakepit session create --cache=5s a").is_ok());
    assert!(parse("snakepit session create --cache a").is_ok());
    assert!(parse("snakepit program put p 1 --file f").is_err());
    assert!(parse("snakepit program put p").is_err());
    assert!(parse("snakepit --timeout x cluster status").is_err());
}

#[test]
fn pool_worker_and_call_arguments_are_parsed() {
    let parse = |line: &str| Cli::try_parse_from(line.split(' '));
    for good in [
        "snakepit backup d",
        "snakepit backup d --keys k --config f -o json",
        "snakepit restore a b --config f --at 2026-11-26T12:00:00Z --keys k --workers 0",
        "snakepit cluster up --dir new --from old --keys k --at 10m",
        "snakepit bench",
        "snakepit cluster add",
        "snakepit cluster add --nodes 2",
        "snakepit cluster add a:1 b:1 --no-vote",
        "snakepit cluster remove 4 5",
        "snakepit cluster up --address 10.0.0.1",
        "snakepit cluster invite --for 2h",
        "snakepit cluster join t --adapter a --workers 2 --workers 0",
        "snakepit cluster join snakepit://t@h:1/?key=k --address ::1 --workers 0 --detach",
        "snakepit pool ls -o json",
        "snakepit pool add a --adapter m --size 0 --env A=-1 --set x=-1",
        "snakepit pool set a size=4 env.A=1 venv=",
        "snakepit pool resize a 3",
        "snakepit pool rm a b",
        "snakepit pool stats",
        "snakepit worker ls --wide --pool a",
        "snakepit worker restart --pool a",
        "snakepit worker restart --all",
        "snakepit worker restart w-1",
        "snakepit tool show add",
        "snakepit call count to=3 --stream --pool a --idempotent",
        "snakepit call count --resume c-1 --from 4",
        "snakepit call replay c-1 c-2 --pool a",
        "snakepit call replay --tool t --session s --since 2026-11-26T12:00:00Z --limit 3 --dry-run",
        "snakepit call -- replay",
        "snakepit user add ann",
        "snakepit user add ann --role worker --role auditor --for never",
        "snakepit user add ann --sessions a/* --sessions b --for 1h",
        "snakepit user set ann --role admin",
        "snakepit user renew ann --for 30d",
        "snakepit user rm ann bob",
        "snakepit gen adapter mine --kind bridge --dir d",
        "snakepit doctor --python p --adapter a --dir d",
    ] {
        assert!(parse(good).is_ok(), "{good}");
    }
    for bad in [
        "snakepit backup",
        "snakepit backup d --config f",
        "snakepit cluster add a:1 --nodes 2",
        "snakepit cluster remove",
        "snakepit cluster up --address 10.0.0.1:7001",
        "snakepit cluster join",
        "snakepit restore --config f",
        "snakepit restore d --config f --workers 2",
        "snakepit cluster up --keys k",
        "snakepit pool set a",
        "snakepit pool set a size",
        "snakepit pool resize a -1",
        "snakepit worker restart",
        "snakepit worker restart w-1 --all",
        "snakepit worker restart --pool a --all",
        "snakepit worker kill",
        "snakepit call",
        "snakepit call replay",
        "snakepit call replay c-1 --tool t",
        "snakepit call count --from 4",
        "snakepit user add ann --role root",
        "snakepit user add ann --for 0",
        "snakepit user rm",
        "snakepit gen adapter mine --kind x",
    ] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn job_arguments_are_parsed() {
    let parse = |line: &str| Cli::try_parse_from(format!("snakepit {line}").split(' '));
    for good in [
        "job submit --wait train rate=-1",
        "job submit train --at 2026-11-26T12:00:00+01:00 --when-ended a --when-ended b",
        "job show name",
        "job cancel name -s demo",
        "job cancel --all --node 2 --tool t -s demo --state running --dry-run",
        "job retry --all",
        "job pause --wait 1m",
        "calls --outcome queued,running --outcome ok",
    ] {
        assert!(parse(good).is_ok(), "{good}");
    }
    for bad in [
        // Other commands take this for ten minutes ago.
        "job submit train --at 10m",
        "job submit train --at 2026-11-26 --delay 1s",
        "job submit train --cron x",
        "job submit train --cron x --name n --wait",
        "job submit train --replace",
        "job submit train --name=",
        "job ls --state done",
        "job cancel @demo",
        // A forgotten id selects no jobs, and an id takes no filters.
        "job cancel",
        "job cancel -s demo",
        "job retry --state failed --tool t",
        "job retry --all --tool=",
        "job cancel name --all",
        "job cancel name --dry-run",
        "job cancel name --node 1",
        "job retry name --tool t",
        // This would pause all nodes.
        "job pause --node 0",
        "calls --outcome failed",
    ] {
        assert!(parse(bad).is_err(), "{bad}");
    }
}

#[test]
fn the_hints_of_nodes_name_options_and_not_requests() {
    let hint = |text: String| {
        Error::from(ClientError::Unavailable(text.into()))
            .hint
            .unwrap()
    };
    let read = hint(ReadError::NoLeader { leader: None }.to_string());
    assert!(read.ends_with("use --consistency stale"), "{read}");
    let transfer = hint(TransferError::NotLeader { leader: None }.to_string());
    assert!(transfer.ends_with("with --endpoints"), "{transfer}");
}
