//! Checks that a cluster with removed history keeps its files apart from the old ones, which the operator deletes next.

use std::path::{Path, PathBuf};

use snakepit_bucket::{check_not_nested, has_events, is_url, real_path};
use snakepit_config::Settings;
use snakepit_machine::wording::without_hint;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::DataDir;

/// The directories that hold the files of stopped nodes. Deleting a symbolic link would leave them, so these are its targets.
pub(super) fn real_directories(sources: &[PathBuf], data_dirs: &[PathBuf]) -> Vec<PathBuf> {
    let parts = data_dirs.iter().map(DataDir::new);
    let parts = parts.flat_map(|it| {
        [
            it.raft(),
            it.state(),
            it.snapshots(),
            it.archive(),
            it.keys(),
        ]
    });
    let all = sources.iter().chain(data_dirs).cloned().chain(parts);
    let mut real = Vec::from_iter(all.map(|path| real_path(&path)));
    real.sort();
    real.dedup_by(|inner, outer| inner.starts_with(outer));
    real
}

/// Check the settings of the new node against the sources of the restore, and against other logs.
pub(super) fn check(settings: &Settings, sources: &[PathBuf], notes: Notes) -> Result {
    let own_archive = DataDir::new(&settings.node.data_dir).archive();
    let archives = [
        ("archive.url", Path::new(&settings.archive.url)),
        ("audit.archive_dir", &settings.audit.archive_dir),
        ("node.data_dir", &own_archive),
    ];
    let files: [(&str, &Path); 6] = [
        ("node.data_dir", &settings.node.data_dir),
        ("node.key", &settings.node.key),
        ("audit.signing_key", &settings.audit.signing_key),
        ("audit.checkpoint_dir", &settings.audit.checkpoint_dir),
        ("listen.certificate", &settings.listen.certificate),
        ("listen.certificate_key", &settings.listen.certificate_key),
    ];
    let is_set = |(_, place): &(&str, &Path)| !place.as_os_str().is_empty();
    for (setting, place) in files.into_iter().chain(archives).filter(is_set) {
        check_outside(setting, place, sources)?;
    }
    let mut archives = archives.into_iter().filter(is_set);
    archives.try_for_each(|(setting, place)| check_new(setting, place, notes))
}

fn check_outside(setting: &str, place: &Path, sources: &[PathBuf]) -> Result {
    let contains = |source: &&PathBuf| real_path(place).starts_with(source);
    match sources.iter().find(contains).filter(|_| !is_url(place)) {
        None => Ok(()),
        Some(source) => Err(failed!(
            "{setting} is {}, which is inside the source {}, and would be deleted with it",
            place.display(),
            source.display()
        )
        .hint("choose a place outside the source; nothing was restored")),
    }
}

/// Nodes would refuse an archive with another log, and delete old segments.
fn check_new(setting: &str, place: &Path, notes: Notes) -> Result {
    let shown = place.display();
    let hint =
        format!("set {setting} to a new, empty place beside the old one; nothing was restored");
    match has_events(place) {
        Ok(false) => check_not_nested(place)
            .map_err(|error| Error::failed(without_hint(&error.to_string())).hint(hint)),
        Ok(true) => Err(failed!(
            "{shown} already has events, which the rewritten log must not be mixed with"
        )
        .hint(hint)),
        Err(error) => {
            tell!(
                notes,
                "warning: cannot check that {shown} is empty: {}\nhint: {setting} must not name the old cluster's place, or one inside it",
                without_hint(&error.to_string())
            );
            Ok(())
        }
    }
}
