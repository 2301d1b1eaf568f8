//! Command-line arguments that name a moment of the log: a position or a time.

use std::str::FromStr;

use snakepit_client::Moment;
use snakepit_report::format::time;
use snakepit_report::times::{duration, time_ms};

/// A position in the log, or a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MomentArg(pub Moment);

impl FromStr for MomentArg {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<u64>() {
            Ok(0) => Err("positions begin at 1".into()),
            Ok(position) => Ok(Self(Moment::Position(position))),
            Err(_) => Ok(Self(Moment::TimeMs(time_ms(text)?))),
        }
    }
}

impl std::fmt::Display for MomentArg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.0 {
            Moment::Now => f.write_str("now"),
            Moment::Position(position) => write!(f, "{position}"),
            Moment::TimeMs(ms) => f.write_str(&time(ms)),
        }
    }
}

/// Like [`time_ms`], for a time that is meant to be in the future. So a duration is refused.
pub(crate) fn start_time_ms(text: &str) -> Result<u64, String> {
    let time_ms = time_ms(text).ok().filter(|_| duration(text).is_err());
    time_ms.ok_or_else(|| {
        format!(
            "{text} is not a date and time; hint: use the format 2026-11-26T12:00:00Z, or use --delay"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn positions_and_times_are_parsed() {
        assert_eq!("7".parse(), Ok(MomentArg(Moment::Position(7))));
        let time = MomentArg(Moment::TimeMs(1_700_000_000_123));
        assert_eq!("2023-11-14T22:13:20.123Z".parse(), Ok(time));
        assert_eq!("2023-11-14T23:13:20.123+01:00".parse(), Ok(time));
        assert_eq!(time.to_string(), "2023-11-14T22:13:20.123Z");
        let midnight = MomentArg(Moment::TimeMs(1_699_920_000_000));
        assert_eq!("2023-11-14".parse(), Ok(midnight));
        assert_eq!("2023-11-14T00:00".parse(), Ok(midnight));
        for invalid in ["0", "-1", "tomorrow", "1969-01-01T00:00:00Z"] {
            assert!(invalid.parse::<MomentArg>().is_err(), "{invalid}");
        }
    }
}
