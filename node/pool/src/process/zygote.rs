//! The process from which a pool's workers are forked. It has loaded what every worker needs. So a worker
//! starts in a few milliseconds and shares this memory with the other workers.
//!
//! A worker is forked twice. The process in between ends at once, so the worker becomes a child of the node,
//! like a process that the node started itself. The Python side is `python/src/snakepit/worker/_process/_zygote.py`.

use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType,
    sendmsg, socketpair,
};
use rustix::process::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::Mutex;

use crate::problem::Problem;
use crate::process::env_file::{self, Secrets};
use crate::process::output::Output;
use crate::process::spawn::{Spawner, Variables};
use crate::process::worker_process::{Process, watch};
use crate::settings::PoolSettings;

/// Maximum size of a response, in bytes.
const RESPONSE_BYTES_MAX: usize = 16 * 1024;
/// How long a fork may take.
const FORK_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Serialize)]
struct Request<'a> {
    env: BTreeMap<&'a str, String>,
    adapter: &'a str,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Response {
    ready: bool,
    pid: i32,
    error: String,
}

/// The zygote of one pool. It starts with the first worker, and starts again if it has ended or was renewed.
#[derive(Default)]
pub(crate) struct Zygote {
    process: Mutex<Option<ZygoteProcess>>,
    is_outdated: AtomicBool,
}

struct ZygoteProcess {
    socket: AsyncFd<OwnedFd>,
    process: Process,
}

impl Zygote {
    /// Fork future workers from a new process, because the current one may have old settings or old code.
    pub(crate) fn renew(&self) {
        self.is_outdated.store(true, Ordering::Relaxed);
    }

    pub(crate) async fn fork(
        &self,
        spawner: &Arc<Spawner>,
        settings: &PoolSettings,
        worker_id: &str,
        variables: Variables,
    ) -> io::Result<Process> {
        let mut current = self.process.lock().await;
        let secrets = env_file::read(settings).await?;
        let is_outdated = self.is_outdated.swap(false, Ordering::Relaxed);
        // A preloaded adapter may have read the secrets.
        let is_usable = |zygote: &ZygoteProcess| {
            !is_outdated && *zygote.process.secrets == secrets && !zygote.process.has_exited()
        };
        // Take the zygote out: if the fork is interrupted, the zygote is not used again.
        let zygote = match current.take().filter(is_usable) {
            Some(zygote) => zygote,
            None => ZygoteProcess::start(spawner, settings, secrets).await?,
        };
        let fork = zygote.fork(spawner, settings, worker_id, variables);
        let process = tokio::time::timeout(FORK_TIMEOUT, fork)
            .await
            .map_err(|_| io::Error::new(io::ErrorKind::TimedOut, "the fork timed out"))??;
        *current = Some(zygote);
        Ok(process)
    }

    /// End the zygote. Its workers continue.
    pub(crate) async fn end(&self) {
        if let Some(mut zygote) = self.process.lock().await.take() {
            zygote.process.end().await;
        }
    }
}

impl ZygoteProcess {
    async fn start(
        spawner: &Arc<Spawner>,
        settings: &PoolSettings,
        secrets: Secrets,
    ) -> io::Result<Self> {
        let (node_socket, zygote_socket) = socketpair(
            AddressFamily::UNIX,
            SocketType::SEQPACKET,
            SocketFlags::CLOEXEC,
            None,
        )?;
        rustix::io::ioctl_fionbio(&node_socket, true)?;
        let mut process = spawner
            .spawn_zygote(settings, &secrets, zygote_socket)
            .await?;
        let socket = watch(node_socket, Interest::READABLE | Interest::WRITABLE)?;
        let timeout = Duration::from_millis(settings.start_timeout_ms);
        let ready = tokio::select! {
            response = receive(&socket) => response.is_ok_and(|response| response.ready),
            () = process.exited() => false,
            () = tokio::time::sleep(timeout) => {
                process.end().await;
                let problem = Problem::start_timeout(timeout, process.recent_output());
                return Err(io::Error::other(problem));
            }
        };
        if !ready {
            let status = process.end().await;
            let problem = Problem::start_failure(status, process.recent_output());
            return Err(io::Error::other(problem));
        }
        Ok(Self { socket, process })
    }

    async fn fork(
        &self,
        spawner: &Arc<Spawner>,
        settings: &PoolSettings,
        worker_id: &str,
        variables: Variables,
    ) -> io::Result<Process> {
        let request = serde_json::to_vec(&Request {
            env: variables.into_iter().collect(),
            adapter: &settings.adapter,
        })?;
        let (output, pipes) = Output::capture(worker_id, &settings.name, &spawner.output_log)?;
        self.socket
            .async_io(Interest::WRITABLE, |socket| {
                let fds = pipes.each_ref().map(|pipe| pipe.as_fd());
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                control.push(SendAncillaryMessage::ScmRights(&fds));
                let request = [IoSlice::new(&request)];
                Ok(sendmsg(
                    socket,
                    &request,
                    &mut control,
                    SendFlags::NOSIGNAL,
                )?)
            })
            .await?;
        drop(pipes);
        let response = receive(&self.socket).await?;
        let pid = Pid::from_raw(response.pid)
            .filter(|_| response.error.is_empty())
            .ok_or_else(|| io::Error::other(format!("the fork failed: {}", response.error)))?;
        Process::new(
            pid,
            output,
            spawner.guard.clone(),
            self.process.secrets.clone(),
        )
    }
}

async fn receive(socket: &AsyncFd<OwnedFd>) -> io::Result<Response> {
    let mut bytes = vec![0; RESPONSE_BYTES_MAX];
    let length = socket
        .async_io(Interest::READABLE, |socket| {
            Ok(rustix::io::read(socket, &mut bytes)?)
        })
        .await?;
    if length == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(serde_json::from_slice(&bytes[..length])?)
}
