//! `snakepit pool set` and `resize`: change a pool's settings, and optionally wait for workers that use them. Only the
//! nodes validate the settings.

use std::time::Duration;

use serde_json::{Map, Value as Json, json};
use snakepit_admin::pools::{
    PoolStatus, Readiness, Replacement, fetch_changeable, fetch_from_all, wait_for_workers,
};
use snakepit_admin::releases::is_secret;
use tokio::time::Instant;

use super::NOT_PLACED;
use crate::input::assignments::{Assignment, apply, assignment};
use crate::input::duration;
use crate::{Context, Result, failed, note};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Pool name
    name: String,
    /// Settings in TOML syntax, such as size=4, env.A=1 or journal=full; KEY= resets a setting to its default
    #[arg(required = true, value_parser = assignment, value_name = "KEY=VALUE")]
    settings: Vec<Assignment>,
    /// Wait at most this long until all workers use the new settings, and fail otherwise. If a new worker fails to
    /// start while old ones still serve, the change is reverted
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
    /// Allow environment variables whose names suggest a secret, although the event log keeps their values
    #[arg(short, long)]
    yes: bool,
    /// Change the pool's code even if another project or adapter has one of its new tools; callers must then name a pool
    #[arg(long)]
    force: bool,
}

pub(super) async fn run(context: &Context, args: Args) -> Result {
    let name = &args.name;
    let (version, previous) = change(context, name, args.settings, args.yes, args.force).await?;
    let began = Instant::now();
    let json = json!({ "name": name, "version": version });
    context.done(&format!("{name} is at version {version}"), &json)?;
    if args.wait.is_none_or(|wait| wait.is_zero()) {
        return Ok(());
    }
    let client = context.client()?;
    let (mut pool, mut silent) = (PoolStatus::default(), Vec::new());
    let fetch_outcome = async || {
        pool = fetch_from_all(&client, name).await?;
        let mut workers = Vec::new();
        for (member, listed) in client.list_workers_of_members().await? {
            match listed {
                Ok(listed) => workers.extend(listed),
                Err(_) if silent.contains(&member.node_id) => {}
                Err(error) => {
                    note!("no answer from {}: {error}", member.client_address);
                    silent.push(member.node_id);
                }
            }
        }
        let outcome = |node| Replacement::of_settings(node, version, &workers, began.elapsed());
        let mut outcomes: Vec<_> = pool.nodes.iter().map(outcome).collect();
        // One failure is enough, however slow the other nodes are.
        let is_failure = |outcome: &Replacement| matches!(outcome, Replacement::Failed(_));
        if outcomes.iter().any(is_failure) {
            outcomes.retain(is_failure);
        }
        Ok(outcomes)
    };
    let outcomes = wait_for_workers(fetch_outcome, args.wait, |_| {}).await?;
    for outcome in outcomes {
        let Err(error) = outcome.check() else {
            continue;
        };
        if !matches!(outcome, Replacement::Failed(_)) || pool.sum(|node| node.ready) == 0 {
            return Err(error);
        }
        // Otherwise the pool would fail as soon as its old workers exit.
        let reverted = client.put_pool(name, &previous, version, false).await;
        return Err(error.append_hint(&match reverted {
            Ok(_) => "the previous settings are in force again".to_owned(),
            Err(cause) => format!("the previous settings could not be restored: {cause}"),
        }));
    }
    if pool.readiness() == Readiness::NotPlaced {
        return Err(failed!("{NOT_PLACED}"));
    }
    note!("the workers are ready");
    Ok(())
}

/// Change a pool's settings, and return its new version and its previous definition. Fails if the pool changes
/// concurrently. `sends_secrets` allows new secrets in `env`, and `force` allows tools that another pool has.
pub(super) async fn change(
    context: &Context,
    name: &str,
    settings: Vec<Assignment>,
    sends_secrets: bool,
    force: bool,
) -> Result<(u64, String)> {
    let client = context.client()?;
    let mut pool = fetch_changeable(&client, name).await?;
    let previous = Json::Object(pool.definition.clone()).to_string();
    let environment = pool.definition.get("env").cloned();
    apply(&mut pool.definition, settings)?;
    check_secrets(environment.as_ref(), &pool.definition, sends_secrets)?;
    let definition = Json::Object(pool.definition).to_string();
    let request = client.put_pool_checked(name, &definition, Some(pool.version), force);
    Ok((request.await?, previous))
}

/// Refuse new secrets in `env`, because the event log keeps a pool's settings forever. `before` is the previous
/// environment. This does not prompt, because a script that runs in a terminal would hang.
pub(super) fn check_secrets(
    before: Option<&Json>,
    settings: &Map<String, Json>,
    is_confirmed: bool,
) -> Result {
    let names = new_secrets(before, settings.get("env"));
    if names.is_empty() || is_confirmed {
        return Ok(());
    }
    Err(failed!(
        "{} looks like a secret, and the event log would keep it forever",
        names.join(", ")
    )
    .hint("put it into a file on each node, and name that file in the setting env_file; if it is no secret, pass --yes"))
}

/// The names of secrets that are new or have a new value.
fn new_secrets<'a>(before: Option<&Json>, after: Option<&'a Json>) -> Vec<&'a str> {
    let variables = after.and_then(Json::as_object).into_iter().flatten();
    let is_new = |name: &str, value| before.and_then(|before| before.get(name)) != Some(value);
    variables
        .filter(|(name, value)| is_secret(name) && is_new(name, value))
        .map(|(name, _)| name.as_str())
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn names_of_secrets_are_recognized() {
        for secret in ["HF_TOKEN", "openai_api_key", "PASSWORD"] {
            assert!(is_secret(secret), "{secret}");
        }
        for harmless in ["MAX_TOKENS", "TOKENIZERS_PARALLELISM", "KEYS", "PATH"] {
            assert!(!is_secret(harmless), "{harmless}");
        }
    }

    #[test]
    fn only_new_secrets_are_reported() {
        let (before, after) = (
            json!({"A_KEY": "1", "B_KEY": "1"}),
            json!({"A_KEY": "1", "B_KEY": "2", "C_KEY": "3", "D": "4"}),
        );
        assert_eq!(new_secrets(Some(&before), Some(&after)), ["B_KEY", "C_KEY"]);
        assert_eq!(new_secrets(None, Some(&before)), ["A_KEY", "B_KEY"]);
        assert_eq!(new_secrets(Some(&before), None), [""; 0]);
    }
}
