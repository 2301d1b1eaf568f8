//! The id and the state of a job. Only this module parses them.

use std::fmt;
use std::str::FromStr;

use crate::ClientError;

snakepit_machine::text_enum! {
    /// The state of a job. The text is its name in messages.
    pub enum JobState as name {
        /// It is not due yet, or waits for other jobs.
        Waiting = "waiting",
        /// It waits for a worker.
        Ready = "ready",
        /// An attempt is running.
        Running = "running",
        /// Its tool returned a value.
        Succeeded = "succeeded",
        /// Its last attempt failed.
        Failed = "failed",
        /// It was cancelled.
        Cancelled = "cancelled",
    }
}

impl From<JobState> for String {
    fn from(state: JobState) -> Self {
        state.name().to_owned()
    }
}

/// The id of a job, written as `NAME@SESSION`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// Name of the job in its session. It has no `@`.
    pub name: String,
    /// Empty for the session that holds the caller's jobs without one.
    pub session: String,
}

impl JobId {
    /// The id of the job with this name in a session.
    pub fn new(name: impl Into<String>, session: impl Into<String>) -> Self {
        let (name, session) = (name.into(), session.into());
        Self { name, session }
    }
}

impl FromStr for JobId {
    type Err = ClientError;

    /// A bare name means a job that the caller submitted without a session.
    fn from_str(text: &str) -> Result<Self, ClientError> {
        match text.split_once('@') {
            None if !text.is_empty() => Ok(Self::new(text, "")),
            Some((name, session)) if !name.is_empty() && !session.is_empty() => {
                Ok(Self::new(name, session))
            }
            _ => Err(ClientError::Invalid(
                format!("{text:?} is not a job id; hint: use NAME@SESSION").into(),
            )),
        }
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.session.as_str() {
            "" => f.write_str(&self.name),
            session => write!(f, "{}@{session}", self.name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_split_at_the_first_mark() {
        for (text, name, session) in [("a@b@c", "a", "b@c"), ("a", "a", "")] {
            assert_eq!(text.parse(), Ok(JobId::new(name, session)));
            assert_eq!(JobId::new(name, session).to_string(), text);
        }
        for text in ["", "@", "a@", "@b"] {
            assert!(text.parse::<JobId>().is_err(), "{text}");
        }
    }
}
