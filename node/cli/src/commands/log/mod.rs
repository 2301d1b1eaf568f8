//! `snakepit log`: the event log of a running cluster, of the data directory of a stopped node, or of a backup.

mod archive;
mod cursor;
mod events;
mod export;
mod long_values;
mod printing;
mod search;
mod state;
mod tree;
mod verify;

use self::events::EventOptions;
use crate::input::MomentArg;
use crate::shared::blame::{self, BlameOptions};
use crate::{Context, Result};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum Verb {
    /// Print the event log: who changed what, in which tool call, on which worker
    Replay(EventOptions),
    /// List the events that hold a value, such as a leaked secret
    ///
    /// This searches every part of every event, including output, bytes and the files of releases. It also finds the value
    /// if it is escaped, percent-encoded, in Base64, or compressed with zlib. Sealed values can't be searched.
    Search(search::Args),
    /// Replay each node's log and compare the result with the node's current state, or verify an export or a receipt
    Verify(verify::Args),
    /// Export events as JSON lines or Parquet, or write a session's receipt
    Export(export::Args),
    /// Print the latest events and follow new ones
    Tail(events::Tail),
    /// Print the state of sessions at a point in time
    State {
        /// Log position, or a time such as 2026-11-26T12:00:00Z
        #[arg(long, value_name = "POSITION|TIME")]
        at: MomentArg,
        #[command(flatten)]
        scope: state::Scope,
        #[command(flatten)]
        table: state::Table,
    },
    /// Print what changed between two points in time
    Diff {
        /// Start: a log position or a time
        #[arg(value_name = "POSITION|TIME")]
        from: MomentArg,
        /// End: a log position or a time
        #[arg(value_name = "POSITION|TIME")]
        to: MomentArg,
        #[command(flatten)]
        scope: state::Scope,
    },
    /// Show who wrote the current value of each variable, and in which tool call
    Blame {
        /// Session id
        session: String,
        #[command(flatten)]
        options: BlameOptions,
    },
    /// Print a signed checkpoint: the log's size and Merkle root
    Checkpoint(tree::Checkpoint),
    /// Print a Merkle proof that the log contains an event (inclusion), or that its earlier events are unchanged
    /// (consistency)
    Prove(tree::Prove),
    /// Move old events out of every node's database into segment files
    Archive {
        /// Last event to archive: a log position or a time
        #[arg(long, value_name = "POSITION|TIME")]
        through: MomentArg,
    },
    /// List the segment files of archived events
    Segments,
    /// Generate a checkpoint signing key
    Keygen(tree::Keygen),
}

pub(crate) async fn run(context: &Context, verb: Verb) -> Result {
    let mut context = context.clone();
    if matches!(verb, Verb::Replay(_) | Verb::Export(_) | Verb::Tail(_)) {
        // Here, --principal is a filter, and does not name the caller.
        context.globals.principal = None;
    }
    let context = &context;
    match verb {
        Verb::Replay(selection) => events::replay(context, selection).await,
        Verb::Search(args) => search::run(context, args).await,
        Verb::Verify(args) => verify::run(context, &args).await,
        Verb::Export(args) => export::run(context, args).await,
        Verb::Tail(args) => events::tail(context, args).await,
        Verb::State { at, scope, table } => state::state(context, &scope, at, &table).await,
        Verb::Diff { from, to, scope } => state::diff(context, &scope, from, to).await,
        Verb::Blame { session, options } => {
            blame::blame(context, &session, None, None, &options).await
        }
        Verb::Checkpoint(args) => tree::checkpoint(context, &args).await,
        Verb::Prove(args) => tree::prove(context, &args).await,
        Verb::Archive { through } => archive::archive(context, through).await,
        Verb::Segments => archive::list(context).await,
        Verb::Keygen(args) => tree::keygen(context, &args),
    }
}
