//! `snakepit restore`: begins a cluster with the events of a backup, or of old data directories.

mod keys;
mod old_cluster;
mod owner;
mod rehearsal;
mod signing_key;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::json;
use snakepit_client::Moment;
use snakepit_node::config::{Flags, Settings, environment};
use snakepit_node::subject_keys::KeyStore;
use snakepit_storage::backup::is_backup;
use snakepit_storage::restore::{
    self, FirstNode, Purpose, RestoreOptions, Restored, Source, Step, StoppedNodes,
};
use snakepit_storage::{Backup, DataDir};

use self::owner::Owner;
pub(crate) use self::rehearsal::rehearse;
use crate::log::MomentArg;
use crate::log::source::{data_dirs, open_backup};
use crate::output::{counted, time, without_fraction, without_hint};
use crate::{CliError, Context, Result, note};

/// Maximum number of names in a note. The JSON output has all.
const NAMES_MAX: usize = 20;
/// Time between two notes about the progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Folder with backups, or the manifest of one; or data directories of stopped nodes. A majority of the nodes has all
    /// acknowledged writes
    #[arg(required = true, value_name = "SOURCE")]
    sources: Vec<PathBuf>,
    /// Settings file of the first node of the restored cluster. Its data directory must be empty [default: only the
    /// variables SNAKEPIT_*]
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Make a copy for tests. It does not replace the old cluster, whose nodes and clients are not affected
    #[arg(long)]
    copy: bool,
    /// Leave out everything after this moment: a position in the log, or a time such as 2026-11-26T12:00:00Z
    #[arg(long, value_name = "POSITION|TIME")]
    at: Option<MomentArg>,
    /// Folder with the copies of keys that `snakepit backup --keys` has made
    #[arg(long, value_name = "DIR")]
    keys: Option<PathBuf>,
    /// 0 removes the pools of the cluster, so that none of their workers starts [default: keep the pools]
    #[arg(long, value_parser = clap::value_parser!(u32).range(0..=0), value_name = "0")]
    workers: Option<u32>,
}

pub(crate) async fn run(context: &Context, args: Args) -> Result {
    let flags = Flags {
        config: args.config,
        ..Flags::default()
    };
    let settings = Settings::load(&flags, environment()).map_err(CliError::usage)?;
    let source = Opened::open(&args.sources)?;
    let cluster_id = settings.node.cluster_id.clone();
    let moment = source.moment.clone().filter(|_| args.at.is_none());
    let plan = Plan {
        at: args.at,
        keys: args.keys,
        without_pools: args.workers.is_some(),
        purpose: if args.copy {
            Purpose::Copy
        } else {
            Purpose::Replace
        },
    };
    let restored = plan.run(source, settings).await?;
    let moment = moment.unwrap_or_else(|| time(restored.time_ms));
    let sentence = format!(
        "restored cluster {cluster_id} as it was at {}: {} events, {} sessions",
        without_fraction(&moment),
        restored.events,
        restored.sessions
    );
    context.done(
        &sentence,
        &json!({
            "cluster_id": cluster_id,
            "time": moment,
            "events": restored.events,
            "sessions": restored.sessions,
            "left_out": restored.left_out,
            "may_lack_writes": restored.may_lack_writes,
            "replaces": restored.replaces,
            "erased": restored.erased,
            "users": restored.users,
        }),
    )?;
    if restored.replaces {
        note!(
            "the nodes of the old cluster must never start again: move their data directories away"
        );
    } else {
        note!("this is a copy: it does not replace the old cluster, and stops none of its nodes");
    }
    note!(
        "hint: start this node; start the others with empty data directories, and add them with `snakepit cluster add`"
    );
    Ok(())
}

/// Load the settings of a node in the same way as the node.
pub(crate) fn load_settings(path: &Path) -> Result<Settings> {
    let flags = Flags {
        config: Some(path.to_owned()),
        ..Flags::default()
    };
    Settings::load(&flags, environment()).map_err(CliError::usage)
}

/// An open source of events.
pub(crate) struct Opened {
    pub events: Source,
    /// The moment of a backup.
    moment: Option<String>,
    /// Folders with the keys of the old nodes.
    keys: Vec<PathBuf>,
}

impl Opened {
    /// Open a backup, or the data directories of stopped nodes. They may be in the directory of a local cluster.
    pub fn open(paths: &[PathBuf]) -> Result<Self> {
        if let Some(path) = paths.iter().find(|path| is_backup(path)) {
            if paths.len() > 1 {
                return Err(CliError::usage(format!(
                    "{} is a backup, which cannot be combined with other sources; hint: name only this one",
                    path.display()
                )));
            }
            let backup = open_backup(path)?;
            warn_left_out(&backup);
            return Ok(Self {
                moment: Some(backup.manifest().time.clone()),
                events: Source::Backup(backup),
                keys: Vec::new(),
            });
        }
        let dirs = paths.iter().map(|path| data_dirs(path));
        let dirs = dirs.collect::<Result<Vec<_>>>()?.concat();
        Ok(Self {
            events: Source::Nodes(StoppedNodes::open(&dirs).map_err(CliError::failed)?),
            moment: None,
            keys: dirs.iter().map(|dir| DataDir::new(dir).keys()).collect(),
        })
    }
}

/// What to restore.
#[derive(Debug, Default)]
pub(crate) struct Plan {
    pub at: Option<MomentArg>,
    pub keys: Option<PathBuf>,
    pub without_pools: bool,
    pub purpose: Purpose,
}

impl Plan {
    /// Restore into the data directory of the node with these settings.
    pub async fn run(self, source: Opened, settings: Settings) -> Result<Restored> {
        let options = RestoreOptions {
            until: self.at.map(|moment| until(moment.0)).transpose()?,
            without_pools: self.without_pools,
            purpose: old_cluster::check(&source.events, &settings, self.purpose).await?,
            erased: keys::erased(self.keys.as_deref(), &source.events)?,
        };
        if let (Some(restore::Moment::TimeMs(time_ms)), Some(end)) = (options.until, &source.moment)
            && time(time_ms) > *end
        {
            let end = without_fraction(end);
            note!(
                "warning: the backup ends at {end}, before the time of --at; later writes are missing"
            );
        }
        let work =
            tokio::task::spawn_blocking(move || self.run_blocking(source, &settings, options));
        let (restored, missing_keys) = work.await.map_err(CliError::failed)??;
        report(&restored, missing_keys);
        Ok(restored)
    }

    /// Also returns the number of subjects whose keys are missing.
    fn run_blocking(
        self,
        source: Opened,
        settings: &Settings,
        options: RestoreOptions,
    ) -> Result<(Restored, u64)> {
        let node = FirstNode {
            dir: settings.node.data_dir.clone(),
            cluster_id: settings.node.cluster_id.clone(),
            id: settings.node.id,
            address: settings.address(""),
            machine_version: u32::try_from(settings.raft.machine_version_max).unwrap_or(u32::MAX),
        };
        let owner = Owner::of(&node.dir);
        let folders: Vec<_> = source.keys.into_iter().chain(self.keys.clone()).collect();
        let mut missing_keys = 0;
        let mut progress = Progress::new(source.events.position());
        let restored = restore::restore(&source.events, &node, options, &mut |step, state| {
            match (step, &self.keys) {
                // This may fail, so it comes before the long part.
                (Step::Opened, keys) => {
                    let target = &settings.audit.signing_key;
                    signing_key::provide(keys.as_deref(), &source.events, target, owner)?;
                }
                (Step::Loaded(position), _) => progress.show(position),
                // Now it is certain which subjects are erased.
                (Step::Recorded, _) => {
                    let store = KeyStore::open(&node.dir)?;
                    missing_keys = keys::find_all(&folders, state, |keys| store.put_all(keys))?;
                }
                _ => {}
            }
            Ok(())
        });
        let restored = restored.map_err(CliError::failed)?;
        if let Some(owner) = owner {
            owner.give(&node.dir);
        }
        Ok((restored, missing_keys))
    }
}

/// Say what a folder holds beyond a backup.
pub(crate) fn warn_left_out(backup: &Backup) {
    let notes = backup.left_out();
    if !notes.is_empty() {
        let name = &backup.manifest().name;
        note!("warning: this is the backup {name}, and its folder has events that it leaves out:");
        for text in notes {
            note!("  {text}");
        }
        note!(
            "hint: `snakepit backup --list` shows all backups; name a manifest to use another one"
        );
    }
}

/// Say what differs from the restored moment, and what is missing.
fn report(restored: &Restored, missing_keys: u64) {
    if restored.left_out > 0 {
        note!("left out: {}", counted(restored.left_out, "later event"));
    }
    if !restored.erased.is_empty() {
        note!("erased again: subjects {}", some_of(&restored.erased));
    }
    if !restored.users.is_empty() {
        note!(
            "as at the end of the source, and not as at the restored moment: users {}",
            some_of(&restored.users)
        );
    }
    if restored.may_lack_writes {
        note!(
            "warning: the latest writes may be missing, because this is not a majority of the data directories with their logs\nhint: if there are others, name them too"
        );
    }
    for reason in &restored.unread {
        note!(
            "warning: later erasures of subjects and changes of users may be undone, because {}\nhint: check `snakepit subject ls` and `snakepit user ls` before clients connect",
            without_hint(reason)
        );
    }
    if missing_keys > 0 {
        note!(
            "warning: the sealed values of {missing_keys} subjects cannot be read, because their keys are missing\nhint: delete the new data directory, and restore again with the folder of `snakepit backup --keys` in --keys"
        );
    }
}

/// The first names of a list.
fn some_of(names: &[String]) -> String {
    let shown: Vec<_> = names
        .iter()
        .take(NAMES_MAX)
        .map(|name| format!("{name:?}"))
        .collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}

fn until(moment: Moment) -> Result<restore::Moment> {
    match moment {
        Moment::Position(position) => Ok(restore::Moment::Position(position)),
        Moment::TimeMs(time_ms) => Ok(restore::Moment::TimeMs(time_ms)),
        Moment::Now => Err(CliError::usage("--at names no past moment")),
    }
}

/// Notes about the progress of a long replay.
struct Progress {
    last: u64,
    shown: Instant,
}

impl Progress {
    fn new(last: u64) -> Self {
        let shown = Instant::now();
        Self { last, shown }
    }

    fn show(&mut self, position: u64) {
        if self.shown.elapsed() >= PROGRESS_INTERVAL {
            self.shown = Instant::now();
            note!("replayed {position} of {} events", self.last);
        }
    }
}
