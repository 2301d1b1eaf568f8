//! `snakepit var lock` and `snakepit var unlock`: start and stop an optimization.

use std::time::Duration;

use serde_json::json;
use snakepit_client::Optimization;
use snakepit_report::format::time;

use super::Named;
use crate::input::{duration, pair};
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Lock {
    #[command(flatten)]
    variable: Named,
    /// Optimizer id; locking again with the same id renews the lock
    #[arg(long, value_name = "ID")]
    optimizer: String,
    /// Lease duration, counted from the owner's last write or renewal [default: 30s]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    lease: Option<Duration>,
    /// Optimizer configuration to store with the lock; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    config: Vec<(String, String)>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Unlock {
    #[command(flatten)]
    variable: Named,
    /// Optimization id; not needed if you locked the variable yourself
    #[arg(long, value_name = "ID")]
    optimization_id: Option<String>,
    /// Unlock the variable even if someone else locked it
    #[arg(long)]
    force: bool,
}

pub(super) async fn lock(context: &Context, args: Lock) -> Result {
    let optimization = Optimization {
        optimizer_id: args.optimizer,
        config: args.config.into_iter().collect(),
        lease: args.lease,
    };
    let Named { name, session } = args.variable;
    let client = context.client()?;
    let request = client.start_optimization(&session.id, &name, optimization);
    let lock = request.await?.value;
    let (id, expires) = (&lock.optimization_id, time(lock.expires_ms));
    note!("{name} is locked until {expires}; renew the lock to extend it");
    let json = json!({ "name": name, "optimization_id": id, "expires": expires });
    context.done(id, &json)
}

pub(super) async fn unlock(context: &Context, args: &Unlock) -> Result {
    let Named { name, session } = &args.variable;
    let id = args.optimization_id.as_deref().unwrap_or_default();
    let client = context.client()?;
    let request = client.stop_optimization(&session.id, name, id, args.force);
    let stopped = request.await?.value;
    if !stopped.existed {
        return Err(failed!("{name} is not locked"));
    }
    let sentence = format!("{name} is unlocked; its value is {}", stopped.value);
    context.done(&sentence, &json!({ "name": name, "value": stopped.value }))
}
