//! Refuses options that would have no effect because of another option's value, which clap's rules can't express.
//! Defaults and environment variables don't count.

use clap::ArgMatches;
use clap::parser::ValueSource;

/// The options of `bench` that describe its load.
const LOAD: [&str; 9] = [
    "clients",
    "value_bytes",
    "duration",
    "warmup",
    "sessions",
    "target",
    "connections",
    "tool",
    "keep",
];

/// Describes an option on the command line that would have no effect.
pub(super) fn find(matches: &ArgMatches) -> Option<String> {
    let (mut path, mut line) = (Vec::new(), matches);
    while let Some((name, inner)) = line.subcommand() {
        path.push(name);
        line = inner;
    }
    let is_given = |id: &str| {
        line.ids().any(|known| known == id)
            && line.value_source(id) == Some(ValueSource::CommandLine)
    };
    let values = |id: &str| {
        let values = line.try_get_raw(id).ok().flatten().into_iter().flatten();
        Vec::from_iter(values.filter_map(|value| value.to_str()))
    };
    let unused = |ids: &[&str], reason: &str| {
        let option = ids.iter().find(|id| is_given(id))?.replace('_', "-");
        Some(format!("--{option} has no effect {reason}"))
    };
    let has_no_workers = values("workers") == ["0"];
    match path[..] {
        ["cluster", "up"] if has_no_workers => unused(
            &["adapter", "python", "slots"],
            "with --workers 0; omit it, or pass --python to `pool add` later",
        ),
        // Users append --workers 0 to the command that `cluster invite` prints, which has --adapter and --slots.
        ["cluster", "join"] if has_no_workers => unused(&["python"], "with --workers 0; omit it"),
        ["bench"] if values("op").contains(&"failover") => {
            unused(&LOAD, "with --op failover, which takes --rounds and --dir")
        }
        ["bench"] => unused(&["rounds", "dir"], "without --op failover").or_else(|| {
            unused(&["tool"], "without --op call").filter(|_| !values("op").contains(&"call"))
        }),
        ["call", "replay"] if is_given("calls") => unused(
            &["limit"],
            "with call ids; it limits what --session, --tool and --since select",
        ),
        ["job", _] => {
            let (_, session) = values("id").first()?.split_once('@')?;
            unused(&["session"], "with a job id that names another session")
                .filter(|_| values("session") != [session])
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use crate::input::parsing::parse;

    #[test]
    fn options_without_an_effect_are_refused() {
        for (line, option) in [
            ("cluster up --workers 0", "--python p"),
            ("cluster up --workers 0", "--adapter a"),
            ("cluster up --workers 0", "--slots 2"),
            (
                "cluster join t --adapter a --workers 2 --workers 0",
                "--python p",
            ),
            ("bench --op failover --rounds 2", "--value-bytes 9"),
            ("bench --op call --tool t", "--rounds 2"),
            ("bench --op set,get", "--tool t"),
            ("call replay c-1", "--limit 3"),
            ("job show a@b", "--session c"),
            ("job cancel a@b", "--session c"),
        ] {
            let parse = |line: String| parse(line.split(' '));
            assert!(parse(format!("snakepit {line}")).is_ok(), "{line}");
            let error = parse(format!("snakepit {line} {option}")).unwrap_err();
            let expected = format!("{} has no effect", option.split(' ').next().unwrap());
            assert!(error.to_string().contains(&expected), "{error}");
        }
        assert!(parse("snakepit job show a@b -s b".split(' ')).is_ok());
    }
}
