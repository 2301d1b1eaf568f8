//! Notices work that waits for slots while the workers that hold them mostly sleep, and says how to fix that.
//!
//! It samples whether a worker can run. Its CPU time would also be low if it waited for a processor or a child process.

use std::time::{Duration, Instant};

use crate::pool::Pool;
use crate::pools::Pools;
use crate::process::descendants;
use crate::settings::{Concurrency, PoolSettings, SLOTS_MAX};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval while no pool is suspected.
const QUIET_INTERVAL: Duration = Duration::from_secs(1);
/// The default of projects.
const SLOTS_SUGGESTED: u32 = 100;

impl Pools {
    /// Sample each pool, and return the time until the next call. This reads files. `jobs_wait` gets a tool and its
    /// `running_max`, and says whether more of its jobs could start.
    pub fn sample_starvation(&self, jobs_wait: impl Fn(&str, u32) -> bool) -> Duration {
        let mut interval = QUIET_INTERVAL;
        // External workers may be on other machines.
        for pool in self.all().iter().filter(|pool| !pool.kind.is_external()) {
            let is_idle = pool.is_idle_beside_work(&jobs_wait);
            let mut state = pool.state();
            let is_due = state.starvation.record(is_idle, Instant::now());
            if state.starvation.idle != 0 {
                interval = SAMPLE_INTERVAL;
            }
            drop(state);
            if is_due {
                tracing::warn!(pool = pool.name, "{}", self.starvation_of(pool));
            }
        }
        interval
    }

    /// The problem and its hint; empty unless the pool is starved.
    pub(crate) fn starvation_of(&self, pool: &Pool) -> String {
        if !pool.state().starvation.is_starved() {
            return String::new();
        }
        let is_of_cluster = self.inner.reserved.lock().contains(&pool.name);
        format!(
            "calls or jobs are waiting for a slot while the workers are mostly idle on CPU; hint: {}",
            remedy(&pool.settings(), is_of_cluster)
        )
    }
}

impl Pool {
    /// Whether work waits for a slot, and the worker whose turn it is sleeps.
    fn is_idle_beside_work(&self, jobs_wait: &impl Fn(&str, u32) -> bool) -> bool {
        let state = self.state();
        let occupied = || state.ready().filter(|it| it.running() + it.jobs > 0);
        let worker = occupied().nth(state.starvation.turn % occupied().count().max(1));
        // Workers that are still starting will bring more slots.
        let Some(worker) = worker.filter(|_| state.ready().count() >= state.settings.size) else {
            return false;
        };
        let (id, python) = (worker.id.clone(), worker.hello.pid);
        let (calls_wait, job_tools) = (
            state.calls_lack_slots(),
            state.tools_without_job_slots(Instant::now()),
        );
        drop(state);
        if !calls_wait && !job_tools.iter().any(|(tool, max)| jobs_wait(tool, *max)) {
            return false;
        }
        let children = self.children.lock().clone();
        let pid = children.iter().find_map(|child| {
            let status = child.status();
            (status.worker_id == id).then_some(status.pid)
        });
        // A custom command may start Python elsewhere, such as in a container.
        let tree = pid.and_then(descendants::sleeping_tree);
        tree.is_some_and(|tree| tree.contains(&python))
    }
}

fn remedy(settings: &PoolSettings, is_of_cluster: bool) -> String {
    let name = &settings.name;
    let slots = (settings.slots * 4).clamp(SLOTS_SUGGESTED, SLOTS_MAX);
    let (setting, value) = match settings.slots < slots {
        true => ("slots", slots as usize),
        false => ("size", settings.size * 2),
    };
    let (condition, option, line) = match settings.concurrency {
        Concurrency::Thread => ("", "", ""),
        _ => (
            "if the tools are thread-safe, ",
            " concurrency=thread",
            " and `concurrency = \"thread\"`",
        ),
    };
    if is_of_cluster {
        return format!("{condition}run `snakepit pool set {name} {setting}={value}{option}`");
    }
    let local = match (name.as_str(), setting) {
        ("default", "slots") => format!(
            "; for a local cluster, run `snakepit cluster down`, then `snakepit cluster up --slots {value}`"
        ),
        _ => String::new(),
    };
    format!(
        "{condition}set `{setting} = {value}`{line} for pool {name} in the node's settings file and restart the node{local}"
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_fits_the_origin_and_the_settings() {
        let remedy = |name: &str, slots, is_of_cluster| {
            let mut settings = PoolSettings {
                name: name.into(),
                slots,
                size: 2,
                ..PoolSettings::default()
            };
            settings.infer_concurrency();
            remedy(&settings, is_of_cluster)
        };
        assert_eq!(
            remedy("a", 100, true),
            "run `snakepit pool set a slots=400`"
        );
        assert_eq!(
            remedy("a", SLOTS_MAX, true),
            "run `snakepit pool set a size=4`"
        );
        assert_eq!(
            remedy("a", 1, false),
            "if the tools are thread-safe, set `slots = 100` and `concurrency = \"thread\"` for pool a in the node's settings file and restart the node"
        );
        assert!(remedy("default", 8, false).ends_with("`snakepit cluster up --slots 100`"));
    }
}
