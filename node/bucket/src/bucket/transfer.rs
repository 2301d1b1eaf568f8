//! Writes and reads one object, with requests of a size that suits a network.

use std::io::{self, ErrorKind, Write};
use std::sync::{Mutex, PoisonError};
use std::{fmt, mem};

use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore as _, PartId};
use object_store::{Error, MultipartId, ObjectStoreExt as _, PutPayload};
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
        let create = |s3: AmazonS3, path| async move { s3.create_multipart(&path).await };
        let id = match &self.id {
            Some(id) => id.clone(),
            None => bucket.wait("write", name, create)?,
        };
        self.id = Some(id.clone());
        let (index, bytes) = (
            self.parts.len(),
            PutPayload::from(mem::take(&mut self.pending)),
        );
        self.parts.push(bucket.wait("write", name, |s3, path| {
            let (id, bytes) = (id.clone(), bytes.clone());
            async move { s3.put_part(&path, &id, index, bytes).await }
        })?);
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
        if self.id.is_none() {
            let bytes = PutPayload::from(mem::take(&mut self.pending));
            return self.bucket.wait("write", &self.name, |s3, path| {
                let bytes = bytes.clone();
                async move { s3.put(&path, bytes).await.map(drop) }
            });
        }
        let id = self.send_part()?;
        self.bucket.wait("write", &self.name, |s3, path| {
            let (id, parts) = (id.clone(), self.parts.clone());
            async move {
                match s3.complete_multipart(&path, &id, parts).await {
                    // An earlier attempt has completed the upload, but its response was lost.
                    Err(Error::NotFound { .. }) if s3.head(&path).await.is_ok() => Ok(()),
                    result => result.map(drop),
                }
            }
        })?;
        self.id = None;
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // The parts would be stored and billed until a lifecycle rule removes them.
        if let Some(id) = self.id.take() {
            let _ = self.bucket.wait("abort", &self.name, |s3, path| {
                let id = id.clone();
                async move { s3.abort_multipart(&path, &id).await }
            });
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
            let fetched = self.bucket.wait("read", &self.name, |s3, path| {
                let range = range.clone();
                async move { s3.get_range(&path, range).await }
            })?;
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
