//! Parses the times and durations that people type, in commands and in the console.

use std::str::FromStr;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

/// Parse a duration: `500ms`, `30s`, `1h30m`, `2d`. A number without a unit is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Duration::from_secs(seconds));
    }
    let span = text.parse::<Span>();
    let duration = span.and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
    duration
        .and_then(Duration::try_from)
        .map_err(|_| format!("{text:?} is not a duration such as 500ms, 30s, 1h30m or 2d"))
}

const DAY_MS: u64 = 86_400_000;

/// A point in time as people type it. Relative ones are resolved later, by the clock of the cluster that they refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// Milliseconds since 1970. A date may have a time and an offset; without an offset it is UTC, as in the output of all
    /// commands.
    At(u64),
    /// A duration such as `10m`, in milliseconds before now.
    Ago(u64),
    /// `today` or `yesterday`: the beginning in UTC of the day that was this many days ago.
    Day(u64),
}

impl Time {
    /// Milliseconds since 1970, if it is `now_ms` now. The result is at least 1, because requests take 0 for no time.
    pub fn ms(self, now_ms: u64) -> u64 {
        let time_ms = match self {
            Self::At(time_ms) => time_ms,
            Self::Ago(ago_ms) => now_ms.saturating_sub(ago_ms),
            Self::Day(days) => (now_ms / DAY_MS).saturating_sub(days) * DAY_MS,
        };
        time_ms.max(1)
    }
}

impl FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let in_utc = || {
            let time = DateTime::from_str(text).ok()?;
            Some(time.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp())
        };
        if let Some(time) = Timestamp::from_str(text).ok().or_else(in_utc) {
            let time_ms = u64::try_from(time.as_millisecond());
            return time_ms
                .map(Self::At)
                .map_err(|_| format!("{text} is before 1970"));
        }
        match (text, duration(text)) {
            ("today", _) => Ok(Self::Day(0)),
            ("yesterday", _) => Ok(Self::Day(1)),
            (_, Ok(ago)) if text.parse::<u64>().is_err() => {
                Ok(Self::Ago(ago.as_millis().try_into().unwrap_or(u64::MAX)))
            }
            _ => Err(format!(
                "{text} is not a time; hint: use 2026-11-26T12:00:00Z, 2026-11-26, today, or 10m for ten minutes ago"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relative_times_are_in_the_past() {
        let time_ms = |text: &str| text.parse::<Time>().map(|time| time.ms(1_700_000_000_000));
        assert_eq!(time_ms("1h30m"), Ok(1_699_994_600_000));
        assert_eq!(time_ms("today"), Ok(1_699_920_000_000));
        assert_eq!(time_ms("yesterday"), Ok(1_699_833_600_000));
        assert!(time_ms("10").is_err(), "the unit is missing");
    }
}
