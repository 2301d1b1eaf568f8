//! Adds index files to the segments of an archive. Nodes drop events only into indexed segments, and read them from there.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::time::{Duration, Instant};

use super::{Leader, Round};
use crate::backup::file::open;
use crate::backup::run::is_unreadable;
use crate::backup::{Manifest, Points, Run};
use crate::segment::{IndexContent, IndexName};

/// Index each file up to a segment. If that takes longer than the interval, the next round continues.
pub(super) fn write(
    run: &mut Run<'_>,
    leader: &dyn Leader,
    segment: &Manifest,
    round: &mut Round,
) -> io::Result<()> {
    let deadline = Instant::now() + Duration::from_secs(run.origin.interval_s);
    let chain = run.folder.chain(segment).map_err(|defect| defect.error)?;
    let (chain, mut files) = (Vec::from_iter(chain.into_iter().cloned()), Vec::new());
    for file in &chain {
        // The `snakepit backup` of earlier releases continues tails, but no node may depend on one.
        let is_lasting = |copy: &&Manifest| !copy.is_tail && copy.first == file.first;
        let mut copies = run.folder.by_end[&file.end()].iter();
        if !copies.any(|copy| is_lasting(&copy)) {
            run.copy(run.folder.before(file).cloned(), file.position, None, false)?;
        }
        // Only the nodes find out which copy is intact, if a file was repaired.
        let copies = run.folder.by_end[&file.end()].iter().filter(is_lasting);
        files.extend(copies.map(|copy| (copy.clone(), true)));
    }
    // Files that were copied from another backup may have lost events.
    let gaps = run.folder.gaps().into_iter().map(|gap| gap.first);
    if let Some(lost) = gaps.chain(leader.lost().iter().map(|it| it.first)).min() {
        let others = run.folder.manifests();
        let others = others.filter(|file| !file.is_tail && file.position >= lost);
        files.extend(others.map(|file| (file.clone(), false)));
    }
    let names = IndexName::all(&run.folder.files).into_iter();
    let mut indexed: BTreeSet<_> = names.map(|name| name.segment).collect();
    let mut has_written = false;
    for (file, is_own) in files {
        if run.folder.check_size(&file).is_ok() && indexed.insert(file.file.clone()) {
            if has_written && Instant::now() > deadline {
                round.is_behind = true;
                break;
            }
            match write_one(run, is_own.then_some(leader), &file) {
                // Nodes report the damage if they need these events.
                Err(error) if error.kind() == ErrorKind::InvalidData => {
                    tracing::debug!(%error, "a damaged segment gets no index");
                }
                written => has_written |= written.map(|()| true)?,
            }
        }
    }
    Ok(())
}

/// Index a file from the events of the leader, or else from its own.
fn write_one(run: &Run<'_>, leader: Option<&dyn Leader>, file: &Manifest) -> io::Result<()> {
    let (store, first, last) = (&run.folder.store, file.first, file.position);
    let previous = blake3::Hash::from_hex(&file.previous_hash);
    let previous = previous.map_err(io::Error::other)?.into();
    let own = leader.map(|leader| IndexContent::of(previous, leader.events(first, last)));
    let content = match own.filter(|own| !own.as_ref().is_err_and(is_unreadable)) {
        // Damage in the leader's own data must not pass for that of the file.
        Some(own) => own.map_err(io::Error::other),
        None => IndexContent::of(previous, open(store, file)?.iter()),
    };
    let points = |id: &str| leader.map_or(Ok(Points::new()), |it| it.points(id, first, last));
    content?.write(store, (&file.file, file.bytes), points)
}
