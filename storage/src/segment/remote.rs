//! Reads from the archive that has the dropped events. Each read has a thread of its own, so that its caller can give
//! up on a bucket or a share that hangs.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::path::Path;
use std::sync::{Arc, Mutex, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use snakepit_machine::wording::split_hint;

use super::{IndexName, Loss, SegmentFile, SegmentId};
use crate::codec::StoredEvent;
use crate::file_store::{FileStore, Listing, NewFile, Opener, ReadAt, Store, is_outage, local};
use crate::sync::lock;

/// Timeout of one read.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of reads at a time, including those that have timed out. Each also blocks the thread of its caller.
const READS_MAX: usize = 64;
/// After an outage or a timeout, reads fail at once for this long.
const PAUSE: Duration = Duration::from_secs(5);
/// Maximum size of the cached parts of files, which are compressed.
const CACHE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of open segments. Each may have read some MiB ahead.
const OPEN_MAX: usize = 8;

/// Dropped events cannot be read now. This says nothing about the data of the node.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
struct Unreachable {
    message: String,
    /// Whether the archive has responded, and their file is missing or damaged.
    is_missing: bool,
    /// Whether an operator has accepted this. Until then, another node may have the events.
    is_accepted: bool,
}

/// Whether a read has failed because the archive did not deliver dropped events. Such errors have the kind `NotFound`.
pub fn is_unreachable(error: &io::Error) -> bool {
    error
        .get_ref()
        .is_some_and(|inner| inner.is::<Unreachable>())
}

/// Like [`is_unreachable`], if their file is missing or damaged.
pub(crate) fn is_missing(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    inner.is_some_and(|inner: &Unreachable| inner.is_missing)
}

/// Like [`is_unreachable`], if their loss was accepted. Then no retry will help, on any node.
pub fn is_lost(error: &io::Error) -> bool {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref());
    inner.is_some_and(|inner: &Unreachable| inner.is_missing && inner.is_accepted)
}

/// Whether an error is that of one file, and not of the archive at a URL. A missing folder may only be unmounted.
fn is_about_file(error: &io::Error, url: &str) -> bool {
    match error.kind() {
        ErrorKind::NotFound => url.contains("://") || Path::new(url).is_dir(),
        kind => matches!(kind, ErrorKind::InvalidData | ErrorKind::UnexpectedEof),
    }
}

/// The connection to the archive.
#[derive(Default)]
pub(crate) struct Remote {
    state: Mutex<State>,
    cache: Arc<Mutex<Cache>>,
}

#[derive(Default)]
struct State {
    /// The setting `archive.url`.
    url: String,
    open: Option<Opener>,
    /// Whether reads have no timeout.
    is_patient: bool,
    stores: BTreeMap<String, Store>,
    /// The most recently used segments by their locations, the latest last.
    segments: VecDeque<(String, Arc<SegmentFile>)>,
    reads: usize,
    /// The last outage, and when it was noticed.
    outage: Option<(Instant, String)>,
    /// The index files that, or whose segments, `url` has failed to deliver, although it has responded.
    suspects: BTreeSet<String>,
    /// The dropped events up to here have been read back from `url`. This matters until the store has recorded that URL.
    read_back: u64,
    /// What the last check of `url` has found.
    lost: Vec<Loss>,
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.url())
    }
}

impl Remote {
    pub(crate) fn connect(&self, url: &str, open: Opener) {
        let mut state = lock(&self.state);
        (state.url, state.open, state.outage) = (url.to_owned(), Some(open), None);
        (state.read_back, state.lost) = (0, Vec::new());
        drop(state);
        self.forget();
    }

    /// Let reads wait for as long as the store retries. No client waits for the data of a stopped node.
    pub(crate) fn disable_timeout(&self) {
        lock(&self.state).is_patient = true;
    }

    pub(crate) fn url(&self) -> String {
        lock(&self.state).url.clone()
    }

    /// Open an archive, without any cache.
    pub(crate) fn store(&self, url: &str) -> io::Result<Store> {
        let (state, path) = (lock(&self.state), Path::new(url));
        let (known, open) = (state.stores.get(url).cloned(), state.open.clone());
        drop(state);
        let store = match (known, open) {
            (Some(store), _) => store,
            (None, Some(open)) => open(path)?,
            (None, None) => local(path),
        };
        let stores = &mut lock(&self.state).stores;
        Ok(stores.entry(url.to_owned()).or_insert(store).clone())
    }

    /// Forget what may be the reason of a failure: old credentials, and bytes of a damaged file.
    pub(crate) fn forget(&self) {
        *lock(&self.cache) = Cache::default();
        let mut state = lock(&self.state);
        let old = (
            state.segments.split_off(0),
            std::mem::take(&mut state.stores),
        );
        // Closing a file on a share may block.
        drop(state);
        drop(old);
    }

    pub(crate) fn suspects(&self) -> BTreeSet<String> {
        lock(&self.state).suspects.clone()
    }

    pub(crate) fn add_suspect(&self, index: String) {
        lock(&self.state).suspects.insert(index);
    }

    pub(crate) fn read_back(&self) -> u64 {
        lock(&self.state).read_back
    }

    pub(crate) fn set_read_back(&self, position: u64) {
        lock(&self.state).read_back = position;
    }

    pub(crate) fn lost(&self) -> Vec<Loss> {
        lock(&self.state).lost.clone()
    }

    pub(crate) fn set_lost(&self, lost: Vec<Loss>) {
        lock(&self.state).lost = lost;
    }

    pub(crate) fn clear_suspect(&self, index: &str) {
        lock(&self.state).suspects.remove(index);
    }

    /// Read from the files of an index in `archive.url`, or else in `earlier_url`.
    pub(crate) fn read<T: Send + 'static>(
        self: &Arc<Self>,
        index: &str,
        earlier_url: String,
        read: impl Fn(&Self, &Store) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let own_url = self.url();
        let mut urls = vec![own_url.clone(), earlier_url];
        urls.retain(|url| !url.is_empty());
        urls.dedup();
        let place = urls.first().cloned().unwrap_or_default();
        let failure = |cause: &str| unreachable(&place, cause, false);
        let name = IndexName::parse(index);
        let permit = self.admit().map_err(|cause| failure(&cause))?;
        let (index, (sender, receiver)) = (index.to_owned(), mpsc::sync_channel(1));
        let work = move || {
            let (this, mut first_error, mut is_missing) = (&*permit.0, None, true);
            for url in urls {
                let cached = |store| Arc::new(Cached(store, this.cache.clone())) as Store;
                match this
                    .store(&url)
                    .and_then(|store| read(this, &cached(store)))
                {
                    Ok(result) => {
                        // Even if its caller has given up, this shows that the archive responds.
                        lock(&this.state).outage = None;
                        return drop(sender.send(Ok(result)));
                    }
                    Err(error) => {
                        if url == own_url && !is_outage(&error) {
                            this.add_suspect(index.clone());
                        }
                        is_missing &= is_about_file(&error, &url);
                        first_error.get_or_insert(error);
                    }
                }
            }
            this.forget();
            let error = first_error.unwrap_or(ErrorKind::NotFound.into());
            let _ = sender.send(Err((error, is_missing)));
        };
        let spawned = thread::Builder::new().name("archive".into()).spawn(work);
        spawned.map_err(|error| failure(&error.to_string()))?;
        let timeout = match lock(&self.state).is_patient {
            true => Duration::MAX,
            false => READ_TIMEOUT,
        };
        let result = receiver.recv_timeout(timeout).unwrap_or_else(|_| {
            let message = format!("it has not responded within {READ_TIMEOUT:?}");
            Err((io::Error::new(ErrorKind::TimedOut, message), false))
        });
        result.map_err(|(error, is_missing)| {
            if is_outage(&error) {
                lock(&self.state).outage = Some((Instant::now(), error.to_string()));
            }
            let overlaps = |it: &Loss| {
                name.iter()
                    .any(|own| own.first <= it.last && it.first <= own.last)
            };
            match self
                .lost()
                .iter()
                .rfind(|it| it.is_accepted && overlaps(it))
            {
                Some(loss) if is_missing => given_up(loss),
                _ => unreachable(&place, &error.to_string(), is_missing),
            }
        })
    }

    /// Count a new read, or say why it must not begin.
    fn admit(self: &Arc<Self>) -> Result<Permit, String> {
        let mut state = lock(&self.state);
        match &state.outage {
            Some((since, cause)) if since.elapsed() < PAUSE => Err(cause.clone()),
            _ if state.reads >= READS_MAX => Err(format!(
                "{READS_MAX} reads are already waiting for it; hint: retry later"
            )),
            _ => {
                state.reads += 1;
                Ok(Permit(self.clone()))
            }
        }
    }

    /// An event of a segment, if it is in memory. Histories are read event by event, and these need no thread.
    pub(crate) fn cached_event(&self, id: SegmentId, position: u64) -> Option<StoredEvent> {
        let state = lock(&self.state);
        let (_, file) = state.segments.iter().rfind(|open| open.1.id() == id)?;
        file.cached_event(position)
    }

    /// Open a segment, or take it from those that are open.
    pub(crate) fn segment(
        &self,
        store: &Store,
        name: &str,
        bytes: u64,
    ) -> io::Result<Arc<SegmentFile>> {
        let path = store.locate(name);
        let mut state = lock(&self.state);
        let place = state.segments.iter().position(|open| open.0 == path);
        if let Some(open) = place.and_then(|place| state.segments.remove(place)) {
            state.segments.push_back(open.clone());
            return Ok(open.1);
        }
        drop(state);
        let file = Arc::new(SegmentFile::open_in(store, name, bytes)?);
        let mut state = lock(&self.state);
        state.segments.push_back((path, file.clone()));
        let oldest = (state.segments.len() > OPEN_MAX).then(|| state.segments.pop_front());
        drop(state);
        drop(oldest);
        Ok(file)
    }
}

fn given_up(loss: &Loss) -> io::Error {
    let message = format!(
        "the events {} to {} are lost, and were given up with --accept-loss; hint: the log is readable again from position {}",
        loss.first,
        loss.last,
        loss.last + 1
    );
    let error = Unreachable {
        message,
        is_missing: true,
        is_accepted: true,
    };
    io::Error::new(ErrorKind::NotFound, error)
}

fn unreachable(place: &str, cause: &str, is_missing: bool) -> io::Error {
    let (cause, hint) = split_hint(cause);
    let hint = hint.filter(|hint| !crate::error::DAMAGE_HINT.ends_with(hint));
    let hint = hint.unwrap_or("check that this node can reach the archive, and that none of its files is missing or damaged");
    let message = format!(
        "old events are only in the archive {place}, which cannot be read: {cause}; hint: {hint}"
    );
    io::Error::new(
        ErrorKind::NotFound,
        Unreachable {
            message,
            is_missing,
            is_accepted: false,
        },
    )
}

/// A read that is running.
struct Permit(Arc<Remote>);

impl Drop for Permit {
    fn drop(&mut self) {
        lock(&self.0.state).reads -= 1;
    }
}

/// The location of a file, and the offset and the length of a part.
type Part = (Arc<str>, u64, usize);

/// Parts of files. The oldest are evicted first.
#[derive(Debug, Default)]
struct Cache {
    parts: BTreeMap<Part, Vec<u8>>,
    order: VecDeque<Part>,
    bytes: usize,
}

impl Cache {
    fn insert(&mut self, part: Part, bytes: &[u8]) {
        // Even a tiny part takes memory.
        let cost = |part: &Part| part.2 + 256;
        if self.parts.insert(part.clone(), bytes.to_vec()).is_none() {
            self.bytes += cost(&part);
            self.order.push_back(part);
        }
        while let Some(oldest) = self.order.pop_front_if(|_| self.bytes > CACHE_BYTES_MAX) {
            self.bytes -= cost(&oldest);
            self.parts.remove(&oldest);
        }
    }
}

/// A store that can only be read, through the cache.
#[derive(Debug)]
struct Cached(Store, Arc<Mutex<Cache>>);

impl FileStore for Cached {
    fn locate(&self, name: &str) -> String {
        self.0.locate(name)
    }

    fn create(&self, _: &str) -> io::Result<Box<dyn NewFile>> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }

    fn open(&self, name: &str, bytes: u64) -> io::Result<Box<dyn ReadAt>> {
        let (file, path) = (self.0.open(name, bytes)?, self.locate(name).into());
        Ok(Box::new(CachedFile(file, path, self.1.clone())))
    }

    fn list(&self) -> io::Result<Listing> {
        self.0.list()
    }

    fn delete(&self, _: &str) -> io::Result<()> {
        Err(ErrorKind::ReadOnlyFilesystem.into())
    }
}

#[derive(Debug)]
struct CachedFile(Box<dyn ReadAt>, Arc<str>, Arc<Mutex<Cache>>);

impl ReadAt for CachedFile {
    fn read_range(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let Self(file, path, cache) = self;
        let part = (path.clone(), offset, buffer.len());
        if let Some(bytes) = lock(cache).parts.get(&part) {
            buffer.copy_from_slice(bytes);
            return Ok(());
        }
        file.read_range(buffer, offset)?;
        lock(cache).insert(part, buffer);
        Ok(())
    }
}
