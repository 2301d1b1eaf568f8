//! The position of a reader in the items of a job.

use std::fmt;

use crate::failure::Failure;

/// Offsets come from clients, so they are only compared. The job's row alone says whose items are read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Offset {
    /// See [`attempt_key`].
    pub attempt: u64,
    /// The run of the function within its attempt.
    pub run: u32,
    /// The number of the next item.
    pub next: u64,
}

/// A short form of an attempt's id. Retries, the runs of a cron job and jobs with the same name all have their own.
pub(super) fn attempt_key(call_id: &str) -> u64 {
    let hash = blake3::hash(call_id.as_bytes());
    u64::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
}

impl Offset {
    pub(super) fn parse(text: &str) -> Result<Self, Failure> {
        if matches!(text, "" | "0") {
            return Ok(Self::default());
        }
        let parse = || {
            let mut parts = text.splitn(3, '-');
            Some(Self {
                attempt: u64::from_str_radix(parts.next()?, 16).ok()?,
                run: parts.next()?.parse().ok()?,
                next: parts.next()?.parse().ok()?,
            })
        };
        parse().ok_or_else(|| {
            Failure::Invalid(format!(
                "\"{text:.80}\" is not an offset in the stream of a job; hint: send the stream's last offset unchanged"
            ))
        })
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.next {
            0 => f.write_str("0"),
            next => write!(f, "{:x}-{}-{next}", self.attempt, self.run),
        }
    }
}
