//! `snakepit cluster invite`: lets other machines join for a while.

use std::time::Duration;

use serde_json::{Value as Json, json};
use snakepit_admin::tokens::new_access;
use snakepit_client::{Pool, PutUserRequest};
use snakepit_local::{ADAPTER, POOL};
use snakepit_report::format::human_ms;

use super::workers::WORKERS;
use crate::input::{duration, millis};
use crate::shared::local_cluster::ClusterDir;
use crate::{Context, Result, failed, note};

/// Name and role of the user that an invitation belongs to.
const INVITATION: &str = "join";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// How long the invitation is valid
    #[arg(long = "for", default_value = "1h", value_parser = duration, value_name = "TIME")]
    lifetime: Duration,
    #[command(flatten)]
    cluster: ClusterDir,
}

pub(crate) async fn run(context: &Context, args: &Args) -> Result {
    let (client, _) = args.cluster.connect(context)?;
    let users = client.list_users().await?;
    if users.public_key.is_empty() {
        return Err(failed!("other machines cannot connect to this cluster")
            .hint("stop it, and start it again with `snakepit cluster up --address HOST`"));
    }
    let options = pool_options(&client.list_pools().await?.value);
    let is_known = users.users.iter().any(|user| user.name == INVITATION);
    let request = PutUserRequest {
        name: INVITATION.to_owned(),
        // A known user keeps its role, and gets another token.
        roles: Vec::from_iter((!is_known).then(|| INVITATION.to_owned())),
        ..Default::default()
    };
    let lifetime_ms = millis(args.lifetime).max(1);
    let (connection_string, expires_ms) = new_access(&client, request, lifetime_ms).await?;
    if !context.is_json() {
        let time = human_ms(lifetime_ms);
        note!("on each new machine, run this within {time}:");
    }
    let command = format!("snakepit cluster join '{connection_string}' {options}");
    let command = command.trim_end().to_owned();
    let json = json!({ "connection_string": connection_string, "expires_ms": expires_ms, "command": command });
    context.done(&command, &json)
}

/// The options that give a new node the default pool of this one. It gets the cluster's own pools by itself.
fn pool_options(pools: &[Pool]) -> String {
    let is_default = |pool: &&Pool| pool.name == POOL && pool.origin == "file";
    let Some(pool) = pools.iter().find(is_default) else {
        // Otherwise it would run the demo.
        return "--workers 0".into();
    };
    let settings: Json = serde_json::from_str(&pool.definition_json).unwrap_or_default();
    let adapter = settings["adapter"].as_str().unwrap_or_default();
    let slots = settings["slots"].as_u64().filter(|slots| *slots > 1);
    if adapter == ADAPTER && pool.desired == WORKERS && slots.is_none() {
        // Without options, a machine that lacks the Python package joins without workers.
        return String::new();
    }
    let adapter = adapter.replace('\'', r"'\''");
    let slots = slots.map_or_else(String::new, |slots| format!(" --slots {slots}"));
    format!("--adapter '{adapter}' --workers {}{slots}", pool.desired)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_carries_the_default_pool() {
        let options = |origin: &str, settings: Json| {
            pool_options(&[Pool {
                name: POOL.into(),
                origin: origin.into(),
                desired: 2,
                definition_json: settings.to_string(),
                ..Pool::default()
            }])
        };
        let mine = json!({ "adapter": "it's $x", "slots": 8 });
        let expected = r"--adapter 'it'\''s $x' --workers 2 --slots 8";
        assert_eq!(options("file", mine.clone()), expected);
        assert_eq!(options("cluster", mine), "--workers 0");
        assert_eq!(options("file", json!({ "adapter": ADAPTER })), "");
        let plain = json!({ "adapter": "a.b", "slots": 1 });
        assert_eq!(options("file", plain), "--adapter 'a.b' --workers 2");
    }
}
