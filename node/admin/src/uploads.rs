//! How the continuous backup of a cluster is doing.

use std::collections::BTreeSet;
use std::time::Duration;

use snakepit_client::{Client, clock};
use snakepit_machine::wording::split_hint;
use snakepit_proto::cluster::ArchiveStatus;
use snakepit_report::format::{counted, human_ms};

use crate::capacity::Warning;
use crate::status::{NodeStatus, statuses};

/// Events are late if they have waited for this many intervals.
const LATE_INTERVALS: u64 = 2;
/// As in the alert about nightly backups.
const SECOND_BACKUP_AGE_MAX: Duration = Duration::from_hours(26);

/// What the leader says. `None` if it does not answer, or has no `archive.url`.
fn of_leader(nodes: &[NodeStatus]) -> Option<&ArchiveStatus> {
    let leaders = statuses(nodes).filter(|status| status.role == "leader");
    leaders.max_by_key(|status| status.term)?.archive.as_ref()
}

/// How far the uploads have come, if the leader knows it.
pub fn progress(nodes: &[NodeStatus]) -> Option<String> {
    let archive = of_leader(nodes)?;
    let (url, position) = (&archive.url, archive.position?);
    Some(match archive.lag_ms {
        _ if !archive.problem.is_empty() || lost_events(nodes, false).is_some() => {
            format!("the archive in {url} ended with event {position} when it was last read")
        }
        0 => format!("the archive in {url} is up to date, and ends with event {position}"),
        lag_ms => {
            let age = human_ms(lag_ms);
            format!("the archive in {url} ends with event {position}; the next one is {age} old")
        }
    })
}

/// Why events are not uploaded or dropped, or would not be uploaded under another leader.
pub fn warnings(nodes: &[NodeStatus]) -> Vec<Warning> {
    let mut warnings = Vec::new();
    let mut warn = |problem, hint: &str| {
        let hint = hint.to_owned();
        warnings.push(Warning { problem, hint });
    };
    let urls = statuses(nodes).map(|it| (it.node_id, it.archive.as_ref().map(|own| &own.url)));
    let urls: Vec<_> = urls.collect();
    if let Some([(one, _), (other, _)]) = urls.windows(2).find(|pair| pair[0].1 != pair[1].1) {
        warn(
            format!("nodes {one} and {other} differ in archive.url"),
            "set the same on all nodes, because whichever node leads does the uploads",
        );
    }
    for status in statuses(nodes) {
        let ((problem, hint), id) = (split_hint(&status.dropping_problem), status.node_id);
        if !problem.is_empty() {
            let hint = hint.unwrap_or("check that it can reach archive.url, and see its log");
            warn(
                format!("node {id} has stopped dropping events: {problem}"),
                hint,
            );
        }
    }
    if let Some(archive) = of_leader(nodes) {
        let (mut problem, mut hint) = split_hint(&archive.problem);
        if archive.is_uploading && !problem.is_empty() {
            warn(
                problem.to_owned(),
                hint.take().unwrap_or("see the leader's log"),
            );
            problem = "";
        }
        let hint = hint.unwrap_or("check that the leader can reach archive.url, and see its log");
        let age = human_ms(archive.lag_ms);
        let lag = format!("the oldest event that is not uploaded is {age} old");
        match (problem, archive.lag_ms) {
            ("", lag_ms) if lag_ms <= LATE_INTERVALS * archive.interval_s * 1_000 => {}
            ("", _) => warn(format!("uploads are slow or stuck: {lag}"), hint),
            (_, 0) => warn(format!("uploads are failing: {problem}"), hint),
            _ => warn(format!("uploads are failing, and {lag}: {problem}"), hint),
        }
    }
    warnings
}

/// The dropped events that some node can't read, such as `1 to 20`, whose loss was accepted or not.
pub(crate) fn lost_events(nodes: &[NodeStatus], is_accepted: bool) -> Option<String> {
    let lost = statuses(nodes).flat_map(|status| &status.lost_events);
    let lost = lost.filter(|loss| loss.is_accepted == is_accepted);
    let ranges: BTreeSet<_> = lost.map(|loss| (loss.first, loss.last)).collect();
    let ranges = ranges
        .iter()
        .map(|(first, last)| format!("{first} to {last}"));
    Some(Vec::from_iter(ranges).join(", ")).filter(|text| !text.is_empty())
}

/// A warning if the archive has had the only copy of dropped events for more than a day.
pub(crate) fn without_second_backup(nodes: &[NodeStatus]) -> Option<Warning> {
    statuses(nodes).find(|status| status.dropped_position > 0)?;
    let last_ms = statuses(nodes)
        .map(|status| status.second_backup_ms)
        .max()?;
    let age = Duration::from_millis(clock::now_ms().saturating_sub(last_ms));
    (age > SECOND_BACKUP_AGE_MAX).then(|| Warning {
        problem: "nodes have dropped events, and no backup outside the archive is recorded for the last 26 hours".into(),
        hint: "run `snakepit backup DIR` every night, with another place than archive.url".into(),
    })
}

/// A warning if the archive has sealed values that no backup of keys could decrypt.
pub(crate) async fn uncopied_keys(client: &Client, nodes: &[NodeStatus]) -> Option<Warning> {
    let archive = of_leader(nodes).filter(|archive| archive.position.is_some())?;
    let mut subjects = match client.list_subjects().await {
        Ok(subjects) => subjects,
        Err(error) => {
            let error = error.to_string();
            let (cause, hint) = split_hint(&error);
            return Some(Warning {
                problem: format!("cannot check whether all keys have a backup: {cause}"),
                hint: hint
                    .unwrap_or("check that `snakepit subject ls` works")
                    .to_owned(),
            });
        }
    };
    let reported = statuses(nodes);
    let copied_ms = reported.fold(archive.keys_copied_ms, |ms, it| ms.max(it.keys_copied_ms));
    subjects.retain(|one| one.erased_ms == 0 && one.created_ms > copied_ms);
    (!subjects.is_empty()).then(|| Warning {
        problem: format!(
            "no key backup is recorded for {}, so a restore could not decrypt their values",
            counted(subjects.len() as u64, "subject")
        ),
        hint: format!(
            "keys are never uploaded; run `snakepit backup '{}' --keys DIR` regularly on a node's machine",
            archive.url
        ),
    })
}

#[cfg(test)]
mod tests {
    use snakepit_client::StatusResponse;
    use snakepit_machine::wording::NO_BASE;

    use super::*;

    #[test]
    fn an_archive_with_a_problem_is_not_up_to_date() {
        for problem in ["", "the bucket does not exist", NO_BASE] {
            let archive = ArchiveStatus {
                position: Some(7),
                problem: problem.into(),
                is_uploading: problem == NO_BASE,
                ..ArchiveStatus::default()
            };
            let status = StatusResponse {
                role: "leader".into(),
                archive: Some(archive),
                ..StatusResponse::default()
            };
            let node = NodeStatus {
                status: Some(status),
                ..NodeStatus::default()
            };
            let nodes = [node];
            let first = warnings(&nodes).pop().map(|warning| warning.problem);
            assert_eq!(first.as_deref() == Some(NO_BASE), problem == NO_BASE);
            let text = progress(&nodes).unwrap();
            assert_eq!(text.contains("up to date"), problem.is_empty(), "{text}");
        }
    }
}
