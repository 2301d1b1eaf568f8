//! Begins the data directory of a node with the events of a backup, or of old data directories.

mod destinations;
mod keys;
mod old_cluster;
mod owner;
mod rehearsal;
mod removal;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use snakepit_bucket::{is_backup, is_url, open_for_command, real_path};
use snakepit_client::Moment;
use snakepit_config::Settings;
use snakepit_evidence::bases::warn_skipped;
use snakepit_evidence::removal::remark;
use snakepit_evidence::source::{backup_at, data_dirs, warn_left_out};
use snakepit_keys::KeyStore;
use snakepit_machine::wording::without_hint;
use snakepit_report::format::{counted, time, without_fraction};
use snakepit_report::notes::Progress;
use snakepit_report::{Error, Notes, Result, tell};
use snakepit_storage::DataDir;
use snakepit_storage::file_store::Opener;
use snakepit_storage::restore::{
    self, FirstNode, Purpose, RestoreOptions, RestoreSource, Restored, Step, StoppedNodes,
};

pub use self::owner::FileOwner;
pub use self::rehearsal::rehearse;
pub use self::removal::{OldHistory, RemovalReport};

/// Maximum number of names in a note. The JSON output has all.
const NAMES_MAX: usize = 20;

/// An open source of events.
pub struct OldEvents {
    /// The backup, or the stopped nodes.
    pub events: RestoreSource,
    /// The moment of a backup.
    pub moment: Option<String>,
    /// Folders with the keys of the old nodes.
    keys: Vec<PathBuf>,
    /// Where the source's files are, without symbolic links.
    places: Vec<PathBuf>,
}

impl OldEvents {
    /// Open a backup, or the data directories of stopped nodes. They may be in the directory of a local cluster. `at`
    /// is the moment to restore, which selects among the histories of a backup.
    pub fn open(paths: &[PathBuf], at: Option<Moment>, notes: Notes) -> Result<Self> {
        if let Some(path) = paths.iter().find(|path| is_backup(path)) {
            snakepit_bucket::open(path).map_err(Error::usage)?;
            if paths.len() > 1 {
                return Err(Error::usage(format!(
                    "{} is a backup, which cannot be combined with other sources; hint: pass it as the only source",
                    path.display()
                )));
            }
            let backup = backup_at(path, at.unwrap_or(Moment::Now), notes)?;
            warn_left_out(&backup, notes);
            let place = PathBuf::from(backup.folder().store().locate(""));
            return Ok(Self {
                moment: Some(backup.manifest().time.clone()),
                events: RestoreSource::Backup(backup),
                keys: Vec::new(),
                places: vec![if is_url(&place) {
                    place
                } else {
                    real_path(&place)
                }],
            });
        }
        let dirs = paths.iter().map(|path| data_dirs(path));
        let dirs = dirs.collect::<Result<Vec<_>>>()?.concat();
        dirs.iter().try_for_each(|dir| check_no_node_inside(dir))?;
        let nodes = StoppedNodes::open(&dirs).map_err(Error::failed)?;
        let opener: Opener = Arc::new(open_for_command);
        Ok(Self {
            events: RestoreSource::Nodes(nodes.with_opener(&opener)),
            moment: None,
            keys: dirs.iter().map(|dir| DataDir::new(dir).keys()).collect(),
            places: destinations::real_directories(paths, &dirs),
        })
    }

    fn is_one_off_backup(&self) -> bool {
        matches!(&self.events, RestoreSource::Backup(backup) if backup.manifest().interval_s == 0)
    }
}

/// `mv data old` puts the current data inside an `old` that already exists. Restoring the outer one would lose it.
fn check_no_node_inside(dir: &Path) -> Result {
    let has_node = |dir: &Path| DataDir::new(dir).identity().exists();
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let mut folders = entries.map(|entry| entry.path());
    match folders.find(|folder| has_node(dir) && has_node(folder)) {
        None => Ok(()),
        Some(inner) => Err(Error::failed(format!(
            "the data directory {} contains another one, {}, which may have later writes",
            dir.display(),
            inner.display()
        ))
        .hint("move the inner one out, and restore from the one that ran last")),
    }
}

/// What to restore.
#[derive(Debug, Default)]
pub struct RestorePlan {
    /// The last moment to restore; `None` for all events.
    pub at: Option<Moment>,
    /// A folder with copies of keys.
    pub keys: Option<PathBuf>,
    /// Whether to remove the pools of the cluster.
    pub without_pools: bool,
    /// Whether the restored cluster replaces the old one.
    pub purpose: Purpose,
    /// The old history to remove.
    pub remove: Option<OldHistory>,
}

impl RestorePlan {
    /// Restore into the data directory of the node with these settings.
    pub async fn run(
        self,
        source: OldEvents,
        settings: Settings,
        notes: Notes,
    ) -> Result<Restored> {
        let remove = self
            .remove
            .as_ref()
            .map(|it| it.scope(&source.events, notes));
        if remove.is_some() {
            let (settings, sources) = (settings.clone(), source.places.clone());
            let check = move || destinations::check(&settings, &sources, notes);
            tokio::task::spawn_blocking(check)
                .await
                .map_err(Error::failed)??;
        }
        let options = RestoreOptions {
            until: self.at.and_then(until),
            without_pools: self.without_pools,
            purpose: old_cluster::check(&source.events, &settings, self.purpose, notes).await?,
            erased: keys::erased(self.keys.as_deref(), &source.events)?,
            leaves_events: settings.archive.local_bytes_max > 0,
            remove,
        };
        if let (Some(restore::Moment::TimeMs(time_ms)), Some(end)) = (options.until, &source.moment)
            && time(time_ms) > *end
        {
            let end = without_fraction(end);
            tell!(
                notes,
                "warning: the backup ends at {end}, before the time given with --at; later writes are missing"
            );
        }
        let (is_backup, leaves_events) = (source.moment.is_some(), options.leaves_events);
        let (archive, is_one_off) = (settings.archive.url.clone(), source.is_one_off_backup());
        let place = match &source.events {
            RestoreSource::Backup(backup) => backup.folder().store().locate(""),
            RestoreSource::Nodes(_) => "the old cluster's archive".into(),
        };
        let work = tokio::task::spawn_blocking(move || {
            self.run_blocking(source, &settings, options, notes)
        });
        let restored = work.await.map_err(Error::failed)??;
        report(&restored, (is_backup, is_one_off), notes);
        if restored.in_archive > 0 && !leaves_events {
            tell!(
                notes,
                "warning: the events up to {} stay in {place}, because not all of them can be copied\nhint: keep it, and let every node read it",
                restored.in_archive
            );
        } else if restored.in_archive > 0 {
            tell!(
                notes,
                "warning: the events up to {} stay in {place}, because archive.local_bytes_max is set\nhint: keep it, and let every node read it; for a cluster that has all its events, restore without this setting",
                restored.in_archive
            );
        }
        if restored.replaces && !archive.is_empty() && restored.rewrite.is_none() {
            tell!(
                notes,
                "warning: the restored cluster will take over the archive in {archive}, and the old one can then no longer upload there\nhint: if this is a drill, don't start the node; delete the new data directory, and restore again with --copy"
            );
        }
        Ok(restored)
    }

    /// Restore into a temporary directory and delete it again, unless `interrupted` ends first.
    pub async fn dry_run(
        self,
        source: OldEvents,
        interrupted: impl Future<Output = ()>,
        notes: Notes,
    ) -> Result<Restored> {
        let options = RestoreOptions {
            until: self.at.and_then(until),
            without_pools: self.without_pools,
            purpose: Purpose::Copy,
            erased: keys::erased(self.keys.as_deref(), &source.events)?,
            leaves_events: false,
            remove: self.remove.map(|it| it.scope(&source.events, notes)),
        };
        let kind = (source.moment.is_some(), source.is_one_off_backup());
        let source = source.events;
        let cluster_id = source.cluster_id().to_owned();
        let work = move |node: &FirstNode, proceed: &rehearsal::Proceed<'_>| {
            let mut progress = progress(source.position(), notes);
            restore::restore(&source, node, options, &mut |step, _| {
                progress(step);
                proceed()
            })
        };
        let restored = rehearsal::on_temporary_node(cluster_id, work, interrupted).await?;
        // No jobs are paused, and no keys were read.
        let told = Restored {
            open_jobs: 0,
            schedules: 0,
            ..restored.clone()
        };
        report(&told, kind, notes);
        Ok(restored)
    }

    fn run_blocking(
        self,
        source: OldEvents,
        settings: &Settings,
        options: RestoreOptions,
        notes: Notes,
    ) -> Result<Restored> {
        let node = FirstNode {
            dir: settings.node.data_dir.clone(),
            cluster_id: settings.node.cluster_id.clone(),
            id: settings.node.id,
            address: settings.address(""),
            machine_version: u32::try_from(settings.raft.machine_version_max).unwrap_or(u32::MAX),
        };
        let owner = FileOwner::of(&node.dir);
        let folders: Vec<_> = source.keys.into_iter().chain(self.keys.clone()).collect();
        let mut without_keys = Vec::new();
        let mut progress = progress(source.events.position(), notes);
        let restored = restore::restore(&source.events, &node, options, &mut |step, state| {
            match (step, &self.keys) {
                // This may fail, so it comes before the long part.
                (Step::Opened, keys) => {
                    let target = &settings.audit.signing_key;
                    keys::restore_signing_key(
                        keys.as_deref(),
                        &source.events,
                        target,
                        owner,
                        notes,
                    )?;
                }
                // Now it is certain which subjects are erased.
                (Step::Recorded, _) => {
                    let store = KeyStore::open(&node.dir)?;
                    without_keys = keys::find_all(&folders, state, |keys| store.put_all(keys))?;
                }
                (step, _) => progress(step),
            }
            Ok(())
        });
        let mut restored = restored.map_err(Error::failed)?;
        if let Some(rewrite) = &mut restored.rewrite {
            rewrite.old_copies = source.places;
        }
        if let Some(owner) = owner {
            owner.give(&node.dir, notes);
        }
        Ok(Restored {
            without_keys,
            ..restored
        })
    }
}

/// Say what differs from the restored moment, and what is missing.
fn report(restored: &Restored, (is_backup, is_one_off): (bool, bool), notes: Notes) {
    if !restored.gaps.is_empty() {
        let gaps = restored.gaps.iter();
        let gaps = Vec::from_iter(gaps.map(|(first, last)| format!("{first} to {last}")));
        tell!(
            notes,
            "warning: the events {} are lost, because files of the backup are missing or damaged; the live data is complete, but reads of these events will fail\nhint: if another copy has these files, put them back and restore again; otherwise delete the damaged files, start the node, and run `snakepit backup URL --accept-loss`",
            gaps.join(", ")
        );
    } else if restored.lost > 0 {
        tell!(
            notes,
            "warning: the backup begins with a base, so the restored cluster lacks the history up to event {}",
            restored.lost
        );
    }
    if restored.rewrite.is_none()
        && let Some(remark) = remark(&restored.removals)
    {
        tell!(
            notes,
            "{remark} from the source, and the restored log says so too"
        );
    }
    if restored.left_out > 0 {
        tell!(
            notes,
            "left out: {}",
            counted(restored.left_out, "later event")
        );
    }
    if restored.left_out_before > 0 {
        tell!(
            notes,
            "warning: this is the state of {}, because an earlier restore went back to that time and left out {}\nhint: if you need some of those, restore from a backup or the data directories of the cluster before that restore",
            time(restored.time_ms),
            counted(restored.left_out_before, "later event")
        );
    }
    if !restored.erased.is_empty() {
        tell!(
            notes,
            "erased again: subjects {}",
            some_of(&restored.erased)
        );
    }
    if !restored.users.is_empty() {
        tell!(
            notes,
            "kept as at the end of the source, not rolled back to the restore point: users {}",
            some_of(&restored.users)
        );
    }
    if restored.open_jobs > 0 {
        tell!(
            notes,
            "warning: jobs are paused, because the old cluster may have run the {} since the restore point\nhint: check `snakepit job ls`, cancel any that must not run again, then run `snakepit job resume`",
            counted(restored.open_jobs, "open job")
        );
    }
    if restored.schedules > 0 {
        tell!(
            notes,
            "warning: jobs are paused, because the old cluster may have run the {} since the restore point\nhint: `snakepit doctor` names those that are due; pause any that must not run again, then run `snakepit job resume`",
            counted(restored.schedules, "schedule")
        );
    }
    for dir in &restored.shortened_logs {
        tell!(
            notes,
            "warning: the Raft log in {} has lost synced writes, so that directory doesn't count towards a majority",
            dir.display()
        );
    }
    // Nobody expects a one-off backup to have later writes.
    if restored.may_lack_writes && is_backup && !is_one_off {
        tell!(
            notes,
            "warning: the source is a continuous backup, which ends with event {} of {}; if the cluster accepted writes after its last upload, they are missing",
            restored.events,
            time(restored.time_ms)
        );
    } else if restored.may_lack_writes && !is_backup {
        tell!(
            notes,
            "warning: the latest writes may be missing, because the sources do not include a majority of the data directories with complete logs\nhint: if you have other data directories, pass them too; if a backup is more recent, restore that instead"
        );
    }
    for reason in &restored.unread {
        tell!(
            notes,
            "warning: later subject erasures and user changes may have been undone, because {}\nhint: check `snakepit subject ls` and `snakepit user ls` before clients connect",
            without_hint(reason)
        );
    }
    if !restored.without_keys.is_empty() {
        tell!(
            notes,
            "warning: the sealed values of {} subjects cannot be read, because their keys are missing: {}\nhint: delete the new data directory, and restore again with --keys set to the directory written by `snakepit backup --keys`",
            restored.without_keys.len(),
            some_of(&restored.without_keys)
        );
    }
}

/// The first names of a list.
fn some_of<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let mut names = names.into_iter();
    let shown: Vec<_> = names
        .by_ref()
        .take(NAMES_MAX)
        .map(|name| format!("{name:?}"))
        .collect();
    match names.count() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn until(moment: Moment) -> Option<restore::Moment> {
    match moment {
        Moment::Position(position) => Some(restore::Moment::Position(position)),
        Moment::TimeMs(time_ms) => Some(restore::Moment::TimeMs(time_ms)),
        Moment::Now => None,
    }
}

/// A function that gets the steps of a replay up to `last`, and tells about them if it takes long.
fn progress(last: u64, notes: Notes) -> impl FnMut(Step) {
    let mut progress = Progress::new(notes);
    move |step| match step {
        Step::BaseRead(bytes) => progress.base(bytes),
        Step::BaseSkipped(reason) => warn_skipped(&reason, notes),
        Step::Damaged(reason) => tell!(
            notes,
            "warning: starting from a later base, because {}",
            without_hint(&reason)
        ),
        Step::IndexesRead(count) => progress.indexes(count),
        Step::Searched(position) => progress.events("searched for erasures in", position, last),
        Step::Scanned(position) => progress.events("searched for old history in", position, last),
        Step::Rewritten(position) => progress.events("rewrote", position, last),
        Step::Loaded(position) => progress.events("replayed", position, last),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_with_another_data_directory_inside_is_refused() {
        let old = tempfile::tempdir().unwrap();
        for dir in [old.path().to_owned(), old.path().join("data")] {
            check_no_node_inside(old.path()).unwrap();
            std::fs::create_dir_all(&dir).unwrap();
            std::fs::write(DataDir::new(&dir).identity(), "{}").unwrap();
        }
        let opened = OldEvents::open(&[old.path().to_owned()], None, |_| {});
        let error = opened.err().unwrap().to_string();
        assert!(error.contains("contains another one"), "{error}");
    }
}
