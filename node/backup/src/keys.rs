//! Copies the keys of a node on this machine. They are not in the log, because it must be possible to destroy them.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use snakepit_client::{Subject, clock};
use snakepit_config::Settings;
use snakepit_evidence::checkpoint::SigningKey;
use snakepit_keys::{KeyId, KeyStore};
use snakepit_proto::files::sync_if_supported;
use snakepit_report::format::counted;
use snakepit_report::{Error, Notes, Result, failed, tell};
use snakepit_storage::{History, Identity};
use tokio::time::{Instant, sleep};

use crate::key_copies::{KeyCopies, KeyOwner};
use crate::load_settings;
use crate::source::Original;

/// The settings file of the packaged service.
const DEFAULT_CONFIG: &str = "/etc/snakepit/node.toml";
/// Name of the key that signs checkpoints, among the copies.
pub(crate) const SIGNING_KEY: &str = "signing.key";
/// Maximum time until the node has the key of a new subject.
const KEY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_AFTER: Duration = Duration::from_millis(500);
/// Time until a nightly run must have copied a new key, as in the alert about key backups.
const COPY_WITHIN_MS: u64 = 26 * 3_600_000;

/// The settings of the node that has the keys.
pub(super) fn settings(config: Option<&Path>) -> Result<Settings> {
    load_settings(config.or(Some(Path::new(DEFAULT_CONFIG)))).map_err(|mut error| {
        // The user has not chosen the default file, so its correction would not help.
        error.hint.take_if(|_| config.is_none());
        error.hint("pass the settings file of a node on this machine with --config; a local cluster has one in each node-N directory")
    })
}

/// Copy the keys of all subjects and the signing key, and destroy the copies for erased subjects. Returns the number of
/// subjects that have a key, and when the newest subject was created.
///
/// Unless the cluster `is_owner` of the backup for certain, keys are only added: its erasures may be those of a clone.
pub(super) async fn copy(
    source: &Original,
    settings: &Settings,
    folder: &Path,
    is_owner: bool,
    notes: Notes,
) -> Result<(usize, u64)> {
    let (data_dir, cluster_id) = (&settings.node.data_dir, &source.status.cluster_id);
    let identity = Identity::read(data_dir).map_err(Error::failed)?;
    if identity.is_none_or(|identity| identity.cluster_id != *cluster_id) {
        return Err(failed!(
            "{} is not the data directory of a node of cluster {cluster_id}",
            data_dir.display()
        )
        .hint("pass the settings file of one of its nodes with --config"));
    }
    let history = &source.history;
    let deadline = Instant::now() + KEY_TIMEOUT;
    loop {
        let mut subjects = source.client.list_subjects().await?;
        subjects.retain(|subject| is_owner || subject.erased_ms == 0);
        let copies = KeyCopies::create(folder).map_err(Error::file("open", folder))?;
        let is_foreign = |id| {
            copies
                .owner(id)
                .is_none_or(|owner| owner.line != history.line)
        };
        if history.is_copy && copies.ids().any(is_foreign) {
            let folder = folder.display();
            return Err(failed!(
                "this cluster is a test copy, and {folder} has keys of another cluster"
            )
            .hint("use a new directory"));
        }
        // One subject must not keep the others from being copied or destroyed.
        let (mut missing, mut failure) = (None, None);
        for subject in &subjects {
            match update(&copies, data_dir, subject, history) {
                Ok(true) => {}
                Ok(false) => missing = Some(&subject.name),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        let strangers = erase_namesakes(&copies, &subjects, history);
        let strangers = strangers.map_err(Error::file("destroy a key in", folder))?;
        sync_if_supported(folder).map_err(Error::failed)?;
        match (failure, missing) {
            (Some(failure), _) => return Err(failure),
            (None, None) => {
                if is_owner {
                    warn_about(&strangers, folder, notes);
                    copy_signing_key(&settings.audit.signing_key, folder)?;
                }
                let newest_ms = subjects.iter().map(|subject| subject.created_ms).max();
                return Ok((with_key(&subjects), newest_ms.unwrap_or(0)));
            }
            (None, Some(name)) if Instant::now() >= deadline => {
                return Err(failed!("the node has no key for subject {name}").hint(
                    "see `snakepit cluster status`, and restart the node if it has lost the file; if no node has the key, erase the subject, because its values are lost",
                ));
            }
            (None, Some(_)) => sleep(RETRY_AFTER).await,
        }
    }
}

/// Copy the key of a subject, or destroy the copy if the subject was erased. Returns false if the node does not have the
/// key.
fn update(
    copies: &KeyCopies,
    data_dir: &Path,
    subject: &Subject,
    history: &History,
) -> Result<bool> {
    let (id, name): (KeyId, _) = (
        subject.key_id.parse().map_err(Error::failed)?,
        &subject.name,
    );
    let cannot = |error| failed!("the key of subject {name} cannot be copied: {error}");
    if subject.erased_ms != 0 {
        let erased = copies.erase(&id, name, history);
        erased.map_err(|error| {
            failed!("the key of the erased subject {name} cannot be destroyed: {error}")
        })?;
        return Ok(true);
    }
    if let Some(file) = copies.erasure(&id, history) {
        return Err(
            failed!("subject {name} was erased, but a restore has brought it back").hint(format!(
                "erase it again; to keep it instead, delete {}",
                file.display()
            )),
        );
    }
    let owner = KeyOwner {
        subject: name.clone(),
        founding: history.founding().to_owned(),
        line: history.line.clone(),
    };
    copies.set_owner(&id, &owner).map_err(cannot)?;
    if !copies.has(&id).map_err(cannot)? {
        match KeyStore::read_key(data_dir, &id).map_err(cannot)? {
            Some(key) => copies.put(&key).map_err(cannot)?,
            None => return Ok(false),
        }
    }
    Ok(true)
}

/// A restore may have left out a subject. If one with its name was created again and erased, destroy the earlier key too.
/// Returns the other keys that belong to no subject of the cluster, as their names or ids.
fn erase_namesakes(
    copies: &KeyCopies,
    subjects: &[Subject],
    history: &History,
) -> io::Result<Vec<String>> {
    let known: BTreeSet<_> = subjects
        .iter()
        .map(|subject| subject.key_id.as_str())
        .collect();
    let erased = subjects.iter().filter(|subject| subject.erased_ms != 0);
    let erased: BTreeSet<_> = erased.map(|subject| &subject.name).collect();
    let mut strangers = Vec::new();
    for id in copies.ids().filter(|id| !known.contains(id.as_str())) {
        match copies
            .owner(id)
            .filter(|owner| history.has_founding(&owner.founding))
        {
            Some(owner) if erased.contains(&owner.subject) => {
                copies.erase(id, &owner.subject, history)?
            }
            Some(owner) => strangers.push(format!("{id} of subject {:?}", owner.subject)),
            None => strangers.push(id.to_string()),
        }
    }
    Ok(strangers)
}

fn warn_about(strangers: &[String], folder: &Path, notes: Notes) {
    if let Some(first) = strangers.first() {
        tell!(
            notes,
            "warning: {} has {} that no subject of this cluster uses, such as {first}\n\
             hint: they decrypt another cluster's values, or values that a restore discarded; delete them if you no longer need those values",
            folder.display(),
            counted(strangers.len() as u64, "key")
        );
    }
}

fn copy_signing_key(path: &Path, folder: &Path) -> Result {
    if path.as_os_str().is_empty() {
        return Ok(());
    }
    let key = SigningKey::load(path);
    let key = key.map_err(|error| failed!("cannot read {}: {error}", path.display()))?;
    let copy = folder.join(SIGNING_KEY);
    if SigningKey::load(&copy).is_ok_and(|copy| copy.verifying() == key.verifying()) {
        return Ok(());
    }
    if copy.exists() {
        fs::remove_file(&copy).map_err(Error::file("replace", &copy))?;
    }
    key.save(&copy).map_err(Error::failed)
}

/// For a run without `--keys`: fail unless other runs keep the backup of the keys up to date.
pub(super) async fn check_copied(source: &Original) -> Result {
    let mut subjects = source.client.list_subjects().await?;
    subjects.retain(|subject| subject.erased_ms == 0);
    if subjects.is_empty() {
        return Ok(());
    }
    // A run reports to one node only.
    let members = source.client.locate(source.status.members.clone()).await;
    let statuses = members
        .iter()
        .filter_map(|(_, reached)| Some(&reached.as_ref().ok()?.status));
    let copied_ms = statuses
        .flat_map(|status| {
            [
                Some(status.keys_copied_ms),
                status.archive.as_ref().map(|it| it.keys_copied_ms),
            ]
        })
        .flatten()
        .max();
    match overdue(&subjects, copied_ms.unwrap_or(0), clock::now_ms()) {
        0 => Ok(()),
        count => Err(failed!(
            "no key backup is recorded for {}, so a restore could not decrypt their values",
            counted(count, "subject")
        )
        .hint("add --keys, here or in a separate run at least once a day")),
    }
}

/// The number of subjects whose keys should have a backup by now, if those created up to `copied_ms` have one.
fn overdue(subjects: &[Subject], copied_ms: u64, now_ms: u64) -> u64 {
    let is_overdue = |subject: &&Subject| {
        subject.created_ms > copied_ms
            && (copied_ms == 0 || subject.created_ms + COPY_WITHIN_MS < now_ms)
    };
    subjects.iter().filter(is_overdue).count() as u64
}

/// The number of subjects that are not erased.
fn with_key(subjects: &[Subject]) -> usize {
    subjects.iter().filter(|s| s.erased_ms == 0).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_key_may_wait_for_the_next_run_if_there_has_been_one() {
        let subjects = [100, 200].map(|created_ms| Subject {
            created_ms,
            ..Subject::default()
        });
        let late_ms = 201 + COPY_WITHIN_MS;
        for (copied_ms, now_ms, expected) in [
            (0, 200, 2),
            (100, 300, 0),
            (100, late_ms, 1),
            (200, late_ms, 0),
        ] {
            assert_eq!(overdue(&subjects, copied_ms, now_ms), expected);
        }
    }
}
