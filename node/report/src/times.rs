//! Parses the times and durations that people type, in commands and in the console.

use std::str::FromStr as _;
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

/// Parse a time, and return milliseconds since 1970. A date may have a time and an offset; both are UTC if it has no
/// offset, as in the output of all commands. A duration such as `10m` is a time before now. `today` and `yesterday` are the
/// beginnings of these days in UTC.
pub fn time_ms(text: &str) -> Result<u64, String> {
    time_before(text, Timestamp::now())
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
    fn relative_times_are_in_the_past() {
        let now = Timestamp::from_millisecond(1_700_000_000_000).unwrap();
        assert_eq!(time_before("1h30m", now), Ok(1_699_994_600_000));
        assert_eq!(time_before("today", now), Ok(1_699_920_000_000));
        assert_eq!(time_before("yesterday", now), Ok(1_699_833_600_000));
        assert!(time_before("10", now).is_err(), "the unit is missing");
    }
}
