//! `snakepit call replay`: call a tool again as the log recorded it, and compare the results.

use std::time::Duration;

use serde_json::Value as Json;
use snakepit_admin::replay::{self, Comparison, Difference, Replay, Selection};
use snakepit_report::format::cut;

use crate::input::{Time, duration, time_ms};
use crate::output::difference::{self, is_short};
use crate::output::{Cell, FAILED, print_note};
use crate::{Context, Error, Result};

/// Maximum length of a value in a printed difference.
const VALUE_CHARS: usize = 60;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Ids of the calls to replay; they must have been recorded with journal=full
    #[arg(value_name = "CALL", required_unless_present_any = ["session", "tool", "since"])]
    calls: Vec<String>,
    /// Pool to run the calls in [default: the pool that the original call requested]
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Timeout for each call [default: --timeout]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    #[command(flatten)]
    selection: CallOptions,
    /// List the matching calls without running them
    #[arg(long)]
    dry_run: bool,
    /// Confirm running the calls selected by --session, --tool and --since
    #[arg(short, long)]
    yes: bool,
}

/// Selects the newest calls that match all options.
#[derive(Debug, clap::Args)]
struct CallOptions {
    /// Replay calls in this session
    #[arg(short, long, value_name = "ID", conflicts_with = "calls")]
    session: Option<String>,
    /// Replay calls to this tool
    #[arg(long, value_name = "TOOL", conflicts_with = "calls")]
    tool: Option<String>,
    /// Replay calls that started at or after this time, such as 2026-11-26T12:00:00Z, or 10m for ten minutes ago
    #[arg(long, value_name = "TIME", conflicts_with = "calls")]
    since: Option<Time>,
    /// Maximum number of calls to select, newest first
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    limit: u32,
}

pub(super) async fn run(context: &Context, args: &Args) -> Result {
    let client = context.client_with_clock().await?;
    let replay = Replay {
        pool: args.pool.clone(),
        deadline: args.deadline,
        has_details: context.is_json(),
        notes: print_note,
    };
    if let ([id], false) = (&args.calls[..], args.dry_run) {
        let replayed = replay.run(&client, id).await?;
        context.done_in_lines(lines(&replayed), &replayed.json)?;
        return exit_code(replayed.is_equal());
    }
    let selection = Selection {
        session: args.selection.session.clone(),
        tool: args.selection.tool.clone(),
        since: args.selection.since.map(time_ms),
        limit: args.selection.limit,
    };
    let calls = match args.calls.is_empty() {
        true => selection.find(&client, print_note).await?,
        false => args.calls.clone(),
    };
    let is_unconfirmed = args.calls.is_empty() && !args.yes;
    for id in calls.iter().filter(|_| args.dry_run || is_unconfirmed) {
        replay.warn_of_steps(&client, id).await?;
    }
    if args.dry_run && context.is_json() {
        let mut plans = Vec::new();
        for id in &calls {
            plans.push(replay::plan(&client, id).await?);
        }
        return context.json(&plans);
    }
    if args.dry_run {
        return context.table(&[("call", "call", |id: &String| Cell::text(id))], &calls);
    }
    if is_unconfirmed {
        let count = calls.len();
        return Err(Error::usage(format!("this would rerun {count} calls"))
            .hint("list them with --dry-run, then run them with --yes"));
    }
    let (mut results, mut are_equal, mut stopped) = (Vec::new(), true, None);
    for id in &calls {
        let replayed = match replay.run_among_others(&client, id).await {
            // The results so far are printed, because the tools have run.
            Err(error) => {
                stopped = Some(error);
                break;
            }
            Ok(replayed) => replayed,
        };
        are_equal &= replayed.is_equal();
        if !context.is_json() {
            let lines = lines(&replayed)
                .into_iter()
                .map(|line| format!("{id}: {line}"));
            context.done_in_lines(lines, &())?;
        }
        results.push(replayed.json);
    }
    if context.is_json() {
        context.json(&results)?;
    }
    stopped.map_or_else(|| exit_code(are_equal), Err)
}

fn exit_code(are_equal: bool) -> Result {
    match are_equal {
        true => Ok(()),
        false => Err(Error::silent(FAILED)),
    }
}

/// The result of a replay, for people.
fn lines(replayed: &Comparison) -> Vec<String> {
    match &replayed.differences {
        Ok(differences) if differences.is_empty() => vec!["the results are equal".to_owned()],
        Ok(differences) => differences.iter().map(text).collect(),
        Err(problem) => vec![problem.clone()],
    }
}

fn text(found: &Difference) -> String {
    let both = match (&found.recorded, &found.replayed) {
        (Some(recorded), Some(replayed)) if !(is_short(recorded) && is_short(replayed)) => {
            difference::parts(recorded, replayed)
        }
        (recorded, replayed) => [recorded, replayed].map(|value| {
            let text = value.as_ref().map(Json::to_string);
            text.unwrap_or_else(|| "nothing".to_owned())
        }),
    };
    let [recorded, replayed] = both.map(|text| cut(&text, VALUE_CHARS));
    format!("{}: {recorded} → {replayed}", found.path)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use snakepit_admin::replay::DIFFERENCES_MAX;

    use super::*;

    fn differences(recorded: &Json, replayed: &Json) -> Vec<String> {
        Difference::between(recorded, replayed)
            .iter()
            .map(text)
            .collect()
    }

    #[test]
    fn differences_have_json_pointers() {
        let before = json!({"score": 0.91, "tags": ["a", "b"], "a/b": 1, "gone": null});
        let now = json!({"score": 0.93, "tags": ["a", "c", "d"], "a/b": 2});
        assert!(differences(&before, &before.clone()).is_empty());
        assert_eq!(
            differences(&before, &now),
            [
                "/a~1b: 1 → 2",
                "/gone: null → nothing",
                "/score: 0.91 → 0.93",
                "/tags/1: \"b\" → \"c\"",
                "/tags/2: nothing → \"d\"",
            ]
        );
        assert_eq!(
            differences(&json!([1]), &json!({"a": 1})),
            [": [1] → {\"a\":1}"]
        );
        let many: Json = (0..200).collect();
        let others: Json = (1..201).collect();
        assert_eq!(differences(&many, &others).len(), DIFFERENCES_MAX);
    }
}
