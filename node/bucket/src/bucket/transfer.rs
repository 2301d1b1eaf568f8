//! Writes and reads one object, with requests of a size that suits a network.

use std::io::{self, ErrorKind, Write};
use std::sync::{Mutex, PoisonError};
use std::{fmt, mem};

use object_store::multipart::{MultipartStore as _, PartId};
use object_store::{MultipartId, ObjectStoreExt as _};
use snakepit_storage::file_store::{NewFile, ReadAt};

use super::Bucket;

/// Size of the largest request. S3 wants at least 5 MiB in each part but the last, and at most 10,000 parts. Some other
/// servers want parts of equal size.
const PART_BYTES: usize = 8 << 20;
/// Size of the first read at a new offset. It doubles while the reads are sequential.
const READ_BYTES_MIN: usize = 128 << 10;
/// A file up to this size stays in memory if it is read from its beginning, because its events are read after its
/// checksum.
const KEPT_BYTES_MAX: u64 = 80 << 20;

/// A new object. Its name is unique, so it is written without a condition, which a retried request would fail.
pub(crate) struct Upload {
    bucket: Bucket,
    name: String,
    pending: Vec<u8>,
    /// Set while a multipart upload is open.
    id: Option<MultipartId>,
    parts: Vec<PartId>,
}

impl Upload {
    pub fn new(bucket: Bucket, name: &str) -> Self {
        Self {
            bucket,
            name: name.to_owned(),
            pending: Vec::new(),
            id: None,
            parts: Vec::new(),
        }
    }

    /// Send the pending bytes as the next part. Returns the id of the upload.
    fn send_part(&mut self) -> io::Result<MultipartId> {
        let (bucket, name) = (&self.bucket, &self.name);
        let (s3, path) = (bucket.s3.clone(), bucket.path(name)?);
        let id = match &self.id {
            Some(id) => id.clone(),
            None => {
                let (s3, path) = (s3.clone(), path.clone());
                bucket.wait(
                    "write",
                    name,
                    async move { s3.create_multipart(&path).await },
                )?
            }
        };
        self.id = Some(id.clone());
        let (upload, index, bytes) = (id.clone(), self.parts.len(), mem::take(&mut self.pending));
        let put = async move { s3.put_part(&path, &upload, index, bytes.into()).await };
        self.parts.push(bucket.wait("write", name, put)?);
        Ok(id)
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pending.len() == PART_BYTES {
            self.send_part()?;
        }
        let taken = bytes.len().min(PART_BYTES - self.pending.len());
        self.pending.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Upload {
    fn finish(mut self: Box<Self>) -> io::Result<()> {
        let (s3, path) = (self.bucket.s3.clone(), self.bucket.path(&self.name)?);
        if self.id.is_none() {
            let bytes = mem::take(&mut self.pending);
            let put = async move { s3.put(&path, bytes.into()).await.map(drop) };
            return self.bucket.wait("write", &self.name, put);
        }
        let (id, parts) = (self.send_part()?, mem::take(&mut self.parts));
        let complete = async move { s3.complete_multipart(&path, &id, parts).await };
        self.bucket.wait("write", &self.name, complete)?;
        self.id = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // The parts would be stored and billed until a lifecycle rule removes them.
        if let (Some(id), Ok(path)) = (self.id.take(), self.bucket.path(&self.name)) {
            let s3 = self.bucket.s3.clone();
            let abort = async move { s3.abort_multipart(&path, &id).await };
            let _ = self.bucket.wait("abort", &self.name, abort);
        }
    }
}

/// An object that is read, with read-ahead.
pub(crate) struct Download {
    bucket: Bucket,
    name: String,
    bytes: u64,
    /// The offset of the bytes that were fetched last, and these bytes.
    window: Mutex<(u64, Vec<u8>)>,
}

impl fmt::Debug for Download {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl Download {
    pub fn new(bucket: Bucket, name: &str, bytes: u64) -> Self {
        Self {
            bucket,
            name: name.to_owned(),
            bytes,
            window: Mutex::default(),
        }
    }
}

impl ReadAt for Download {
    fn read_range(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let truncated = || io::Error::new(ErrorKind::UnexpectedEof, "it is truncated");
        let end = offset.checked_add(buffer.len() as u64);
        let end = end.filter(|end| *end <= self.bytes).ok_or_else(truncated)?;
        let mut window = self.window.lock().unwrap_or_else(PoisonError::into_inner);
        let (start, held) = &mut *window;
        if !(*start..=*start + held.len() as u64).contains(&offset) {
            (*start, *held) = (offset, Vec::new());
        }
        while *start + (held.len() as u64) < end {
            let next = *start + held.len() as u64;
            let ahead = (2 * held.len()).clamp(READ_BYTES_MIN, PART_BYTES);
            let range = next..self.bytes.min(next + ahead as u64);
            let (s3, path) = (self.bucket.s3.clone(), self.bucket.path(&self.name)?);
            let get = async move { s3.get_range(&path, range).await };
            let fetched = self.bucket.wait("read", &self.name, get)?;
            if fetched.is_empty() {
                return Err(truncated());
            }
            if *start > 0 || self.bytes > KEPT_BYTES_MAX {
                held.drain(..(offset - *start) as usize);
                *start = offset;
            }
            held.extend_from_slice(&fetched);
        }
        buffer.copy_from_slice(&held[(offset - *start) as usize..][..buffer.len()]);
        Ok(())
    }
}
