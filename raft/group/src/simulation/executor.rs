//! A single-threaded executor with a virtual clock. Tasks run in the order in which they were woken. When none can run,
//! the clock jumps to the next timer.
//!
//! tokio's paused clock would do the same, but its timers count whole milliseconds, and simulated messages take less. It
//! also needs the feature `test-util`, which Cargo would enable for the node too.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, VecDeque};
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};
use tokio::sync::oneshot;

/// The time at which a run starts. It leaves room to subtract durations.
const START: Instant = Instant(Duration::from_secs(1 << 32));
/// Timers fire this much after their deadline. Code may wait until a deadline has passed, and not only been reached.
const TIMER_DELAY: Duration = Duration::from_nanos(1);

thread_local! {
    static NOW: Cell<Instant> = const { Cell::new(START) };
    /// Numbers tasks and timers. It is never reset, so that what outlives a run cannot be confused with the next one.
    static LAST_ID: Cell<u64> = const { Cell::new(0) };
    static TASKS: RefCell<BTreeMap<u64, Arc<Task>>> = RefCell::default();
    static WOKEN: RefCell<VecDeque<Arc<Task>>> = RefCell::default();
    static TIMERS: RefCell<BTreeMap<(Instant, u64), Waker>> = RefCell::default();
    static RANDOM: RefCell<StdRng> = RefCell::new(StdRng::seed_from_u64(0));
}

fn next_id() -> u64 {
    LAST_ID.replace(LAST_ID.get() + 1)
}

struct Task {
    id: u64,
    is_woken: AtomicBool,
    /// `None` if the task has ended, or if [`run`] polls its future.
    future: Mutex<Option<BoxFuture<'static, ()>>>,
}

impl Task {
    fn start(future: Option<BoxFuture<'static, ()>>) -> Arc<Self> {
        let task = Arc::new(Self {
            id: next_id(),
            is_woken: AtomicBool::new(false),
            future: Mutex::new(future),
        });
        TASKS.with_borrow_mut(|tasks| tasks.insert(task.id, task.clone()));
        task.clone().wake();
        task
    }

    fn future(&self) -> MutexGuard<'_, Option<BoxFuture<'static, ()>>> {
        self.future.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn poll(&self, context: &mut Context<'_>) {
        let mut future = self.future();
        let result = future.as_mut().map(|future| future.poll_unpin(context));
        if result == Some(Poll::Ready(())) {
            *future = None;
            TASKS.with_borrow_mut(|tasks| tasks.remove(&self.id));
        }
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.is_woken.swap(true, Ordering::Relaxed) {
            WOKEN.with_borrow_mut(|woken| woken.push_back(self));
        }
    }
}

/// The output of a task, or an error if it has panicked.
pub type JoinHandle<T> = oneshot::Receiver<T>;

pub(super) fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (sender, handle) = oneshot::channel();
    let task = AssertUnwindSafe(future).catch_unwind().map(|result| {
        if let Ok(output) = result {
            let _ = sender.send(output);
        }
    });
    Task::start(Some(Box::pin(task)));
    handle
}

/// Run a future and the tasks that it spawns. When it completes, the remaining tasks are dropped.
pub(super) fn run<F: Future>(seed: u64, future: F) -> F::Output {
    NOW.set(START);
    RANDOM.set(StdRng::seed_from_u64(seed));
    let mut future = pin!(future);
    let main = Task::start(None);
    let output = loop {
        let Some(task) = WOKEN.with_borrow_mut(VecDeque::pop_front) else {
            fire_next_timer();
            continue;
        };
        task.is_woken.store(false, Ordering::Relaxed);
        let waker = Waker::from(task.clone());
        let mut context = Context::from_waker(&waker);
        if task.id != main.id {
            task.poll(&mut context);
        } else if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            break output;
        }
    };
    // Dropping a future may wake or spawn other tasks.
    while let Some((_, task)) = TASKS.with_borrow_mut(BTreeMap::pop_first) {
        *task.future() = None;
    }
    WOKEN.take();
    TIMERS.take();
    output
}

fn fire_next_timer() {
    let timer = TIMERS.with_borrow_mut(BTreeMap::pop_first);
    let ((time, _), waker) = timer.expect("deadlock: all tasks wait, and no timer is set");
    NOW.set(time);
    waker.wake();
}

/// A generator whose numbers depend on the seed of the run.
pub(super) fn random() -> StdRng {
    StdRng::seed_from_u64(RANDOM.with_borrow_mut(StdRng::next_u64))
}

/// Completes after a point in simulated time.
#[derive(Debug)]
pub struct Sleep {
    timer: (Instant, u64),
}

impl Sleep {
    pub(super) fn until(deadline: Instant) -> Self {
        Self {
            timer: (deadline + TIMER_DELAY, next_id()),
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if NOW.get() >= self.timer.0 {
            return Poll::Ready(());
        }
        TIMERS.with_borrow_mut(|timers| timers.insert(self.timer, context.waker().clone()));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let _ = TIMERS.try_with(|timers| timers.borrow_mut().remove(&self.timer));
    }
}

/// A point in simulated time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Instant(Duration);

impl Instant {
    /// The current simulated time.
    pub fn now() -> Self {
        NOW.get()
    }

    /// Time that has passed since this point.
    pub fn elapsed(&self) -> Duration {
        Self::now() - *self
    }
}

impl openraft::Instant for Instant {
    fn now() -> Self {
        NOW.get()
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for Instant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0.saturating_add(duration))
    }
}

impl AddAssign<Duration> for Instant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for Instant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for Instant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for Instant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}
