//! Positions in a list of jobs, and their page tokens.

use snakepit_client::JobId;
use snakepit_machine::{ID_BYTES_MAX, JOB_NAME_BYTES_MAX};
use snakepit_storage::state_store::JobTime;

use crate::jobs::parse_job_id;

/// A job's position in the listing. A page starts after it.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Cursor {
    /// The retention epoch of a finished job; `None` for open jobs.
    pub epoch: Option<u64>,
    pub session_id: String,
    pub name: String,
    /// Set if the list is sorted by time. The session and the name don't matter then.
    pub time: Option<JobTime>,
}

impl Cursor {
    /// Returns the cursor before all open jobs or, with `has_ended`, before all finished jobs.
    pub(super) fn first(has_ended: bool, newest_first: bool) -> Self {
        Self {
            epoch: has_ended.then_some(0),
            time: newest_first.then_some(JobTime::MAX),
            ..Self::default()
        }
    }

    pub(super) fn token(&self) -> String {
        let epoch = self.epoch.map_or(String::new(), |epoch| epoch.to_string());
        match self.time {
            Some(time) => format!("{epoch}.{}.{}", time.time_ms, time.position),
            None => format!("{epoch}/{}@{}", self.name, self.session_id),
        }
    }

    pub(super) fn from_token(token: &str) -> Option<Self> {
        let (epoch, rest) = token.split_once(['/', '.'])?;
        let is_by_time = token[epoch.len()..].starts_with('.');
        let epoch = (!epoch.is_empty())
            .then(|| epoch.parse())
            .transpose()
            .ok()?;
        if is_by_time {
            let (time_ms, position) = rest.split_once('.')?;
            let time = Some(JobTime {
                time_ms: time_ms.parse().ok()?,
                position: position.parse().ok()?,
            });
            return Some(Self {
                epoch,
                time,
                ..Self::default()
            });
        }
        let JobId { name, session } = parse_job_id(rest)?;
        let fits = name.len() <= JOB_NAME_BYTES_MAX && session.len() <= ID_BYTES_MAX;
        fits.then_some(Self {
            epoch,
            session_id: session,
            name,
            time: None,
        })
    }

    /// Returns a cursor that skips the rest of a session's open jobs or, with `has_ended`, its finished jobs.
    pub(super) fn after_session(session_id: &str, has_ended: bool) -> Self {
        Self {
            epoch: has_ended.then_some(u64::MAX),
            session_id: session_id.to_owned(),
            name: char::MAX.to_string().repeat(JOB_NAME_BYTES_MAX / 4),
            time: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_keep_any_name_and_session() {
        for epoch in [None, Some(0), Some(7)] {
            let cursor = Cursor {
                epoch,
                session_id: "team/a@b".into(),
                name: "1/é.2".into(),
                time: None,
            };
            assert_eq!(Cursor::from_token(&cursor.token()), Some(cursor));
            let cursor = Cursor::first(epoch.is_some(), true);
            assert_eq!(Cursor::from_token(&cursor.token()), Some(cursor));
        }
        for wrong in [
            "x",
            "/x",
            ".1",
            "0.1.x",
            "x/a@b",
            "-1/a@b",
            &format!("/a@{}", "s".repeat(999)),
        ] {
            assert_eq!(Cursor::from_token(wrong), None, "{wrong}");
        }
    }
}
