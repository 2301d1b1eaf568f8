//! Command-line arguments that name a moment of the log: a position or a time.

use std::str::FromStr;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use snakepit_client::Moment;
use snakepit_report::format::time;

use super::arguments::duration;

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

/// Parse a time, and return milliseconds since 1970. A date may have a time and an offset; both are UTC if it has no
/// offset, as in the output of all commands. A duration such as `10m` is a time before now. `today` and `yesterday` are the
/// beginnings of these days in UTC.
pub(crate) fn time_ms(text: &str) -> Result<u64, String> {
    time_before(text, Timestamp::now())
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

fn time_before(text: &str, now: Timestamp) -> Result<u64, String> {
    let in_utc = || {
        let time = DateTime::from_str(text).ok()?;
        Some(time.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp())
    };
    let ago = || {
        let is_number = text.parse::<u64>().is_ok();
        let ago = duration(text).ok().filter(|_| !is_number)?;
        now.checked_sub(ago).ok()
    };
    let day = || {
        let days_ago = ["today", "yesterday"].iter().position(|day| *day == text)?;
        let day = now.to_zoned_datetime(TimeZone::UTC).date();
        let day = day
            .checked_sub(Span::new().days(i64::try_from(days_ago).ok()?))
            .ok()?;
        Some(day.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp())
    };
    let time = Timestamp::from_str(text).ok();
    let time = time.or_else(in_utc).or_else(ago).or_else(day).ok_or_else(|| {
        format!("{text} is not a time; hint: use 2026-11-26T12:00:00Z, 2026-11-26, today, or 10m for ten minutes ago")
    })?;
    u64::try_from(time.as_millisecond()).map_err(|_| format!("{text} is before 1970"))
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
        let now = Timestamp::from_millisecond(1_700_000_000_000).unwrap();
        assert_eq!(time_before("1h30m", now), Ok(1_699_994_600_000));
        assert_eq!(time_before("today", now), Ok(1_699_920_000_000));
        assert_eq!(time_before("yesterday", now), Ok(1_699_833_600_000));
        assert!(time_before("10", now).is_err(), "the unit is missing");
        for invalid in ["0", "-1", "tomorrow", "1969-01-01T00:00:00Z"] {
            assert!(invalid.parse::<MomentArg>().is_err(), "{invalid}");
        }
    }
}
