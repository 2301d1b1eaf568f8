//! Fleets: pools of the cluster whose workers are the containers of one user.
//!
//! Their platform supervises them. Where the node would replace one of its own workers, it asks this one to exit.

use std::sync::Arc;
use std::time::Instant;

use serde_json::{Map, Value as Json, json};
use snakepit_proto::bridge::ToolSpec;
use snakepit_proto::peer::PoolCapacity;
use snakepit_proto::tools::ANY_TOOL;
use snakepit_proto::worker::to_worker::Message;
use snakepit_proto::worker::{Exit, Hello};
use tonic::Status;

use crate::connection::Connection;
use crate::error::shorten;
use crate::kind::PoolKind;
use crate::pool::Pool;
use crate::pools::Pools;
use crate::reasons::{KillReason, RetireReason};
use crate::settings::PoolSettings;

/// Maximum size of the settings in a hello that are compared, in bytes.
const SETTINGS_BYTES_MAX: usize = 256 << 10;
/// From this revision of the protocol on, a worker serves another node while it drains from this one.
const OVERLAP_SINCE: u32 = 5;
const STUCK: &str = "a cancelled call did not end within the pool's cancel_grace_ms";

impl Pools {
    /// The fleet that a worker of this user wants to join, if it may.
    pub(crate) fn fleet_for(
        &self,
        name: &str,
        hello: &Hello,
        user: Option<&str>,
    ) -> Result<Arc<Pool>, Status> {
        let shown = shorten(name);
        let Some(pool) = self.find(name).filter(|pool| pool.kind == PoolKind::Fleet) else {
            let add = format!(
                "`snakepit pool add {shown} --set served_by={}`",
                user.unwrap_or("USER")
            );
            let is_taken = self.inner.reserved.lock().contains(name)
                || self.find(name).is_some_and(|it| !it.kind.is_external());
            return Err(Status::failed_precondition(match is_taken {
                true => format!(
                    "the nodes run the workers of pool {shown}; hint: rename the project, or remove that pool and run {add}"
                ),
                false => format!(
                    "there is no pool {shown}; hint: check the project's name, or run {add}"
                ),
            }));
        };
        let owner = &pool.settings().served_by;
        if user != Some(owner.as_str()) {
            let sender = user.map_or("has no token".into(), |it| format!("is user {it}"));
            return Err(Status::permission_denied(format!(
                "only user {owner} may serve pool {name}, but this worker {sender}; hint: set SNAKEPIT_ENDPOINTS to the connection string of {owner}"
            )));
        }
        self.check_takes_no_tools(&pool, &hello.tools)?;
        Ok(pool)
    }

    /// A fleet must not gain a tool that another user's fleet has, because it would get that tool's jobs.
    fn check_takes_no_tools(&self, pool: &Pool, tools: &[ToolSpec]) -> Result<(), Status> {
        let owner = pool.settings().served_by.clone();
        let is_new = |spec: &&ToolSpec| spec.name != ANY_TOOL && !pool.state().offers(&spec.name);
        let new_tools = Vec::from_iter(tools.iter().filter(is_new));
        for other in self.fleets() {
            let state = other.state();
            if state.settings.served_by != owner
                && let Some(taken) = new_tools.iter().find(|spec| state.offers(&spec.name))
            {
                return Err(Status::already_exists(format!(
                    "tool {} belongs to pool {}, which another user serves; hint: rename the tool, or give both pools the same served_by",
                    shorten(&taken.name),
                    other.name
                )));
            }
        }
        Ok(())
    }

    fn fleets(&self) -> Vec<Arc<Pool>> {
        let mut pools = self.all().to_vec();
        pools.retain(|pool| pool.kind == PoolKind::Fleet);
        pools
    }

    /// The name, the slots and the tools of each fleet.
    pub fn fleet_tools(&self) -> Vec<PoolCapacity> {
        let report = |pool: Arc<Pool>| {
            let state = pool.state();
            PoolCapacity {
                name: pool.name.clone(),
                slots: u32::try_from(state.slots()).unwrap_or(u32::MAX),
                tools: state.specs().cloned().collect(),
                tools_ms: state.tools_ms,
                ..PoolCapacity::default()
            }
        };
        self.fleets().into_iter().map(report).collect()
    }

    /// Record when a worker last had the tools of a fleet. `specs` replaces them, unless the fleet has workers here.
    pub fn remember_tools(&self, pool: &str, specs: Option<&[ToolSpec]>, time_ms: u64) {
        if let Some(pool) = self.find(pool).filter(|it| it.kind == PoolKind::Fleet) {
            let mut state = pool.state();
            state.tools_ms = time_ms;
            if let Some(specs) = specs {
                state.remember_tools(specs);
            }
        }
    }

    /// Send the fleets' workers to other nodes. Those of an earlier revision stay while they have jobs, because they would idle
    /// while they drain.
    pub fn release_fleet_workers(&self) {
        for pool in self.fleets() {
            let state = pool.state();
            let movable = state
                .ready()
                .filter(|it| it.jobs == 0 || it.hello.revision >= OVERLAP_SINCE);
            let movable: Vec<_> = movable.map(|worker| worker.key()).collect();
            drop(state);
            for worker in movable {
                pool.drain_worker(worker);
            }
        }
    }

    /// Stop emptying workers for jobs that have started elsewhere or ended. `is_ready` gets a job's id, without the lock of a pool.
    pub fn check_awaited_suspects(&self, is_ready: impl Fn(&str) -> bool) {
        for pool in self.fleets() {
            let job_id = pool
                .state()
                .awaited_suspect(Instant::now())
                .map(str::to_owned);
            if job_id.is_some_and(|id| !is_ready(&id)) {
                pool.update(|state| state.stop_emptying(Instant::now()));
            }
        }
    }
}

impl Pool {
    /// Pass the decisions to replace or kill a worker on to it, until it disconnects.
    pub(crate) async fn supervise_fleet_worker(self: Arc<Self>, connection: Arc<Connection>) {
        let send_exit = |reason: String, immediately| {
            tracing::warn!(pool = self.name, reason, "asking a worker to exit");
            let exit = Message::Exit(Exit {
                reason,
                immediately,
            });
            self.update(|state| state.send(connection.key, exit));
        };
        let retire = async {
            connection.drain_request.wait().await;
            let reason = connection.retire_reason.get().copied();
            reason.inspect(|reason| self.meters.recycled(*reason));
            let reason = match reason {
                None => "of `snakepit worker drain`".to_owned(),
                Some(RetireReason::Stuck) => STUCK.to_owned(),
                Some(limit) => format!("it has reached the pool's limit on {}", limit.as_str()),
            };
            send_exit(reason, false);
            self.drain_worker(connection.key);
        };
        let kill = async {
            let reason = match *connection.kill_reason.wait().await {
                KillReason::Stuck => STUCK,
                other => other.as_str(),
            };
            send_exit(reason.to_owned(), true);
            self.drain_worker(connection.key);
        };
        let requests = async { tokio::join!(retire, kill) };
        connection.closed.run_until_cancelled(requests).await;
        connection.closed().await;
    }
}

/// The names in a JSON object of settings for which a pool has another value. Invalid settings count as different.
pub(crate) fn different_settings(wanted_json: &str, pool: &PoolSettings) -> Vec<String> {
    if wanted_json.len() > SETTINGS_BYTES_MAX {
        return Vec::new();
    }
    let wanted: Map<String, Json> = serde_json::from_str(wanted_json).unwrap_or_default();
    let actual = json!(pool);
    let differs = |(name, value): &(String, Json)| {
        let parsed = serde_json::from_value::<PoolSettings>(json!({ name: value }));
        !parsed.is_ok_and(|parsed| json!(parsed)[name] == actual[name])
    };
    let different = wanted.into_iter().filter(differs);
    different.map(|(name, _)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_are_compared_by_their_meaning() {
        let pool = r#"{"queue_max": 5, "schedules": {"a": {"tool": "t", "cron": "@daily"}}}"#;
        let settings = serde_json::from_str(pool).unwrap();
        let different = |wanted: &str| different_settings(wanted, &settings).join(" ");
        assert_eq!(different(pool), "");
        assert_eq!(different(r#"{"journal": "outcome"}"#), "");
        assert_eq!(different(r#"{"queue_max": 6}"#), "queue_max");
        assert_eq!(different(r#"{"schedules": {}}"#), "schedules");
        assert_eq!(different(r#"{"queue": 5}"#), "queue");
        assert_eq!(different("[]"), "");
    }
}
