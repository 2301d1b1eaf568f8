//! Parses the times and durations that people type, in commands and in the console.

use std::str::FromStr;
use std::time::Duration;

use jiff::civil::DateTime;
use jiff::tz::TimeZone;
use jiff::{Span, SpanRelativeTo, Timestamp};

const DAY_MS: u64 = 86_400_000;
/// A twelfth of 365.25 days.
const MONTH_MS: u64 = 2_629_800_000;

/// Parse a duration: `500ms`, `30s`, `1h30m`, `2d`, `6mo`, `1y`. A number without a unit is in seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    if let Ok(seconds) = text.parse::<u64>() {
        return Ok(Duration::from_secs(seconds));
    }
    let (months, rest) = months_and_rest(text)
        .ok_or_else(|| format!("{text:?} is not a duration such as 500ms, 30s, 1h30m, 2d or 1y"))?;
    if months > 0 {
        check_minutes(text)?;
    }
    Ok(Duration::from_millis(u64::from(months) * MONTH_MS) + rest)
}

/// Parse a duration after which data is deleted. Its unit must be unmistakable.
pub fn period(text: &str) -> Result<Duration, String> {
    let period = duration(text)?;
    if text.parse::<u64>().is_ok_and(|number| number > 0) {
        return Err(format!(
            "{text} has no unit; hint: write {text}s for seconds, or {text}d for days"
        ));
    }
    check_minutes(text).map(|()| period)
}

/// Parse a time before which data is deleted. A relative one must be an unmistakable [`period`].
pub fn cut(text: &str) -> Result<Time, String> {
    let time = text.parse()?;
    check_minutes(text).map(|()| time)
}

/// Split a duration into its calendar months and the rest.
fn months_and_rest(text: &str) -> Option<(u32, Duration)> {
    let span: Span = text.parse().ok()?;
    let months = i32::from(span.get_years()) * 12 + span.get_months();
    let rest = span.years(0).months(0);
    let rest = rest.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
    Some((months.try_into().ok()?, rest.try_into().ok()?))
}

/// Refuse the unit `m` where it could stand for months: without hours before it or seconds after it.
fn check_minutes(text: &str) -> Result<(), String> {
    let units = || text.split(|letter: char| !letter.is_ascii_alphabetic());
    if units().any(|unit| unit == "m") && !units().any(|unit| unit.starts_with(['h', 's'])) {
        return Err(format!(
            "{text} is ambiguous; hint: write mo for months or min for minutes, as in 12mo or 12min"
        ));
    }
    Ok(())
}

/// A point in time as people type it. Relative ones are resolved later, by the clock of the cluster that they refer to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Time {
    /// Milliseconds since 1970. A date may have a time and an offset; without an offset it is UTC, as in the output of all
    /// commands.
    At(u64),
    /// A duration such as `10m`, in milliseconds before now.
    Ago(u64),
    /// A duration such as `1y` or `6mo 2d`: this many calendar months before now in UTC, and further milliseconds.
    MonthsAgo(u32, u64),
    /// `today` or `yesterday`: the beginning in UTC of the day that was this many days ago.
    Day(u64),
}

impl Time {
    /// Milliseconds since 1970, if it is `now_ms` now. The result is at least 1, because requests take 0 for no time.
    pub fn ms(self, now_ms: u64) -> u64 {
        let time_ms = match self {
            Self::At(time_ms) => time_ms,
            Self::Ago(ago_ms) => now_ms.saturating_sub(ago_ms),
            Self::MonthsAgo(months, ago_ms) => {
                let time_ms = months_before(now_ms, months).unwrap_or_default();
                time_ms.saturating_sub(ago_ms)
            }
            Self::Day(days) => (now_ms / DAY_MS).saturating_sub(days) * DAY_MS,
        };
        time_ms.max(1)
    }
}

/// `None` if the result is before 1970.
fn months_before(now_ms: u64, months: u32) -> Option<u64> {
    let now = Timestamp::from_millisecond(now_ms.try_into().ok()?).ok()?;
    let span = Span::new().try_months(months).ok()?;
    let time = now.to_zoned_datetime(TimeZone::UTC).checked_sub(span);
    time.ok()?.timestamp().as_millisecond().try_into().ok()
}

impl FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let in_utc = || {
            // The parser would ignore a zone such as [Europe/Berlin].
            let time = DateTime::from_str(text).ok();
            let time = time.filter(|_| !text.contains('['))?;
            Some(time.to_zoned_datetime(TimeZone::UTC).ok()?.timestamp())
        };
        if let Some(time) = Timestamp::from_str(text).ok().or_else(in_utc) {
            let time_ms = u64::try_from(time.as_millisecond());
            return time_ms
                .map(Self::At)
                .map_err(|_| format!("{text} is before 1970"));
        }
        // 14:04:59 is meant as a time of day, but would parse as 14 hours ago.
        let ago = months_and_rest(text).filter(|_| !text.contains(':'));
        let ms = |ago: Duration| ago.as_millis().try_into().unwrap_or(u64::MAX);
        match (text, ago) {
            ("today", _) => Ok(Self::Day(0)),
            ("yesterday", _) => Ok(Self::Day(1)),
            (_, Some((0, ago))) => Ok(Self::Ago(ms(ago))),
            (_, Some((months, ago))) => {
                check_minutes(text).map(|()| Self::MonthsAgo(months, ms(ago)))
            }
            _ => Err(format!(
                "{text} is not a time; hint: use 2026-11-26T12:00:00Z, 2026-11-26, today, or a time ago such as 10min, 90d, 12mo or 1y"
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
        for misleading in ["14:04:59", "2023-11-14T12:00[Europe/Berlin]", "1y6m", "-1y"] {
            assert!(time_ms(misleading).is_err(), "{misleading}");
        }
    }

    #[test]
    fn a_cut_counts_calendar_months() {
        let at = |text: &str| cut(text).unwrap().ms(0);
        let now_ms = at("2024-03-31T12:00:00Z");
        for (text, expected) in [
            ("12mo", "2023-03-31T12:00:00Z"),
            ("1y", "2023-03-31T12:00:00Z"),
            ("12 months", "2023-03-31T12:00:00Z"),
            ("1mo", "2024-02-29T12:00:00Z"),
            ("1y 6mo 1d", "2022-09-29T12:00:00Z"),
            ("90 days", "2024-01-01T12:00:00Z"),
            ("12min", "2024-03-31T11:48:00Z"),
            ("1h30m", "2024-03-31T10:30:00Z"),
            ("100y", "1970-01-01"),
        ] {
            assert_eq!(cut(text).unwrap().ms(now_ms), at(expected), "{text}");
        }
    }

    #[test]
    fn deletions_refuse_ambiguous_periods() {
        for text in ["12m", "12 m", "1.5m", "1y6m", "6m 2d", "2d6m", "12M", "90"] {
            assert!(cut(text).is_err() && period(text).is_err(), "{text}");
        }
        assert!(cut("12m").unwrap_err().contains("ambiguous"));
        assert_eq!(duration("12m"), period("12min"));
        assert_eq!(period("4y"), duration("1461d"));
        assert_eq!(period("12mo"), duration("1y"));
    }
}
