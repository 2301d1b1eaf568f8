//! Starts worker processes, and the zygotes from which workers are forked.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io, iter};

use parking_lot::Mutex;
use rustix::process::{Pid, set_child_subreaper};
use snakepit_proto::HASH_SEED_VARIABLE;
use tokio::sync::{mpsc, oneshot};

use crate::process::descendants::children;
use crate::process::env_file::{self, Secrets};
use crate::process::guard::Guard;
use crate::process::output::Output;
use crate::process::output_log::OutputLog;
use crate::process::worker_process::Process;
use crate::settings::{INSTANCE, PoolSettings, is_node_only};

/// Maximum number of queued starts. `start_batch` limits the starts of each pool further.
const JOBS_MAX: usize = 16;

/// Time between two checks whether all processes have ended.
const END_INTERVAL: Duration = Duration::from_millis(100);

/// All libraries below use this number of threads if they have none of their own.
const ALL_THREADS: &str = "OMP_NUM_THREADS";
/// Variables that stop libraries from starting one thread for each core in every worker.
const ONE_THREAD: [&str; 5] = [
    ALL_THREADS,
    "OPENBLAS_NUM_THREADS",
    "MKL_NUM_THREADS",
    "NUMEXPR_NUM_THREADS",
    "VECLIB_MAXIMUM_THREADS",
];

/// Environment variables of a worker. They override all others.
pub(crate) type Variables = Vec<(&'static str, String)>;

struct Job {
    command: Command,
    reply: oneshot::Sender<io::Result<Child>>,
}

/// Starts all processes on one thread, which must live as long as the processes. The reason: the kernel sends a
/// worker's parent-death signal when the thread that started it ends, and threads of a runtime may end at any time.
pub(crate) struct Spawner {
    jobs: mpsc::Sender<Job>,
    pub(crate) guard: Arc<Mutex<Guard>>,
    /// Marks all processes of this spawner in their environment, see [`INSTANCE`].
    pub(crate) instance: String,
    /// Children that this process had before. Other code manages them.
    pub(crate) unrelated_children: BTreeSet<i32>,
    /// The recent output of all processes.
    pub(crate) output_log: Arc<OutputLog>,
    /// Where the node serves clients. A tool's `connect()` defaults to it.
    pub(crate) client_address: Mutex<Option<SocketAddr>>,
}

impl Spawner {
    /// Start the thread. From now on, orphans among the descendants of this
    /// process become its children: forked workers, and processes that workers leave behind.
    pub(crate) fn start() -> io::Result<Arc<Self>> {
        let node = rustix::process::getpid();
        let existing = children(node).into_iter().map(Pid::as_raw_pid);
        let unrelated_children = existing.collect();
        set_child_subreaper(Some(node))?;
        let instance = format!("{:032x}", rand::random::<u128>());
        let guard = Arc::new(Mutex::new(Guard::new(&instance)));
        let (jobs, queue) = mpsc::channel(JOBS_MAX);
        std::thread::Builder::new()
            .name("snakepit-spawn".into())
            .spawn({
                let guard = guard.clone();
                move || spawn_all(queue, &guard)
            })?;
        Ok(Arc::new(Self {
            jobs,
            guard,
            instance,
            unrelated_children,
            output_log: Arc::new(OutputLog::new()),
            client_address: Mutex::default(),
        }))
    }

    /// Start a worker as a new process, without a zygote.
    pub(crate) async fn spawn(
        self: &Arc<Self>,
        settings: &PoolSettings,
        worker_id: &str,
        variables: Variables,
    ) -> io::Result<Process> {
        let mut command = worker_command(settings);
        command.stdin(Stdio::null());
        let secrets = env_file::read(settings).await?;
        self.launch(command, settings, &secrets, Some(worker_id), variables)
            .await
    }

    /// Start a zygote. `socket` becomes its standard input.
    pub(crate) async fn spawn_zygote(
        self: &Arc<Self>,
        settings: &PoolSettings,
        secrets: &Secrets,
        socket: OwnedFd,
    ) -> io::Result<Process> {
        let mut command = python(settings);
        command.arg("--zygote").stdin(Stdio::from(socket));
        if settings.preload {
            command.arg("--preload");
        }
        let name = format!("{}-zygote", settings.name);
        let variables = vec![
            ("SNAKEPIT_PROCESS", "zygote".to_owned()),
            ("SNAKEPIT_NODE_PID", std::process::id().to_string()),
        ];
        self.launch(command, settings, secrets, Some(&name), variables)
            .await
    }

    /// Start a worker that checks open jobs. `socket` becomes its standard input. Its output may quote sealed values, so it
    /// is discarded.
    pub(crate) async fn spawn_check(
        self: &Arc<Self>,
        settings: &PoolSettings,
        variables: Variables,
        socket: OwnedFd,
    ) -> io::Result<Process> {
        let mut command = worker_command(settings);
        command.stdin(Stdio::from(socket));
        let secrets = env_file::read(settings).await?;
        self.launch(command, settings, &secrets, None, variables)
            .await
    }

    /// The output is logged only if the process has a `name`.
    async fn launch(
        self: &Arc<Self>,
        mut command: Command,
        settings: &PoolSettings,
        secrets: &Secrets,
        name: Option<&str>,
        variables: Variables,
    ) -> io::Result<Process> {
        // Workers do not get the node's own settings, which may contain secrets.
        for (name, _) in std::env::vars_os() {
            if is_node_only(name.as_encoded_bytes()) {
                command.env_remove(name);
            }
        }
        if !settings.venv.is_empty() {
            // This variable would replace the modules of the environment.
            command.env_remove("PYTHONHOME");
        }
        if !settings.cwd.is_empty() {
            command.current_dir(&settings.cwd);
        }
        // Zygotes need it too, because an adapter may create its client on import.
        let client_address = *self.client_address.lock();
        if let Some(address) = client_address {
            command.env("SNAKEPIT_WORKER_NODE_ADDRESS", address.to_string());
        }
        let (output, [stdout, stderr]) =
            Output::capture(name.unwrap_or_default(), &settings.name, &self.output_log)?;
        match name {
            Some(_) => command.stdout(stdout).stderr(stderr),
            None => command.stdout(Stdio::null()).stderr(Stdio::null()),
        };
        let inherited = |name: &str| {
            let secret = secrets.get(name).map(OsString::from);
            secret.or_else(|| std::env::var_os(name))
        };
        command
            .envs(secrets)
            .envs(environment(settings, inherited))
            .env(INSTANCE, &self.instance)
            .envs(variables)
            .process_group(0);
        let (reply, response) = oneshot::channel();
        let thread_ended = || io::Error::other("the thread that starts workers has ended");
        let sent = self.jobs.send(Job { command, reply }).await;
        sent.map_err(|_| thread_ended())?;
        let child = response.await.map_err(|_| thread_ended())??;
        let pid = Pid::from_raw(child.id().cast_signed())
            .ok_or_else(|| io::Error::other("the process has no valid id"))?;
        // Dropping `child` does not reap the process. `Process` does that.
        drop(child);
        raise_oom_score(pid);
        Process::new(pid, output, self.guard.clone(), Arc::new(secrets.clone()))
    }
}

/// The environment of a worker's process. `inherited` returns a variable of the node or of the `env_file`.
fn environment(
    settings: &PoolSettings,
    inherited: impl Fn(&str) -> Option<OsString>,
) -> BTreeMap<String, OsString> {
    let value = |name: &str| {
        let own = settings.env.get(name).map(OsString::from);
        own.or_else(|| inherited(name))
    };
    let mut variables = BTreeMap::new();
    if value(ALL_THREADS).is_none() {
        let unset = ONE_THREAD.into_iter().filter(|name| value(name).is_none());
        variables.extend(unset.map(|name| (name.to_owned(), "1".into())));
    }
    if !settings.venv.is_empty() {
        variables.insert("VIRTUAL_ENV".to_owned(), settings.venv.clone().into());
    }
    if let Some(seed) = settings.env.get(HASH_SEED_VARIABLE)
        && value("PYTHONHASHSEED").is_none()
    {
        variables.insert("PYTHONHASHSEED".to_owned(), seed.into());
    }
    let own = settings.env.iter();
    variables.extend(own.map(|(name, value)| (name.clone(), value.into())));
    if !settings.venv.is_empty() {
        // As in an activated environment, `python` and the other programs of the environment are found first. A tool may
        // change its working directory.
        let programs = Path::new(&settings.cwd).join(&settings.venv).join("bin");
        let programs = std::path::absolute(&programs).unwrap_or(programs);
        let path = value("PATH").unwrap_or_default();
        let folders = iter::once(programs).chain(std::env::split_paths(&path));
        // The scripts of a deployed project come last, so that one named `test` or `env` hides no program.
        let scripts = settings.env.get("SNAKEPIT_WORKER_SCRIPTS");
        if let Ok(path) = std::env::join_paths(folders.chain(scripts.map(Into::into))) {
            variables.insert("PATH".to_owned(), path);
        }
    }
    variables
}

/// The pool's own command, or else the worker runtime.
fn worker_command(settings: &PoolSettings) -> Command {
    let Some((program, arguments)) = settings.command.split_first() else {
        return python(settings);
    };
    let mut command = Command::new(program);
    command.args(arguments);
    command
}

/// The command that runs the worker runtime.
fn python(settings: &PoolSettings) -> Command {
    let mut command = Command::new(settings.interpreter());
    command.args(["-m", "snakepit.worker", "--adapter", &settings.adapter]);
    command
}

fn spawn_all(mut queue: mpsc::Receiver<Job>, guard: &Mutex<Guard>) {
    while let Some(mut job) = queue.blocking_recv() {
        if let Err(Ok(mut child)) = job.reply.send(job.command.spawn()) {
            // The caller no longer waits.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
    // The processes would end with this thread.
    while !guard.lock().groups.is_empty() {
        std::thread::sleep(END_INTERVAL);
    }
}

/// The OOM killer picks the largest process. With this, a worker counts as larger by half of all memory, so the node is the
/// first choice only if it has used up the memory itself.
const OOM_SCORE_RAISE: i32 = 500;
/// The highest value of `oom_score_adj`.
const OOM_SCORE_MAX: i32 = 1000;

/// Make the OOM killer prefer a new process and its descendants to the node. A worker is replaced within moments, while a
/// node that dies loses all its calls.
fn raise_oom_score(pid: Pid) {
    let result = fs::read_to_string("/proc/self/oom_score_adj").and_then(|own| {
        let own: i32 = own.trim().parse().map_err(io::Error::other)?;
        set_oom_score(pid, (own + OOM_SCORE_RAISE).min(OOM_SCORE_MAX))
    });
    // The worker also works without it, and it may have ended already.
    if let Err(error) = result {
        tracing::debug!(%error, "cannot raise the oom_score_adj of a worker");
    }
}

fn set_oom_score(pid: Pid, score: i32) -> io::Result<()> {
    let path = format!("/proc/{}/oom_score_adj", pid.as_raw_pid());
    fs::write(path, score.to_string())?;
    // A script may have started its program already.
    for child in children(pid) {
        let _ = set_oom_score(child, score);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The variables of a worker whose node has `node` and whose pool has `pool` in its environment.
    fn variables(
        node: &[(&str, &str)],
        pool: &[(&str, &str)],
        venv: &str,
    ) -> BTreeMap<String, String> {
        let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
        let settings = PoolSettings {
            env: pool.iter().map(owned).collect(),
            venv: venv.to_owned(),
            ..PoolSettings::default()
        };
        let inherited = |name: &str| {
            let mut node = node.iter();
            node.find(|(other, _)| *other == name)
                .map(|(_, value)| value.into())
        };
        let variables = environment(&settings, inherited).into_iter();
        variables
            .map(|(name, value)| (name, value.into_string().unwrap()))
            .collect()
    }

    #[test]
    fn libraries_use_one_thread_unless_somebody_set_a_number() {
        let unset = variables(&[], &[], "");
        assert_eq!(unset.len(), ONE_THREAD.len());
        assert!(unset.values().all(|value| value == "1"));
        let four = [("OMP_NUM_THREADS", "4")];
        assert!(
            variables(&four, &[], "").is_empty(),
            "the node's value is inherited"
        );
        assert_eq!(
            variables(&[], &four, ""),
            BTreeMap::from([("OMP_NUM_THREADS".into(), "4".into())])
        );
        let one_library = variables(&[("MKL_NUM_THREADS", "2")], &[], "");
        assert_eq!(one_library.len(), ONE_THREAD.len() - 1);
    }

    #[test]
    fn a_virtual_environment_is_activated() {
        let path = |pool: &[(&str, &str)]| {
            variables(&[("PATH", "/usr/bin:/bin")], pool, "/venv")["PATH"].clone()
        };
        assert_eq!(path(&[]), "/venv/bin:/usr/bin:/bin");
        assert_eq!(path(&[("PATH", "/own")]), "/venv/bin:/own");
        assert!(!variables(&[("PATH", "/bin")], &[], "").contains_key("PATH"));
    }
}
