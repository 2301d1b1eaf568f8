//! What readers say about a log from which a restore has removed old history.

use std::time::Duration;

use snakepit_client::{Client, Moment};
use snakepit_machine::Removal;
use snakepit_report::format::{counted, time, without_fraction};

/// A remark must not hold up its command for long.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The removals of a running cluster, for a remark. There are none if it doesn't respond.
pub async fn of_cluster(client: &Client) -> Vec<Removal> {
    let client = client.with_timeout_at_most(STATUS_TIMEOUT);
    let history = client.status().await.ok().and_then(|status| status.history);
    history.unwrap_or_default().removals
}

/// What was removed, with the latest cuts; `None` without removals.
pub fn remark(removals: &[Removal]) -> Option<String> {
    let latest = removals.iter().map(|it| it.before_ms).max()?;
    let general = removals.iter().filter(|it| it.named_sessions == 0);
    let named = format!("of some sessions that ended before {}", date(latest));
    Some(match general.map(|it| it.before_ms).max() {
        None => format!("the history {named} was removed"),
        Some(cut) if cut == latest => format!("history before {} was removed", date(cut)),
        Some(cut) => format!(
            "history before {} was removed, as was that {named}",
            date(cut)
        ),
    })
}

/// The [`remark`], if a moment is before a cut. The state at that moment is partial, and so is a search from there.
pub fn remark_at(removals: &[Removal], moment: Moment) -> Option<String> {
    let is_earlier = |removal: &Removal| match moment {
        Moment::Now => false,
        Moment::Position(position) => position < removal.position,
        Moment::TimeMs(time_ms) => time_ms < removal.before_ms,
    };
    remark(removals).filter(|_| removals.iter().any(is_earlier))
}

/// Why a session has no events, if a removal may be the reason.
pub fn of_missing_session(removals: &[Removal], id: &str) -> Option<String> {
    remark(removals).map(|remark| format!("session {id} has no events; {remark}"))
}

/// One record, in a sentence.
pub fn describe(removal: &Removal) -> String {
    let scope = match removal.named_sessions {
        0 => String::new(),
        count => format!(" for {}", counted(count, "session id")),
    };
    let calls = match removal.calls {
        0 => String::new(),
        count => format!(", and {} from other events", counted(count, "call record")),
    };
    format!(
        "history before {} was removed{scope} on {}: {} of {}{calls}",
        date(removal.before_ms),
        date(removal.time_ms),
        removal.events,
        counted(removal.old_size, "event"),
    )
}

fn date(time_ms: u64) -> String {
    without_fraction(&time(time_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remark_says_whether_only_named_sessions_were_removed() {
        let removal = |day: u64, named_sessions| Removal {
            before_ms: day * 86_400_000,
            named_sessions,
            ..Removal::default()
        };
        let [first, second] = [1, 2].map(|day| date(removal(day, 0).before_ms));
        let named = format!("of some sessions that ended before {second}");
        assert_eq!(
            remark(&[removal(2, 1)]).unwrap(),
            format!("the history {named} was removed")
        );
        assert_eq!(
            remark(&[removal(1, 1), removal(2, 0)]).unwrap(),
            format!("history before {second} was removed")
        );
        assert_eq!(
            remark(&[removal(1, 0), removal(2, 1)]).unwrap(),
            format!("history before {first} was removed, as was that {named}")
        );
    }
}
