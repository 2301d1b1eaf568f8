//! The id of a job.

use std::fmt;
use std::str::FromStr;

use crate::ClientError;

/// The id of a job. Its text is `NAME@SESSION`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct JobId {
    /// Name of the job in its session. It has no `@`.
    pub name: String,
    /// Empty for the caller's session for jobs without one.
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

    /// A name alone means a job that the caller has submitted without a session.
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
