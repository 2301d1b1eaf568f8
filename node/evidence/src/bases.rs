//! The bases of a backup, or of the archive of a running cluster. Replays begin at them, and `log verify` checks them.

use std::io::{self, ErrorKind, Read};

use futures_util::StreamExt as _;
use snakepit_client::{BaseStream, ClientError, Moment};
use snakepit_machine::wording::without_hint;
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result, tell};
use snakepit_storage::Replay;
use snakepit_storage::base::{Base, Claims, OnRead};
use snakepit_storage::file_store::is_outage;
use tokio::runtime::Handle;

use crate::source::{LogSource, blocking};

pub use snakepit_machine::wording::NO_BASE;

/// A base from a running cluster, for a thread that may block.
pub struct RemoteBase {
    parts: BaseStream,
    part: io::Cursor<Vec<u8>>,
    runtime: Handle,
}

impl RemoteBase {
    /// Must be called inside a runtime.
    pub fn new(parts: BaseStream) -> Self {
        let (part, runtime) = (io::Cursor::default(), Handle::current());
        Self {
            parts,
            part,
            runtime,
        }
    }
}

impl Read for RemoteBase {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.part.read(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            match self.runtime.block_on(self.parts.next()) {
                Some(part) => self.part = io::Cursor::new(part.map_err(as_io)?.bytes.into()),
                None => return Ok(0),
            }
        }
    }
}

/// Only a refusal says something about the file.
fn as_io(error: ClientError) -> io::Error {
    let kind = match error {
        ClientError::Refused(_) => ErrorKind::Other,
        _ => ErrorKind::NotConnected,
    };
    io::Error::new(kind, error.message().to_owned())
}

impl LogSource {
    /// A replay from the last intact base that `is_early`, or else from event 1.
    pub(crate) async fn replay_from(
        &self,
        is_early: impl Fn(&Base) -> bool,
        notes: Notes,
    ) -> Replay {
        let mut progress = Progress::new(notes);
        let search = async {
            let bases = self.bases().await?;
            for base in bases.iter().rev().filter(|base| is_early(base)) {
                match self.read_base(base, &mut progress, Base::replay).await {
                    Ok(None) => {}
                    Ok(Some(replay)) => return Ok(replay),
                    Err(error) if is_outage(&error) => return Err(error),
                    Err(error) => warn_skipped(&error.to_string(), notes),
                }
            }
            Ok(Replay::new())
        };
        let replay = search
            .await
            .inspect_err(|error| warn_skipped(&error.to_string(), notes));
        replay.unwrap_or_default()
    }

    /// Read the bases and index files after a position. A replay has to confirm the claims of the bases.
    pub(crate) async fn check_files(
        &self,
        after: u64,
        claims: &mut Claims,
        notes: Notes,
    ) -> Result {
        let mut progress = Progress::new(notes);
        let check = async {
            let bases = self.bases().await?;
            for base in bases.into_iter().filter(|base| base.position > after) {
                match self.read_base(&base, &mut progress, Base::check).await {
                    Ok(Some(content)) => claims.add(base, content),
                    // The leader thins out old bases at any time.
                    Err(error) if is_outage(&error) || self.is_listed(&base).await? => {
                        return Err(error);
                    }
                    _ => {}
                }
            }
            Ok::<_, io::Error>(())
        };
        match (check.await, self) {
            (Err(error), Self::Cluster(_)) if is_outage(&error) => {
                let reason = error.to_string();
                tell!(
                    notes,
                    "warning: the bases in the archive were not checked: {}",
                    without_hint(&reason)
                );
            }
            (result, _) => result.map_err(Error::failed)?,
        }
        let Self::Backup(backup) = self else {
            return Ok(());
        };
        let backup = backup.clone();
        let check = blocking(move || {
            let last = backup.manifest().position;
            backup.check_indexes(after, |position| {
                progress.events("checked the indexes of", position, last)
            })
        });
        if let Some(name) = check.await? {
            tell!(
                notes,
                "warning: {name} is incomplete; the leader writes it again with its next upload"
            );
        }
        Ok(())
    }

    /// Whether a base still exists.
    async fn is_listed(&self, base: &Base) -> io::Result<bool> {
        let Self::Backup(backup) = self else {
            return Ok(self.bases().await?.contains(base));
        };
        let store = backup.folder().store().clone();
        let files = tokio::task::spawn_blocking(move || store.list()).await??;
        Ok(files.contains_key(&base.marker))
    }

    /// The bases of all histories, by position.
    pub(crate) async fn bases(&self) -> io::Result<Vec<Base>> {
        Ok(match self {
            Self::Node(..) => Vec::new(),
            Self::Backup(backup) => {
                let files = backup.folder().files();
                let mut bases = Base::all(files);
                for base in &mut bases {
                    // A file that has grown must fail its checksum.
                    base.bytes = files.get(&base.file).map_or(base.bytes, |file| file.bytes);
                }
                bases
            }
            Self::Cluster(client) => match client.bases().await {
                Ok(names) => names.iter().filter_map(|name| Base::parse(name)).collect(),
                // Reading the events will report the same.
                Err(ClientError::Denied(_)) => Vec::new(),
                Err(error) => return Err(io::Error::new(ErrorKind::NotConnected, as_io(error))),
            },
        })
    }

    /// Read a base in another thread; `None` if it belongs to another history.
    async fn read_base<T: Send + 'static>(
        &self,
        base: &Base,
        progress: &mut Progress,
        read: fn(&Base, Box<dyn Read>, OnRead<'_>) -> io::Result<T>,
    ) -> io::Result<Option<T>> {
        let (own, mut shown) = (base.clone(), progress.clone());
        let read = move |input: Option<Box<dyn Read>>| {
            let result = input.map(|input| read(&own, input, &mut |bytes| shown.base(bytes)));
            (result.transpose(), shown)
        };
        let base = base.clone();
        let task = match self {
            Self::Node(..) => return Ok(None),
            Self::Backup(backup) => {
                let backup = backup.clone();
                tokio::task::spawn_blocking(move || {
                    Ok(match backup.has_base(&base) {
                        Ok(true) => read(Some(Box::new(base.open(backup.folder().store())))),
                        Err(error) if is_outage(&error) => return Err(error),
                        // A damaged event is for the replay to report.
                        _ => read(None),
                    })
                })
            }
            Self::Cluster(client) => {
                let parts = match client.read_base(&base.marker).await {
                    Err(ClientError::NotFound(_)) => return Ok(None),
                    parts => RemoteBase::new(parts.map_err(as_io)?),
                };
                tokio::task::spawn_blocking(move || Ok(read(Some(Box::new(parts)))))
            }
        };
        let result;
        (result, *progress) = task.await??;
        result
    }
}

/// Whether a moment includes all events of a base.
pub(crate) fn is_before(base: &Base, moment: Moment) -> bool {
    match moment {
        Moment::Now => true,
        Moment::Position(position) => base.position <= position,
        Moment::TimeMs(time_ms) => base.time_ms <= time_ms,
    }
}

/// Say why a replay begins earlier than it could.
pub fn warn_skipped(reason: &str, notes: Notes) {
    tell!(
        notes,
        "warning: replaying more events, because a base cannot be used: {}",
        without_hint(reason)
    );
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::time::Duration;

    use snakepit_client::{Client, ClientOptions};

    use super::*;

    #[tokio::test]
    async fn a_listing_that_times_out_is_an_outage() {
        let silent = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = silent.local_addr().unwrap().to_string().parse().unwrap();
        let client = Client::new([endpoint], ClientOptions::default()).unwrap();
        let source = LogSource::Cluster(client.with_timeout(Duration::from_millis(100)));
        assert!(is_outage(&source.bases().await.unwrap_err()));
    }
}
