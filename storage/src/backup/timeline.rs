//! Chooses among the histories of a folder. A restore that goes back in time skips a period, and only the history that it
//! has replaced knows what happened then.

use std::collections::BTreeMap;
use std::io;

use jiff::Timestamp;
use snakepit_machine::wording::without_hint;
use snakepit_machine::{Event, Payload, stored};
use snakepit_proto::hex;

use super::manifest::Manifest;
use super::{Backup, Folder};
use crate::file_store::is_outage;
use crate::replay::decode;

/// The last restore up to a position, unless the restored cluster has run since then. The events that a restore adds have
/// the time to which it went back.
pub(crate) fn last_restore(
    position: u64,
    event: impl Fn(u64) -> io::Result<Event>,
) -> io::Result<Option<stored::ClusterRestored>> {
    let mut time_ms = None;
    for position in (1..=position).rev() {
        match event(position) {
            Ok(event) if *time_ms.get_or_insert(event.time_ms) == event.time_ms => {
                if let Payload::ClusterRestored(body) = event.payload {
                    return Ok(Some(body));
                }
            }
            Err(error) if is_outage(&error) => return Err(error),
            _ => break,
        }
    }
    Ok(None)
}

/// The manifests that each history has written, the latest last.
fn by_history(folder: &Folder) -> Vec<Vec<&Manifest>> {
    let mut histories = BTreeMap::<_, Vec<_>>::new();
    for manifest in folder.in_order() {
        let id = manifest.history.as_ref().map(|history| history.id());
        histories.entry(id).or_default().push(manifest);
    }
    histories.into_values().collect()
}

/// The last time up to a limit at which the writer of these manifests was restored or backed up; 0 if there is none.
fn last_seen_ms(manifests: &[&Manifest], limit_ms: u64) -> u64 {
    let times = manifests.iter().flat_map(|manifest| {
        let written = manifest.time.parse::<Timestamp>().ok();
        let written = written.and_then(|time| u64::try_from(time.as_millisecond()).ok());
        [
            written,
            manifest.history.as_ref().map(|history| history.rank),
        ]
    });
    times
        .flatten()
        .filter(|ms| *ms <= limit_ms)
        .max()
        .unwrap_or(0)
}

impl Backup {
    /// The backup in this folder whose history was live at a time, in milliseconds since 1970. That is this one if its
    /// cluster or an ancestor was running then, or if it has the same events up to then.
    ///
    /// # Errors
    ///
    /// If another history may have been live, and cannot be read.
    pub fn live_at(&self, time_ms: u64) -> io::Result<Self> {
        let histories = by_history(&self.folder);
        if histories.len() < 2 {
            return Ok(self.clone());
        }
        let (_, own_ms, was_running) = self.last_event(time_ms)?;
        if was_running {
            return Ok(self.clone());
        }
        // The live history has the last sign of life. A restore's copy of a time counts less than the original.
        let mut best = ((own_ms, false), Ok(self.clone()));
        for manifests in histories {
            let last = manifests[manifests.len() - 1];
            let began_ms = last.history.as_ref().map_or(0, |history| history.rank);
            let other = self.sibling(&manifests, time_ms);
            let found = other.and_then(|other| Ok((other.last_event(time_ms)?, other)));
            let (event_ms, was_running, backup) = match found {
                Ok(((0, ..), _)) => continue,
                Ok(((position, event_ms, was_running), other)) => {
                    let is_same = self.shares(&other, position)?;
                    (
                        event_ms,
                        was_running,
                        Ok(if is_same { self.clone() } else { other }),
                    )
                }
                Err(error) if is_outage(&error) => return Err(error),
                Err(_) if began_ms > time_ms => continue,
                Err(error) => (last.last_event_ms.min(time_ms), false, Err((last, error))),
            };
            let seen = (event_ms.max(last_seen_ms(&manifests, time_ms)), was_running);
            if seen > best.0 {
                best = (seen, backup);
            }
        }
        best.1.map_err(|(last, error)| {
            let message = format!(
                "the history of {} may have been live at that time, but {}; hint: put its files back, or pass {} to use the latest history",
                last.name,
                without_hint(&error.to_string()),
                self.folder.store.locate(&self.manifest().name)
            );
            io::Error::new(error.kind(), message)
        })
    }

    /// The latest manifests of the other histories that have a different event at a position.
    pub fn rivals_at(&self, position: u64) -> Vec<String> {
        let differs = |last: &&Manifest| {
            let open = || Self::with(self.folder.clone(), (*last).clone());
            (1..=last.position).contains(&position)
                && *last != self.manifest()
                && matches!(
                    open().and_then(|other| self.shares(&other, position)),
                    Ok(false)
                )
        };
        let histories = by_history(&self.folder).into_iter();
        let lasts = histories.filter_map(|mut manifests| manifests.pop());
        lasts
            .filter(differs)
            .map(|last| last.name.clone())
            .collect()
    }

    /// The latest backup of a history. If that lacks files: the first one that goes beyond a time.
    fn sibling(&self, manifests: &[&Manifest], time_ms: u64) -> io::Result<Self> {
        let last = manifests[manifests.len() - 1];
        Self::with(self.folder.clone(), last.clone()).or_else(|_| {
            let enough = manifests.iter().find(|file| file.last_event_ms > time_ms);
            Self::open_in(&self.folder.store, Some(&enough.unwrap_or(&last).name))
        })
    }

    /// The position and the time of the last event up to a time, and whether a running cluster has written it.
    fn last_event(&self, time_ms: u64) -> io::Result<(u64, u64, bool)> {
        let event = |position| -> io::Result<Event> { Ok(decode(&self.peek(position)?)?) };
        let position = self.position_at(time_ms)?;
        if position < self.first() {
            return Ok((0, 0, false));
        }
        let was_running = last_restore(position, event)?.is_none();
        Ok((position, event(position)?.time_ms, was_running))
    }

    /// Whether both have the same events up to a position.
    fn shares(&self, other: &Self, position: u64) -> io::Result<bool> {
        Ok(self.contains(&(position, hex(&other.peek(position)?.hash))))
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::backup::{BackupRun, BackupWriter};
    use crate::codec::StoredEvent;
    use crate::file_store::local;
    use crate::lineage::{Beginning, History};

    /// Back up one event of a history, at `seconds`. `restored_s` is when the history began; 0 for the first one.
    fn add(dir: &Path, before: Option<&Manifest>, restored_s: u64, seconds: u64) -> Manifest {
        let mut writer = BackupWriter::create(&local(dir), before).unwrap();
        let head = writer.head();
        let event = Event {
            position: head.size + 1,
            session_id: String::new(),
            revision: 0,
            raft_index: restored_s,
            raft_term: 1,
            time_ms: seconds * 1_000,
            principal: Default::default(),
            cause: Default::default(),
            answer: None,
            payload: match seconds < restored_s {
                true => Payload::ClusterRestored(stored::ClusterRestored::default()),
                false => Payload::SessionTouched(stored::SessionTouched {}),
            },
        };
        let bytes = snakepit_proto::events::encode(event);
        let event = StoredEvent::new(head.size + 1, bytes, &head.chain_hash);
        writer.push(&event).unwrap();
        let history = History {
            beginnings: vec![Beginning {
                id: restored_s.to_string(),
                ..Beginning::default()
            }],
            rank: restored_s * 1_000,
            ..History::default()
        };
        let time = Timestamp::from_second(seconds.max(restored_s + 1).try_into().unwrap());
        let origin = BackupRun {
            time: time.unwrap().to_string(),
            sequence: Folder::read(&local(dir)).unwrap().next_sequence(),
            history: Some(history),
            ..BackupRun::default()
        };
        writer.finish(origin).unwrap()
    }

    /// Write a history with one file for each event.
    fn history(dir: &Path, from: Option<&Manifest>, began: u64, times: &[u64]) -> Vec<Manifest> {
        let mut files = Vec::new();
        for seconds in times {
            files.push(add(dir, files.last().or(from), began, *seconds));
        }
        files
    }

    #[test]
    fn a_time_selects_the_history_that_was_live() {
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let first = history(dir, None, 0, &[10, 20, 30, 40, 50]);
        // At 60, it is restored to 20. At 90, the first history is restored again, to 30.
        let second = history(dir, Some(&first[1]), 60, &[20, 70, 80]);
        let third = history(dir, Some(&first[2]), 90, &[30, 100]);
        let live = |seconds: u64| {
            let backup = Backup::open(dir).unwrap().live_at(seconds * 1_000);
            backup.map(|backup| backup.manifest().clone())
        };
        for (times, expected) in [
            (&[5, 10, 25, 30, 39, 90, 95, 100, 999][..], &third[1]),
            (&[40, 50, 59], &first[4]),
            (&[60, 65, 70, 89], &second[2]),
        ] {
            for seconds in times {
                assert_eq!(live(*seconds).unwrap().name, expected.name, "{seconds}");
            }
        }
        let rivals = |position| Backup::open(dir).unwrap().rivals_at(position);
        assert!(rivals(2).is_empty());
        assert_eq!(rivals(3), [second[2].name.clone()]);
        assert_eq!(rivals(4).len(), 2);

        // A lost file matters only for the times that need it.
        std::fs::remove_file(dir.join(&first[4].file)).unwrap();
        assert_eq!(live(25).unwrap(), third[1]);
        assert_eq!(live(35).unwrap(), third[1]);
        assert_eq!(live(40).unwrap_err().kind(), io::ErrorKind::InvalidData);
        assert_eq!(live(75).unwrap(), second[2]);
        assert_eq!(live(95).unwrap(), third[1]);
        let error = live(55).unwrap_err().to_string();
        assert!(error.contains(&first[4].name), "{error}");
    }
}
