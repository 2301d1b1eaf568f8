//! Command-line arguments that name a moment of the log: a position or a time.

use std::str::FromStr;

use snakepit_client::{Moment, clock};
use snakepit_report::format::time;
use snakepit_report::times::Time;

/// A position in the log, or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MomentArg {
    Position(u64),
    Time(Time),
}

impl MomentArg {
    /// See [`time_ms`].
    pub fn moment(self) -> Moment {
        match self {
            Self::Position(position) => Moment::Position(position),
            // No clock is exact enough to include every acknowledged write.
            Self::Time(Time::Ago(0)) => Moment::Now,
            Self::Time(time) => Moment::TimeMs(time_ms(time)),
        }
    }

    /// Like [`Self::moment`], for a request that needs a position or a time. Nodes take a future time for their last event.
    pub fn in_log(self) -> Moment {
        match self.moment() {
            Moment::Now => Moment::TimeMs(clock::now_ms() + 60_000),
            moment => moment,
        }
    }
}

impl FromStr for MomentArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<u64>() {
            Ok(0) => Err("positions begin at 1".into()),
            Ok(position) => Ok(Self::Position(position)),
            Err(_) => text.parse().map(Self::Time),
        }
    }
}

impl std::fmt::Display for MomentArg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.moment() {
            Moment::Now => f.write_str("now"),
            Moment::Position(position) => write!(f, "{position}"),
            Moment::TimeMs(ms) => f.write_str(&time(ms)),
        }
    }
}

/// A time in milliseconds since 1970. A command that talks to a cluster must first read its clock, with
/// [`Client::read_clock`](snakepit_client::Client::read_clock).
pub(crate) fn time_ms(time: Time) -> u64 {
    time.ms(clock::now_ms())
}

/// Parse a time that is meant to be in the future, so it can't be relative.
pub(crate) fn start_time_ms(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(Time::At(time_ms)) => Ok(time_ms),
        _ => Err(format!(
            "{text} is not a date and time; hint: use the format 2026-11-26T12:00:00Z, or use --delay"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_and_times_are_parsed() {
        assert_eq!("7".parse(), Ok(MomentArg::Position(7)));
        let time = MomentArg::Time(Time::At(1_700_000_000_123));
        assert_eq!("2023-11-14T22:13:20.123Z".parse(), Ok(time));
        assert_eq!("2023-11-14T23:13:20.123+01:00".parse(), Ok(time));
        assert_eq!(time.to_string(), "2023-11-14T22:13:20.123Z");
        let midnight = MomentArg::Time(Time::At(1_699_920_000_000));
        assert_eq!("2023-11-14".parse(), Ok(midnight));
        assert_eq!("2023-11-14T00:00".parse(), Ok(midnight));
        assert_eq!("0s".parse().map(MomentArg::moment), Ok(Moment::Now));
        for invalid in ["0", "-1", "tomorrow", "1969-01-01T00:00:00Z"] {
            assert!(invalid.parse::<MomentArg>().is_err(), "{invalid}");
        }
    }
}
