//! The events of a folder that a backup does not contain: later ones, and those of other histories. They are found also
//! if manifests or other files are damaged.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use snakepit_proto::hex;

use super::manifest::{End, Manifest, position_in_name};
use super::{Backup, Folder};
use crate::codec::StoredEvent;
use crate::file_store::is_outage;
use crate::state_store::events::{READ_BYTES, READ_EVENTS};
use crate::tree::Hash;

/// Maximum number of searches while the leader is changing the folder.
const SEARCHES_MAX: usize = 8;

/// Where an event of a folder belongs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Branch {
    /// To the latest backup, or to files that continue it.
    Latest,
    /// To a history that was given up.
    Other,
}

/// Why some events could not be read.
type Unread = Vec<(Branch, String)>;

/// The names of the files by the end and the start of their events.
type Pieces = BTreeMap<End, BTreeMap<End, BTreeSet<String>>>;

impl Folder {
    /// All files that a manifest names, or whose own index can be read.
    fn pieces(&self) -> io::Result<Pieces> {
        let mut pieces = Pieces::new();
        let mut add = |start, end, name: &String| {
            let starts: &mut BTreeMap<_, BTreeSet<_>> = pieces.entry(end).or_default();
            starts.entry(start).or_default().insert(name.clone());
        };
        let mut named = BTreeSet::new();
        for manifest in self.manifests() {
            add(manifest.start(), manifest.end(), &manifest.file);
            named.insert(&manifest.file);
        }
        for name in self.segments().filter(|name| !named.contains(name)) {
            if let Ok(file) = unless_outage(self.segment(name))? {
                let ((first, last), (previous, hash)) = (file.range(), file.hashes());
                let start = (first.saturating_sub(1), hex(&previous));
                add(start, (last, hex(&hash)), name);
            }
        }
        Ok(pieces)
    }

    /// Visit the events after a position in the first of these files that can be read.
    fn visit(
        &self,
        names: &BTreeSet<String>,
        mut after: u64,
        mut visit: impl FnMut(&StoredEvent) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut read = |name: &String| -> io::Result<()> {
            let file = self.segment(name)?;
            while after < file.range().1 {
                for event in file.events(after + 1, READ_EVENTS, READ_BYTES)? {
                    visit(&event)?;
                    after = event.position;
                }
            }
            Ok(())
        };
        let mut result = Ok(());
        for name in names {
            result = read(name);
            if result.as_ref().err().is_none_or(is_outage) {
                break;
            }
        }
        result
    }
}

/// Separates an outage, which says nothing about a file, from damage.
fn unless_outage<T>(result: io::Result<T>) -> io::Result<io::Result<T>> {
    match result {
        Err(error) if is_outage(&error) => Err(error),
        result => Ok(result),
    }
}

/// The starts and ends of the files that lead to an end, and of those that continue it, in the order of their events.
/// If all files of some events are lost, this goes on with the nearest ones before them.
fn line_through(pieces: &Pieces, whole: &BTreeMap<End, &Manifest>, latest: End) -> Vec<(End, End)> {
    let mut line = Vec::new();
    let mut end = latest.clone();
    loop {
        let nearest = || pieces.range(..(end.0, String::new())).next_back();
        let Some((found, starts)) = pieces.get_key_value(&end).or_else(nearest) else {
            break;
        };
        let linked = starts
            .keys()
            .find(|start| start.0 == 0 || pieces.contains_key(start));
        let any = || linked.or(starts.keys().next()).cloned();
        let Some(start) = whole
            .get(found)
            .map(|manifest| manifest.start())
            .or_else(any)
        else {
            break;
        };
        line.push((start.clone(), found.clone()));
        end = start;
    }
    line.reverse();
    let mut start = latest;
    while let Some((end, _)) = pieces
        .iter()
        .rfind(|(_, starts)| starts.contains_key(&start))
    {
        line.push((std::mem::replace(&mut start, end.clone()), end.clone()));
    }
    line
}

impl Backup {
    /// Whether this backup has the event with this position and hash, and so all before it.
    pub(super) fn contains(&self, end: &End) -> bool {
        let index = self
            .manifests
            .partition_point(|manifest| manifest.position < end.0);
        match self.manifests.get(index) {
            None => false,
            Some(manifest) if manifest.position == end.0 => manifest.chain_hash == end.1,
            Some(_) => self
                .peek(end.0)
                .is_ok_and(|event| hex(&event.hash) == end.1),
        }
    }

    /// What the folder holds beyond this backup, as sentences.
    pub fn left_out(&self) -> Vec<String> {
        let (folder, pieces) = match self.folder.pieces() {
            Ok(pieces) => (&self.folder, pieces),
            Err(error) => return vec![error.to_string()],
        };
        let continued: BTreeSet<_> = folder
            .manifests()
            .map(|manifest| manifest.start())
            .collect();
        let latest = folder.latest().map(|latest| latest.end());
        let mut notes = Vec::new();
        for (end, starts) in &pieces {
            let is_continued = continued.contains(end) && Some(end) != latest.as_ref();
            // Nothing shows whose events are before a gap.
            let is_skipped = self.last_skipped().is_some_and(|(last, _)| end.0 <= last);
            if is_continued || is_skipped || self.contains(end) {
                continue;
            }
            let position = end.0;
            let file = starts
                .values()
                .flatten()
                .next()
                .cloned()
                .unwrap_or_default();
            notes.push(
                match folder
                    .by_end
                    .get(end)
                    .and_then(|manifests| manifests.last())
                {
                    Some(last) if Some(end) == latest.as_ref() => {
                        format!(
                            "the latest backup is {}, which ends with event {position}",
                            last.name
                        )
                    }
                    Some(last) => format!(
                        "{} ends with event {position} of another history",
                        last.name
                    ),
                    None => {
                        format!("{file} ends with event {position}, but has no intact manifest")
                    }
                },
            );
        }
        let damaged = self.damaged_later();
        notes.extend(damaged.map(|name| format!("{name} is incomplete or damaged")));
        notes
    }

    /// The names of damaged manifests that seem to have more events than this backup.
    pub fn damaged_later(&self) -> impl Iterator<Item = &String> {
        let is_later = |name: &&String| position_in_name(name) > Some(self.manifest().position);
        self.folder.damaged.iter().filter(is_later)
    }

    /// [`Self::visit_later`] with the present files. If the leader has deleted some meanwhile, the search begins again with
    /// another copy of `start`.
    pub(crate) fn search_later<T: Clone>(
        &self,
        position: u64,
        hash: &Hash,
        start: &T,
        visit: impl Fn(&mut T, Branch, &StoredEvent) -> io::Result<()>,
    ) -> io::Result<(T, Unread)> {
        if let Some(earlier) = self.reaching(position)? {
            return earlier.search_later(position, hash, start, visit);
        }
        let (mut backup, mut before) = (self.listed_again()?, Unread::new());
        for _ in 0..SEARCHES_MAX {
            let mut found = start.clone();
            let unread = backup.visit_later(position, hash, |branch, event| {
                visit(&mut found, branch, event)
            })?;
            // Real damage stays the same, however many files the leader adds.
            if unread.is_empty() || unread == before {
                return Ok((found, unread));
            }
            let again = backup.listed_again()?;
            if again.folder.files == backup.folder.files {
                return Ok((found, unread));
            }
            (backup, before) = (again, unread);
        }
        Err(io::Error::other(format!(
            "{} kept changing during the search for later erasures; hint: try again, or restore from a copy of it",
            self.folder.store.locate("")
        )))
    }

    /// Visit what the folder knows beyond one event of this backup. If the latest backup lacks this event, all its events
    /// are visited. Fails only on an outage.
    pub(super) fn visit_later(
        &self,
        position: u64,
        hash: &Hash,
        mut visit: impl FnMut(Branch, &StoredEvent) -> io::Result<()>,
    ) -> io::Result<Unread> {
        let (folder, pieces) = (&self.folder, self.folder.pieces()?);
        let latest = folder.latest().unwrap_or(self.manifest());
        // A cluster that was founded again with the same id knows nothing about the users and subjects of this one.
        let founding = |backup: &Self| {
            backup
                .history()
                .ok()
                .map(|history| history.founding().to_owned())
        };
        let other = Self::with(folder.clone(), latest.clone()).ok();
        let foundings = other.as_ref().and_then(founding).zip(founding(self));
        let latest = match foundings {
            Some((other, own)) if other != own => self.manifest(),
            _ => latest,
        };
        let line = line_through(&pieces, &folder.whole(), latest.end());
        let has_event = |(start, end): &(End, End)| {
            let read = |name: &String| folder.segment(name)?.events(position, 1, 0);
            let mut events = pieces[end][start].iter().flat_map(read).flatten();
            self.contains(end) || (start.0 < position && events.any(|event| event.hash == *hash))
        };
        let is_ancestor = line
            .iter()
            .filter(|(_, end)| end.0 >= position)
            .any(has_event);
        let mut done = if is_ancestor { position } else { 0 };
        let mut unread = Vec::new();
        for (start, end) in &line {
            if end.0 <= done {
                continue;
            }
            if start.0 > done {
                unread.push(format!("no file has events {} to {}", done + 1, start.0));
            }
            let result = folder.visit(&pieces[end][start], done, |event| {
                visit(Branch::Latest, event)
            });
            unread.extend(unless_outage(result)?.err().map(|error| error.to_string()));
            done = end.0;
        }
        let beyond = pieces
            .keys()
            .filter(|end| end.0 > done && !folder.by_end.contains_key(end));
        if let Some(end) = beyond.max() {
            unread.push(format!(
                "no manifest says where the events up to {} belong",
                end.0
            ));
        }
        let mut unread: Vec<_> = unread
            .into_iter()
            .map(|reason| (Branch::Latest, reason))
            .collect();
        let own = self.history().ok();
        let on_line: BTreeSet<_> = line.iter().map(|(_, end)| end).collect();
        for (end, starts) in pieces.iter().filter(|(end, _)| !on_line.contains(end)) {
            // What a copy has erased still exists here.
            let mut writers = folder.by_end.get(end).into_iter().flatten();
            let is_foreign = writers.any(|manifest| {
                let lines = manifest.history.as_ref().zip(own.as_ref());
                lines.is_some_and(|(other, own)| !own.descends_from(&other.line))
            });
            let is_read = (end.0 <= position && self.contains(end))
                || other
                    .as_ref()
                    .is_some_and(|other| other.manifest() == latest && other.contains(end));
            if !is_foreign && !is_read {
                for names in starts.values() {
                    let result = folder.visit(names, 0, |event| visit(Branch::Other, event));
                    let damage = unless_outage(result)?.err();
                    unread.extend(damage.map(|error| (Branch::Other, error.to_string())));
                }
            }
        }
        Ok(unread)
    }
}
