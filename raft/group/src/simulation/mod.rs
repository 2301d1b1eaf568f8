//! Simulated tasks, time and connections. Everything runs on one thread, in an order that depends on a seed. Each task
//! belongs to the [`Process`] in which it was spawned. When the process is killed, its tasks stop immediately. While
//! it is frozen, they wait.

mod executor;

use std::cell::{Cell, RefCell};
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;
use rand::rngs::StdRng;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};

pub use self::executor::{Instant, JoinHandle, Sleep};
pub use crate::bugs::Bug;

/// A simulated process.
#[derive(Clone, Debug, Default)]
pub struct Process(Arc<ProcessState>);

#[derive(Debug, Default)]
struct ProcessState {
    is_killed: AtomicBool,
    is_frozen: AtomicBool,
    /// The tasks that would have run while the process was frozen.
    waiting: Mutex<Vec<Waker>>,
}

thread_local! {
    static PLANTED: Cell<Option<Bug>> = const { Cell::new(None) };
    static CURRENT_PROCESS: RefCell<Option<Process>> = const { RefCell::new(None) };
    static NETWORK: RefCell<Option<Arc<dyn Network>>> = const { RefCell::new(None) };
}

impl Process {
    /// Stop all tasks of this process immediately.
    pub fn kill(&self) {
        self.0.is_killed.store(true, Ordering::Relaxed);
        self.thaw();
    }

    /// Whether the process was killed.
    pub fn is_killed(&self) -> bool {
        self.0.is_killed.load(Ordering::Relaxed)
    }

    /// Run no task of this process until [`Self::thaw`]. Its clocks go on, and its connections stay open.
    pub fn freeze(&self) {
        self.0.is_frozen.store(true, Ordering::Relaxed);
    }

    /// Let the tasks of a frozen process go on.
    pub fn thaw(&self) {
        self.0.is_frozen.store(false, Ordering::Relaxed);
        let waiting = std::mem::take(&mut *self.waiting());
        waiting.into_iter().for_each(Waker::wake);
    }

    /// Whether the process is frozen. If it is, the task that asks is woken when this ends.
    pub fn holds(&self, context: &Context<'_>) -> bool {
        let is_frozen = self.0.is_frozen.load(Ordering::Relaxed);
        if is_frozen {
            self.waiting().push(context.waker().clone());
        }
        is_frozen
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.0
            .waiting
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Run a task in this process. If the process is killed first, the returned handle never completes.
    pub fn spawn<F>(&self, future: F) -> JoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        executor::spawn(ProcessTask {
            future: Some(Box::pin(future)),
            process: Some(self.clone()),
        })
    }
}

struct ProcessTask<F> {
    future: Option<Pin<Box<F>>>,
    process: Option<Process>,
}

impl<F: Future> Future for ProcessTask<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = &mut *self;
        let _restore = RestoreProcess(CURRENT_PROCESS.replace(this.process.clone()));
        if this.process.as_ref().is_some_and(Process::is_killed) {
            this.future = None;
        }
        let is_held = |process: &Process| process.holds(context);
        let is_held = this.process.as_ref().is_some_and(is_held);
        match &mut this.future {
            Some(future) if !is_held => future.as_mut().poll(context),
            _ => Poll::Pending,
        }
    }
}

/// Restores the previous process when it is dropped, also after a panic.
struct RestoreProcess(Option<Process>);

impl Drop for RestoreProcess {
    fn drop(&mut self) {
        CURRENT_PROCESS.set(self.0.take());
    }
}

/// Run a task in the current process.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    executor::spawn(ProcessTask {
        future: Some(Box::pin(future)),
        process: CURRENT_PROCESS.with_borrow(Clone::clone),
    })
}

/// Wait for a simulated time.
pub fn sleep(duration: Duration) -> Sleep {
    sleep_until(Instant::now() + duration)
}

pub(crate) fn sleep_until(deadline: Instant) -> Sleep {
    Sleep::until(deadline)
}

/// A future did not complete in time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the time limit was reached")]
pub struct TimedOut;

/// Run a future with a time limit.
pub fn timeout<F: Future>(duration: Duration, future: F) -> Timeout<F> {
    timeout_at(Instant::now() + duration, future)
}

pub(crate) fn timeout_at<F: Future>(deadline: Instant, future: F) -> Timeout<F> {
    Timeout {
        future: Box::pin(future),
        sleep: sleep_until(deadline),
    }
}

/// A future with a time limit.
pub struct Timeout<F> {
    future: Pin<Box<F>>,
    sleep: Sleep,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, TimedOut>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        let sleep = Pin::new(&mut self.sleep);
        sleep.poll(context).map(|()| Err(TimedOut))
    }
}

pub(crate) fn blocking<T: Send>(
    work: impl FnOnce() -> io::Result<T> + Send,
) -> impl Future<Output = io::Result<T>> + Send {
    std::future::ready(work())
}

/// The simulated runtime for openraft, whose tasks also belong to processes.
#[derive(Debug)]
pub struct Runtime {
    seed: u64,
}

impl Runtime {
    /// A runtime whose random numbers depend on a seed.
    pub fn with_seed(seed: u64) -> Self {
        Self { seed }
    }
}

impl AsyncRuntime for Runtime {
    type JoinError = oneshot::error::RecvError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = Instant;
    type TimeoutError = TimedOut;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = StdRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        timeout_at(deadline, future)
    }

    fn is_panic(_: &Self::JoinError) -> bool {
        true
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        executor::random()
    }

    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        executor::run(self.seed, future)
    }

    fn spawn_blocking<F, T>(work: F) -> impl Future<Output = Result<T, io::Error>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        std::future::ready(Ok(work()))
    }
}

/// Enable a known bug on this thread, or none.
pub fn plant(bug: Option<Bug>) {
    PLANTED.set(bug);
}

/// Whether a known bug is enabled on this thread.
pub fn is_planted(bug: Bug) -> bool {
    PLANTED.get() == Some(bug)
}

/// A simulated network.
pub trait Network: Send + Sync {
    /// Send a request from a node to an address, and return the response.
    fn call(
        &self,
        from: u64,
        address: &str,
        request: http::Request<Body>,
    ) -> BoxFuture<'static, Result<http::Response<Body>, Status>>;
}

/// Use this network on this thread, or none.
pub fn set_network(network: Option<Arc<dyn Network>>) {
    // The old network is dropped after the replacement, because its tasks may access the cell.
    drop(NETWORK.replace(network));
}

/// A channel from a node to an address.
#[derive(Clone, Debug)]
pub struct SimulatedChannel {
    from: u64,
    address: String,
}

pub(crate) fn connect(from: u64, address: &str) -> SimulatedChannel {
    SimulatedChannel {
        from,
        address: address.to_owned(),
    }
}

impl Service<http::Request<Body>> for SimulatedChannel {
    type Response = http::Response<Body>;
    type Error = Status;
    type Future = BoxFuture<'static, Result<Self::Response, Status>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Status>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        match NETWORK.with_borrow(Clone::clone) {
            Some(network) => network.call(self.from, &self.address, request),
            None => Box::pin(std::future::ready(Err(Status::unavailable(
                "no network is set",
            )))),
        }
    }
}
