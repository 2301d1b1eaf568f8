//! `snakepit cluster invite`: lets other machines join for a while.

use std::time::Duration;

use serde_json::json;
use snakepit_admin::tokens::new_access;
use snakepit_client::PutUserRequest;
use snakepit_evidence::format::human_ms;

use crate::input::{ClusterDir, duration, millis};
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
    let command = format!("snakepit cluster join '{connection_string}'");
    let json = json!({ "connection_string": connection_string, "expires_ms": expires_ms });
    context.done(&command, &json)
}
