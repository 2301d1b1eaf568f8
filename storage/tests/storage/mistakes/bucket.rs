//! A bucket in memory, whose requests and responses can get lost.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write};
use std::sync::{Arc, Mutex, MutexGuard};

use snakepit_storage::file_store::{FileInfo, FileStore, Listing, NewFile, ReadAt, Store};

pub const URL: &str = "memory://bucket";

pub type Files = BTreeMap<String, Arc<[u8]>>;

#[derive(Clone, Debug, Default)]
pub struct Bucket {
    files: Arc<Mutex<Files>>,
    /// The number of requests and responses until all further ones fail.
    pub outage_in: Arc<Mutex<Option<u32>>>,
}

impl Bucket {
    pub fn store(&self) -> Store {
        Arc::new(self.clone())
    }

    pub fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap()
    }

    fn request<T>(&self, work: impl FnOnce(&mut Files) -> T) -> io::Result<T> {
        let pass = || match &mut *self.outage_in.lock().unwrap() {
            Some(0) => Err(io::Error::from(ErrorKind::NotConnected)),
            left => {
                *left = left.map(|left| left - 1);
                Ok(())
            }
        };
        pass()?;
        let result = work(&mut self.files());
        pass().map(|()| result)
    }
}

impl FileStore for Bucket {
    fn locate(&self, name: &str) -> String {
        format!("{URL}/{name}").trim_end_matches('/').to_owned()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload(self.clone(), name.into(), Vec::new())))
    }

    fn open(&self, name: &str, _: u64) -> io::Result<Box<dyn ReadAt>> {
        Ok(Box::new(Download(self.clone(), name.into())))
    }

    fn list(&self) -> io::Result<Listing> {
        let info = |bytes: &[u8]| FileInfo {
            bytes: bytes.len() as u64,
            modified: None,
        };
        self.request(|files| {
            let files = files.iter();
            files
                .map(|(name, bytes)| (name.clone(), info(bytes)))
                .collect()
        })
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.request(|files| drop(files.remove(name)))
    }
}

struct Upload(Bucket, String, Vec<u8>);

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.2.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl NewFile for Upload {
    fn finish(self: Box<Self>) -> io::Result<()> {
        let Self(bucket, name, bytes) = *self;
        bucket.request(|files| drop(files.insert(name, bytes.into())))
    }
}

#[derive(Debug)]
struct Download(Bucket, String);

impl ReadAt for Download {
    fn read_range(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let bytes = self.0.request(|files| files.get(&self.1).cloned())?;
        let bytes = bytes.ok_or(ErrorKind::NotFound)?;
        let part = bytes.get(offset as usize..offset as usize + buffer.len());
        buffer.copy_from_slice(part.ok_or(ErrorKind::UnexpectedEof)?);
        Ok(())
    }
}
