//! Format of a base: the state after one event, from which a replay can begin.
//!
//! ```text
//! magic (8)
//! one zstd frame of records: kind (1), length of the key (4, big-endian), key, length of the value (4, big-endian), value
//! ```
//!
//! The first record is the [`Header`]. The rows follow in canonical order, with the number of their column as the kind.

use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Read, Write};

use serde::{Deserialize, Serialize};

use super::keys::{self, RowColumn};
use super::meta::ChainMeta;
use super::{BODY_BYTES_MAX, RowBytes, StoredEvent};
use crate::lineage::History;
use crate::records::EntryId;
use crate::tree::Hash;

/// First bytes of a base. The last byte is the format version.
const MAGIC: [u8; 8] = *b"SNPKBAS\x01";
/// Maximum size of a key or a value: a body with its frame or its hash.
const PART_BYTES_MAX: u64 = BODY_BYTES_MAX as u64 + 1_024;

const HEADER: u8 = 0x80;
const NODE: u8 = 0x81;
const PINNED: u8 = 0x82;
/// The first of the kinds of [`Record::Index`].
const INDEX: u8 = 0x90;

/// The key of its record is the chain, with a frame. The value has the rest as JSON.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    #[serde(skip)]
    pub chain: ChainMeta,
    pub time_ms: u64,
    /// The last applied entry.
    pub entry: Option<EntryId>,
    pub history: History,
    /// If the base begins a backup: position and chain hash of the last event that the backup lacks.
    pub lost: Option<(u64, Hash)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Record {
    Row(RowBytes),
    /// The next node of the lowest stored level of the tree.
    Node(Hash),
    /// An event that live work needs.
    Pinned(StoredEvent),
    /// The number of an index, and a key and a value that refer to lost events.
    Index(u8, Vec<u8>, Vec<u8>),
}

pub(crate) struct Writer<W: Write>(BufWriter<zstd::Encoder<'static, W>>);

impl<W: Write> Writer<W> {
    pub(crate) fn new(mut out: W, header: &Header) -> io::Result<Self> {
        out.write_all(&MAGIC)?;
        let mut encoder = zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?;
        encoder.include_checksum(true)?;
        let mut this = Self(BufWriter::new(encoder));
        let chain = super::encode(&header.chain)?;
        this.put(HEADER, &chain, &serde_json::to_vec(header)?)?;
        Ok(this)
    }

    pub(crate) fn push(&mut self, record: &Record) -> io::Result<()> {
        match record {
            Record::Row(row) => self.put(row.column as u8, &row.key, &row.value),
            Record::Node(hash) => self.put(NODE, &[], hash),
            Record::Pinned(event) => {
                let value = [&event.hash[..], &event.bytes].concat();
                self.put(PINNED, &keys::number(event.position), &value)
            }
            Record::Index(number, key, value) => self.put(INDEX + number, key, value),
        }
    }

    fn put(&mut self, kind: u8, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.0.write_all(&[kind])?;
        [key, value].into_iter().try_for_each(|part| {
            let length = u32::try_from(part.len()).map_err(io::Error::other)?;
            self.0.write_all(&length.to_be_bytes())?;
            self.0.write_all(part)
        })
    }

    pub(crate) fn finish(self) -> io::Result<W> {
        self.0.into_inner().map_err(|e| e.into_error())?.finish()
    }
}

pub(crate) struct Reader<R: Read>(BufReader<zstd::Decoder<'static, BufReader<R>>>);

impl<R: Read> Reader<R> {
    pub(crate) fn new(mut input: R) -> io::Result<(Self, Header)> {
        let mut magic = [0; MAGIC.len()];
        input.read_exact(&mut magic)?;
        if magic != MAGIC {
            return Err(invalid("it is not a base that this release can read"));
        }
        let mut this = Self(BufReader::new(zstd::Decoder::new(input)?));
        let Some((HEADER, chain, json)) = this.take()? else {
            return Err(invalid("it has no header"));
        };
        let header = Header {
            chain: super::decode(&chain)?,
            ..serde_json::from_slice(&json)?
        };
        Ok((this, header))
    }

    /// The next record; `None` at the end.
    pub(crate) fn record(&mut self) -> io::Result<Option<Record>> {
        let Some((kind, key, value)) = self.take()? else {
            return Ok(None);
        };
        let column = RowColumn::ALL.iter().find(|known| **known as u8 == kind);
        Ok(Some(match (column, kind, value.split_first_chunk()) {
            (Some(&column), ..) => Record::Row(RowBytes { column, key, value }),
            (_, NODE, Some((hash, []))) => Record::Node(*hash),
            (_, PINNED, Some((hash, bytes))) => Record::Pinned(StoredEvent {
                position: keys::decode_number("event", &key)?,
                bytes: bytes.to_vec(),
                hash: *hash,
            }),
            (_, INDEX.., _) => Record::Index(kind - INDEX, key, value),
            _ => return Err(invalid("it has an unknown record")),
        }))
    }

    #[allow(clippy::type_complexity, reason = "kind, key and value")]
    fn take(&mut self) -> io::Result<Option<(u8, Vec<u8>, Vec<u8>)>> {
        let Some(&kind) = self.0.fill_buf()?.first() else {
            return Ok(None);
        };
        self.0.consume(1);
        Ok(Some((kind, self.part()?, self.part()?)))
    }

    fn part(&mut self) -> io::Result<Vec<u8>> {
        let mut length = [0; 4];
        self.0.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length);
        if u64::from(length) > PART_BYTES_MAX {
            return Err(invalid("a record is too large"));
        }
        let mut part = vec![0; length as usize];
        self.0.read_exact(&mut part)?;
        Ok(part)
    }
}

pub(crate) fn invalid(reason: &str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason)
}
