//! Writes segment files.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use snakepit_proto::files::file_error;

use super::{SegmentFolder, SegmentId};
use crate::codec;
use crate::codec::segment::{self, BLOCK_BYTES, Block, Index};
use crate::codec::stored_event::chain;
use crate::error::damaged;

/// Compression level of blocks, the default of zstd.
const ZSTD_LEVEL: i32 = 3;

/// Writes a segment.
pub(crate) struct SegmentWriter<W> {
    out: W,
    offset: u64,
    index: Index,
    /// Records of the current block.
    block: Vec<u8>,
    /// Position of the block's first event, and the chain hash before it.
    block_first: u64,
    block_previous: [u8; 32],
    compressor: zstd::bulk::Compressor<'static>,
}

/// A file that is deleted if it is dropped before it is renamed.
pub(crate) struct TemporaryFile {
    path: PathBuf,
    out: BufWriter<File>,
}

impl Write for TemporaryFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.out.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // This fails if the file was renamed.
        let _ = fs::remove_file(&self.path);
    }
}

impl SegmentWriter<TemporaryFile> {
    /// Begin a segment in a temporary file. `previous` is the chain hash before its first event.
    pub(crate) fn begin(folder: &Path, first: u64, previous: [u8; 32]) -> io::Result<Self> {
        let unique = uuid::Uuid::now_v7().simple();
        let path = folder.join(format!("events-{first:020}.segment.{unique}.tmp"));
        let handle = File::options().write(true).create_new(true).open(&path);
        let out = BufWriter::new(handle.map_err(file_error("create", &path))?);
        Self::new(TemporaryFile { path, out }, first, previous)
    }

    /// Write the remaining data, sync the file and give it its name.
    pub(crate) fn finish(self, folder: &SegmentFolder) -> io::Result<()> {
        let Index {
            first, last, hash, ..
        } = self.index;
        let mut temporary = self.end()?;
        temporary.flush()?;
        let written = temporary.out.get_ref().sync_all();
        written.map_err(file_error("sync", &temporary.path))?;
        folder.insert(&temporary.path, SegmentId { first, last, hash })
    }
}

impl<W: Write> SegmentWriter<W> {
    /// Begin a segment. `previous` is the chain hash before its first event.
    pub(crate) fn new(mut out: W, first: u64, previous: [u8; 32]) -> io::Result<Self> {
        out.write_all(&segment::MAGIC)?;
        Ok(Self {
            out,
            offset: segment::MAGIC.len() as u64,
            index: Index {
                first,
                last: first - 1,
                hash: previous,
                blocks: Vec::new(),
            },
            block: Vec::with_capacity(2 * BLOCK_BYTES),
            block_first: first,
            block_previous: previous,
            compressor: zstd::bulk::Compressor::new(ZSTD_LEVEL)?,
        })
    }

    /// Add the next event.
    pub(crate) fn push(&mut self, event: &[u8]) -> io::Result<()> {
        segment::push_record(&mut self.block, event)?;
        self.index.last += 1;
        self.index.hash = chain(&self.index.hash, event);
        if self.block.len() >= BLOCK_BYTES {
            self.close_block()?;
        }
        Ok(())
    }

    /// Chain hash of the last event so far.
    pub(crate) fn hash(&self) -> [u8; 32] {
        self.index.hash
    }

    /// Size of the complete blocks, in bytes.
    pub(crate) fn bytes(&self) -> u64 {
        self.offset
    }

    fn close_block(&mut self) -> io::Result<()> {
        let compressed = self.compressor.compress(&self.block)?;
        self.out.write_all(&compressed)?;
        let bytes = u32::try_from(compressed.len()).map_err(io::Error::other)?;
        self.index.blocks.push(Block {
            first: self.block_first,
            offset: self.offset,
            bytes,
            previous: self.block_previous,
        });
        self.offset += u64::from(bytes);
        self.block.clear();
        self.block_first = self.index.last + 1;
        self.block_previous = self.index.hash;
        Ok(())
    }

    /// Write the remaining data. Returns the output, which is not flushed.
    pub(crate) fn end(mut self) -> io::Result<W> {
        if !self.block.is_empty() {
            self.close_block()?;
        }
        if self.index.blocks.is_empty() {
            return Err(damaged("a segment has no events"));
        }
        let index = codec::encode(&self.index)?;
        let length = u32::try_from(index.len()).map_err(io::Error::other)?;
        self.out.write_all(&index)?;
        self.out
            .write_all(&segment::encode_trailer(self.offset, length))?;
        Ok(self.out)
    }
}
