//! Bases: files in a backup with the state after one event, so that a replay need not begin with event 1.
//!
//! ```text
//! base-412345-1797904807120-9f2c61d07be4a385-4fccbaa6.base                      position, time, chain hash, id
//! base-412345-1797904807120-9f2c61d07be4a385-4fccbaa6.81920-5d41….verified      empty, written last: size and checksum
//! ```
//!
//! No event or manifest names a base, so earlier releases ignore them. Deleting one loses nothing, unless events before
//! it are lost.

mod claims;
mod maker;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read, Write};

use snakepit_machine::wording::without_hint;
use snakepit_proto::hex;

pub use self::claims::Claims;
pub use self::maker::{BaseMaker, BasePlan};
use crate::codec::base::{Header, Reader, Record, Writer, invalid};
use crate::codec::{RowsDigest, RowsDigester};
use crate::file_store::{Listing, NewFile, ReadAt, Store, is_outage};
use crate::lineage::History;
use crate::replay::Replay;
use crate::state_store::StateStore;
use crate::tree::{Frontier, Hash, STORED_LEVELS};

/// Gets the number of bytes of a base that were read so far.
pub type OnRead<'a> = &'a mut dyn FnMut(u64);

/// A verified base, as the name of its marker describes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Base {
    /// Position of its last event.
    pub position: u64,
    /// Time of that event, milliseconds since 1970.
    pub time_ms: u64,
    /// Size of its file.
    pub bytes: u64,
    /// Name of its marker.
    pub marker: String,
    /// Name of its file.
    pub file: String,
    hash: String,
    checksum: String,
}

/// What a base says about the log.
#[derive(Clone, Debug)]
pub struct Content {
    pub(crate) header: Header,
    rows: RowsDigest,
    /// The [`claims::event_digest`] of each pinned event, by position.
    pinned: BTreeMap<u64, Hash>,
}

impl Base {
    /// `None` if this is not the name of a marker.
    pub fn parse(marker: &str) -> Option<Self> {
        let rest = marker.strip_prefix("base-")?.strip_suffix(".verified")?;
        let (stem, _) = marker.split_once('.')?;
        let parts: Vec<_> = rest.split(['-', '.']).collect();
        let [position, time_ms, hash, _, bytes, checksum] = parts[..] else {
            return None;
        };
        let is_plain = |part: &&str| part.bytes().all(|digit| digit.is_ascii_hexdigit());
        parts.iter().all(is_plain).then_some(Self {
            position: position.parse().ok().filter(|position| *position > 0)?,
            time_ms: time_ms.parse().ok()?,
            bytes: bytes.parse().ok()?,
            marker: marker.to_owned(),
            file: format!("{stem}.base"),
            hash: hash.to_owned(),
            checksum: checksum.to_owned(),
        })
    }

    /// The bases of all histories, by position.
    pub fn all(files: &Listing) -> Vec<Self> {
        let mut all: Vec<_> = files.keys().filter_map(|name| Self::parse(name)).collect();
        all.sort();
        all
    }

    /// Whether it belongs to a log with this chain hash at its position.
    pub fn follows(&self, chain_hash: &[u8]) -> bool {
        History::id_of(chain_hash) == self.hash
    }

    /// Whether a listing has its file, with the right size.
    pub(crate) fn is_whole(&self, files: &Listing) -> bool {
        files.get(&self.file).map(|file| file.bytes) == Some(self.bytes)
    }

    /// Its bytes. Errors are returned when they are read.
    pub fn open(&self, store: &Store) -> impl Read + use<> {
        Download {
            file: store.open(&self.file, self.bytes).map_err(Some),
            offset: 0,
            bytes: self.bytes,
        }
    }

    /// Read it, and check that it is what was verified.
    ///
    /// # Errors
    ///
    /// `InvalidData` if it is missing or damaged.
    pub fn check(&self, input: impl Read, on_read: OnRead<'_>) -> io::Result<Content> {
        self.read(input, on_read, |_| Ok(()))
    }

    /// Like [`Self::check`], and continue a replay from it.
    pub fn replay(&self, input: impl Read, on_read: OnRead<'_>) -> io::Result<Replay> {
        let mut replay = Replay::new();
        let content = self.read(input, on_read, |record| match record {
            Record::Row(row) => replay.put(&row).map_err(|e| self.unusable(e.into())),
            _ => Ok(()),
        })?;
        Ok(replay.after(content.header.chain))
    }

    /// Load it into an empty store, which lacks its events afterwards. After an error, the store must not be used.
    /// The index keys of lost events are loaded only if the backup begins with this base.
    pub(crate) fn load(
        &self,
        store: &Store,
        state: &StateStore,
        is_first: bool,
        on_read: &mut dyn FnMut(u64) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut import = state.import_base();
        // An error of `on_read` ends the import before the next record.
        let stop = Cell::new(None::<io::Error>);
        let mut on_read = |bytes: u64| {
            if let Err(error) = on_read(bytes) {
                stop.set(Some(error));
            }
        };
        let content = self.read(self.open(store), &mut on_read, |record| {
            match (stop.take(), record) {
                (Some(error), _) => Err(error),
                (None, Record::Index(..)) if !is_first => Ok(()),
                (None, record) => import.push(record),
            }
        })?;
        import.finish(&content.header)
    }

    /// The records are visited before the checksum is known.
    fn read(
        &self,
        input: impl Read,
        on_read: OnRead<'_>,
        mut visit: impl FnMut(Record) -> io::Result<()>,
    ) -> io::Result<Content> {
        let mut input = Summed::new(input, on_read);
        let unusable = |error| self.unusable(error);
        let (mut reader, header) = Reader::new(&mut input).map_err(unusable)?;
        let (mut rows, mut pinned) = (RowsDigester::default(), BTreeMap::new());
        let mut nodes = Frontier::default();
        while let Some(record) = reader.record().map_err(unusable)? {
            match &record {
                Record::Row(row) => rows.row(row.column, &row.key, &row.value),
                Record::Node(hash) => nodes.push(*hash, |_, _| {}),
                Record::Pinned(event) => {
                    pinned.extend([(event.position, claims::event_digest(event))])
                }
                Record::Index(..) if header.lost.is_some() => {}
                Record::Index(..) => return Err(unusable(invalid("it has an unexpected record"))),
            }
            visit(record)?;
        }
        drop(reader);
        let chain = &header.chain;
        let is_intact = input.checksum() == self.checksum
            && (chain.position, header.time_ms) == (self.position, self.time_ms)
            && self.follows(&chain.hash)
            && chain.tree.is_consistent()
            && (chain.tree.size(), nodes.size()) == (self.position, self.position >> STORED_LEVELS)
            && chain.tree.peaks().starts_with(nodes.peaks());
        let rows = rows.finish();
        let content = is_intact.then_some(Content {
            header,
            rows,
            pinned,
        });
        content.ok_or_else(|| unusable(invalid("its content has changed")))
    }

    /// The error for a base that cannot be used, unless the store is at fault.
    pub fn unusable(&self, error: io::Error) -> io::Error {
        if is_outage(&error) {
            return error;
        }
        let message = format!(
            "{} is missing or damaged: {}; hint: delete it and its .verified file, unless the backup begins with it",
            self.file,
            without_hint(&error.to_string())
        );
        io::Error::new(ErrorKind::InvalidData, message)
    }

    /// Store the result of [`StateStore::write_first_base`] for a backup that begins with it. Nothing can verify it, because the
    /// events before it are lost. Returns the position and the chain hash of the last of these.
    ///
    /// # Errors
    ///
    /// If it cannot be read or written.
    pub fn receive(
        store: &Store,
        input: impl Read,
        on_read: OnRead<'_>,
    ) -> io::Result<Option<(u64, Hash)>> {
        let (mut reader, header) = Reader::new(Summed::new(input, on_read))?;
        let (stem, file) = create(store, &header)?;
        let mut writer = Writer::new(Summed::new(file, |_| {}), &header)?;
        while let Some(record) = reader.record()? {
            writer.push(&record)?;
        }
        finish(store, &stem, writer.finish()?, |_| Ok(()))?;
        Ok(header.lost)
    }
}

/// Begin the file of a base. Also returns its name, without the extension.
fn create(store: &Store, header: &Header) -> io::Result<(String, Box<dyn NewFile>)> {
    let (position, hash) = (header.chain.position, History::id_of(&header.chain.hash));
    let id = uuid::Uuid::new_v4().as_fields().0;
    let stem = format!("base-{position}-{}-{hash}-{id:08x}", header.time_ms);
    let file = store.create(&format!("{stem}.base"))?;
    Ok((stem, file))
}

/// Complete a file, read it back, and write its marker if `verify` accepts it.
fn finish(
    store: &Store,
    stem: &str,
    file: Summed<Box<dyn NewFile>, impl FnMut(u64)>,
    verify: impl FnOnce(&Content) -> io::Result<()>,
) -> io::Result<Base> {
    let marker = format!("{stem}.{}-{}.verified", file.bytes, file.checksum());
    let base = Base::parse(&marker).ok_or_else(|| invalid("a base needs an event"))?;
    file.inner.finish()?;
    let content = base.check(base.open(store), &mut |_| {});
    let verified = content.and_then(|content| verify(&content));
    verified.inspect_err(|_| drop(store.delete(&base.file)))?;
    store.create(&marker)?.finish()?;
    Ok(base)
}

/// Reads a file from its beginning to its end.
struct Download {
    file: Result<Box<dyn ReadAt>, Option<io::Error>>,
    offset: u64,
    bytes: u64,
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let file = self.file.as_mut();
        let file = file.map_err(|error| error.take().unwrap_or(ErrorKind::NotFound.into()))?;
        let count = (self.bytes - self.offset).min(buffer.len() as u64) as usize;
        file.read_range(&mut buffer[..count], self.offset)?;
        self.offset += count as u64;
        Ok(count)
    }
}

/// Computes the size and the checksum of what is read or written, and reports each new size.
struct Summed<T, F> {
    inner: T,
    hasher: blake3::Hasher,
    bytes: u64,
    report: F,
}

impl<T, F: FnMut(u64)> Summed<T, F> {
    fn new(inner: T, report: F) -> Self {
        let (hasher, bytes) = (blake3::Hasher::new(), 0);
        Self {
            inner,
            hasher,
            bytes,
            report,
        }
    }

    fn add(&mut self, bytes: &[u8]) -> usize {
        self.hasher.update(bytes);
        self.bytes += bytes.len() as u64;
        (self.report)(self.bytes);
        bytes.len()
    }

    fn checksum(&self) -> String {
        hex(self.hasher.finalize().as_bytes())
    }
}

impl<R: Read, F: FnMut(u64)> Read for Summed<R, F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        Ok(self.add(&buffer[..count]))
    }
}

impl<W: Write, F: FnMut(u64)> Write for Summed<W, F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = self.inner.write(bytes)?;
        Ok(self.add(&bytes[..count]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.inner.flush()
    }
}
