//! `snakepit var add` and `snakepit var append`: changes that need no read, so that they never undo those of others.

use serde_json::json;
use snakepit_client::{Commit, Committed, ListChange};

use super::Place;
use super::write::refusal;
use crate::input::{files, value};
use crate::{Context, Result};

#[derive(Debug, clap::Args)]
pub(crate) struct Add {
    /// Variable name
    name: String,
    /// Number to add, such as 1 or -0.5
    #[arg(allow_negative_numbers = true)]
    amount: String,
    #[command(flatten)]
    place: Place,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Append {
    /// Variable name
    name: String,
    /// Items as JSON; anything else is stored as a string; - for standard input
    #[arg(
        required_unless_present = "keep_last",
        allow_negative_numbers = true,
        value_name = "ITEM"
    )]
    items: Vec<String>,
    /// Trim the list to its newest items, keeping at most this many
    #[arg(long, value_name = "COUNT")]
    keep_last: Option<u64>,
    #[command(flatten)]
    place: Place,
}

pub(super) async fn add(context: &Context, args: &Add) -> Result {
    let name = &args.name;
    let amount = value(args.amount.as_bytes(), None);
    let commit = Commit::default().add(name, &amount);
    let changed = change(context, &args.place, name, commit).await?;
    let (version, sum) = (changed.version, changed.sum.unwrap_or_default());
    context.done(
        &format!("{name} is at version {version}, with the value {sum}"),
        &json!({ "name": name, "version": version, "value": sum }),
    )
}

pub(super) async fn append(context: &Context, args: &Append) -> Result {
    let name = &args.name;
    let items = args.items.iter();
    let items = items.map(|item| Ok(value(&files::argument(item)?, None)));
    let change_of_list = ListChange {
        items: items.collect::<Result<_>>()?,
        keep_last: args.keep_last,
        ..ListChange::default()
    };
    let commit = Commit::default().change_list(name, change_of_list);
    let changed = change(context, &args.place, name, commit).await?;
    let (version, length) = (changed.version, changed.length);
    let state = match version {
        0 => "has not changed".to_owned(),
        _ => format!("is at version {version}"),
    };
    context.done(
        &format!("{name} {state}; number of items: {length}"),
        &json!({ "name": name, "version": version, "length": length }),
    )
}

/// Commit a change of one variable.
async fn change(context: &Context, place: &Place, name: &str, commit: Commit) -> Result<Committed> {
    let (client, session) = (place.lock.client(context)?, &place.session.id);
    match client.commit(session, commit).await {
        Ok(mut changed) => Ok(changed.value.remove(name).unwrap_or_default()),
        Err(error) => Err(refusal(&client, session, name, error).await),
    }
}
