//! `snakepit session set-ttl`: change when sessions expire.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use serde_json::json;
use snakepit_client::SessionQuery;

use crate::input::period;
use crate::shared::bulk::{DELETIONS_MAX, Targets};
use crate::{Context, Error, Result, failed};

/// A session with at least this TTL doesn't expire in practice, in seconds.
pub(super) const FOREVER_S: u64 = 50 * 365 * 24 * 3_600;

#[derive(Debug, clap::Args)]
#[command(
    mut_arg("names", |names| names.help("Session ids")),
    mut_arg("matching", |matching| matching.help("Also change all sessions that match this pattern (wildcards: * and ?)"))
)]
pub(crate) struct Args {
    #[command(flatten)]
    targets: Targets,
    /// The new TTL, such as 30min, 90d or 6mo, or `never` for the longest one that the cluster allows
    #[arg(long, value_parser = ttl, value_name = "TIME|never")]
    ttl: Ttl,
}

/// `None` means no expiry.
#[derive(Clone, Copy, Debug)]
struct Ttl(Option<Duration>);

fn ttl(text: &str) -> Result<Ttl, String> {
    if text == "never" {
        return Ok(Ttl(None));
    }
    match period(text)? {
        Duration::ZERO => Err("use a time above 0, or `never`".into()),
        time => Ok(Ttl(Some(time))),
    }
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    if args.targets.matching.as_deref() == Some("") {
        return Err(Error::usage("--matching is empty").hint("use '*' to change all sessions"));
    }
    let (client, named) = (context.client()?, args.targets.names.len());
    let fetch = async |pattern: &str, size, token: &str| {
        let query = SessionQuery {
            pattern: pattern.to_owned(),
            ..Default::default()
        };
        client.find_sessions(&query, size, token).await
    };
    let ids = args.targets.resolve(fetch, |session| session.id).await?;
    let change = async |(index, id)| (index, id, client.set_ttl(id, args.ttl.0).await);
    let changes = ids.iter().map(String::as_str).enumerate().map(change);
    let mut results = std::pin::pin!(stream::iter(changes).buffered(DELETIONS_MAX));
    let (mut changed, mut missing) = (Vec::new(), Vec::new());
    while let Some((index, id, result)) = results.next().await {
        if result?.value {
            changed.push(id);
        } else if index < named {
            // The others matched the pattern, and have ended since they were listed.
            missing.push(id);
        }
    }
    let sentence = match changed[..] {
        [id] => format!("changed the TTL of {id}"),
        _ => format!("changed the TTL of {} sessions", changed.len()),
    };
    context.done(
        &sentence,
        &json!({ "changed": changed, "missing": missing }),
    )?;
    match missing.is_empty() {
        true => Ok(()),
        false => Err(failed!("there is no session {}", missing.join(", "))),
    }
}
