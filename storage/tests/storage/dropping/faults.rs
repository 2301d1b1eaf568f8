//! Uploads and drops through a bucket that fails, loses responses and damages new segments.

use std::io::Write;
use std::sync::Mutex;

use snakepit_storage::Backup;
use snakepit_storage::file_store::{FileStore, Listing, NewFile, ReadAt, Store};

use super::*;

#[derive(Clone, Debug)]
struct Faulty(Store, Arc<Mutex<StdRng>>);

impl Faulty {
    fn strikes(&self, one_in: u32) -> bool {
        self.1.lock().unwrap().random_ratio(1, one_in)
    }

    /// The request or its response may get lost.
    fn request<T>(&self, work: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
        let fail = || match self.strikes(150) {
            true => Err(io::Error::from(ErrorKind::NotConnected)),
            false => Ok(()),
        };
        fail()?;
        work().and_then(|result| fail().map(|()| result))
    }
}

impl FileStore for Faulty {
    fn locate(&self, name: &str) -> String {
        self.0.locate(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload(self.clone(), name.into(), Vec::new())))
    }

    fn open(&self, name: &str, bytes: u64) -> io::Result<Box<dyn ReadAt>> {
        self.request(|| self.0.open(name, bytes))
    }

    fn list(&self) -> io::Result<Listing> {
        self.request(|| self.0.list())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        self.request(|| self.0.delete(name))
    }
}

struct Upload(Faulty, String, Vec<u8>);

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
        let Self(bucket, name, mut bytes) = *self;
        if name.contains(".segment") && bucket.strikes(5) {
            let middle = bytes.len() / 2;
            bytes[middle] ^= 1;
        }
        bucket.request(|| {
            let mut file = bucket.0.create(&name)?;
            file.write_all(&bytes)?;
            file.finish()
        })
    }
}

#[test]
fn a_faulty_bucket_and_changing_leaders_lose_no_event() {
    let [node, whole] = [(); 2].map(|()| Node::of_version(*VERSIONS.end()));
    let random = Arc::new(Mutex::new(StdRng::seed_from_u64(SEED)));
    let bucket: Store = Arc::new(Faulty(local(&node.folder()), random));
    let mut failures = 0;
    for number in 0..ENTRIES {
        for node in [&node, &whole] {
            node.write(SEED + number, 1);
        }
        let origin = BackupRun {
            history: node.state.history().unwrap().cloned(),
            ..BackupRun::default()
        };
        // Each round has a new leader, which knows nothing of the last one.
        let upload =
            Uploader::new(16 * 8_000).upload(&bucket, &node, origin, &mut Round::default());
        let faulty = bucket.clone();
        let url = node.folder().to_str().unwrap().to_owned();
        node.state
            .connect_archive(&url, Arc::new(move |_: &Path| Ok(faulty.clone())));
        failures += u32::from(upload.is_err()) + u32::from(node.drop_through(u64::MAX).is_err());
    }
    assert!(
        failures > 0 && node.state.dropped() > 0,
        "seed {SEED}: {failures} failures"
    );

    node.connect(&node.folder());
    // The last event always stays.
    let end = whole.state.head().position;
    let indexed = node.upload(&node.folder(), 8_000).min(end - 1);
    assert_eq!(node.drop_through(u64::MAX).unwrap(), indexed, "seed {SEED}");
    compare(&node.state, &whole.state);
    let backup = Backup::open(&node.folder()).unwrap();
    for position in 1..=indexed {
        let events = [node.state.event(position), whole.state.event(position)];
        let [dropped, kept] = events.map(Result::unwrap);
        assert!(dropped == kept, "seed {SEED}: event {position}");
    }
    assert_eq!(backup.manifest().position, end);
}
