//! Streams telemetry events, filtered by the client's control messages.

use futures_util::{Stream, StreamExt as _, stream};
use snakepit_machine::glob;
use snakepit_pool::events;
use snakepit_proto::bridge::telemetry_control::Control;
use snakepit_proto::bridge::{TelemetryControl, TelemetryEvent, TelemetrySamplingUpdate};

use crate::failure::{Failure, check_length};
use crate::messages::convert::ResponseStream;
use crate::services::{Reply, Scope};

/// Streams new events from this node and its workers. A client that reads too slowly misses the oldest ones. `E` is a
/// transport error on the control stream, which doesn't end the event stream.
pub(crate) async fn stream_telemetry<E: Send + 'static>(
    scope: Scope,
    controls: impl Stream<Item = Result<TelemetryControl, E>> + Send + Unpin + 'static,
) -> Reply<ResponseStream<TelemetryEvent>> {
    // Holding `scope` makes the open stream count as a request in flight.
    let (filter, events) = (Filter::default(), events::subscribe());
    let reader_state = (scope, controls.fuse(), filter, events);
    let responses = stream::unfold(Some(reader_state), |reader_state| async {
        let (scope, mut controls, mut filter, mut events) = reader_state?;
        let result = loop {
            tokio::select! {
                // A control message must apply to every event that follows it.
                biased;
                Some(control) = controls.next() => {
                    if let Err(failure) = control.map_or(Ok(()), |control| filter.apply(control)) {
                        break Err(failure);
                    }
                }
                event = events.recv() => match event {
                    Some(event) if !filter.should_send(&event) => {}
                    event => break event.ok_or_else(stopping_error),
                }
            }
        };
        let replica = &scope.node.replica;
        match result {
            Ok(event) => {
                let mut event = TelemetryEvent::clone(&event);
                let node_id = replica.id().to_string();
                event.metadata.insert("node_id".to_owned(), node_id);
                Some((Ok(event), Some((scope, controls, filter, events))))
            }
            Err(failure) => Some((Err(replica.status(failure)), None)),
        }
    });
    Ok((0, Box::pin(responses)))
}

fn stopping_error() -> Failure {
    Failure::Unavailable(
        "this node is stopping; hint: connect to another node, or retry after the restart".into(),
    )
}

/// The most patterns in a control message, and the most that can have their own sampling rate.
const PATTERNS_MAX: usize = 256;
const PATTERN_BYTES_MAX: usize = 256;

/// Selects events. The default filter selects all of them.
#[derive(Clone, Debug, Default)]
struct Filter {
    disabled: bool,
    /// If empty, all events are allowed.
    allow: Vec<String>,
    deny: Vec<String>,
    /// The fraction of events to send, by pattern. The last matching pattern wins.
    rates: Vec<(String, f64)>,
}

impl Filter {
    /// Applies a control message: `filter` replaces the patterns, while `sampling` adds to the rates. If a pattern or
    /// rate is out of bounds, this fails and changes nothing.
    fn apply(&mut self, control: TelemetryControl) -> Result<(), Failure> {
        match control.control {
            None => {}
            Some(Control::Toggle(toggle)) => self.disabled = !toggle.enabled,
            Some(Control::Filter(filter)) => {
                check_patterns(&filter.allow)?;
                check_patterns(&filter.deny)?;
                (self.allow, self.deny) = (filter.allow, filter.deny);
            }
            Some(Control::Sampling(sampling)) => self.update_sampling(sampling)?,
        }
        Ok(())
    }

    fn update_sampling(&mut self, sampling: TelemetrySamplingUpdate) -> Result<(), Failure> {
        let (rate, mut patterns) = (sampling.sampling_rate, sampling.event_patterns);
        if !(0.0..=1.0).contains(&rate) {
            return Err(Failure::Invalid(format!(
                "sampling_rate is {rate}; hint: use a number from 0 to 1"
            )));
        }
        let mut rates = Vec::new();
        if patterns.is_empty() {
            // A rate for all events also replaces the rates for specific ones.
            patterns.push("*".to_owned());
        } else {
            rates.clone_from(&self.rates);
        }
        rates.retain(|(pattern, _)| !patterns.contains(pattern));
        check_patterns(&patterns)?;
        rates.extend(patterns.into_iter().map(|pattern| (pattern, rate)));
        check_count(rates.len())?;
        self.rates = rates;
        Ok(())
    }

    /// Whether to send an event. Events with a rate between 0 and 1 are sampled at random.
    fn should_send(&self, event: &TelemetryEvent) -> bool {
        let rate = self.sampling_rate_for(&event.event_parts.join("."));
        rate >= 1.0 || (rate > 0.0 && rand::random::<f64>() < rate)
    }

    fn sampling_rate_for(&self, event: &str) -> f64 {
        let is_in = |patterns: &[String]| patterns.iter().any(|pattern| matches(pattern, event));
        let is_allowed = self.allow.is_empty() || is_in(&self.allow);
        if self.disabled || !is_allowed || is_in(&self.deny) {
            return 0.0;
        }
        let mut rates = self.rates.iter().rev();
        let last_match = rates.find(|(pattern, _)| matches(pattern, event));
        last_match.map_or(1.0, |(_, rate)| *rate)
    }
}

/// Whether an event name matches a glob pattern. The prefix `snakepit.`, which names have in Snakepit for Elixir, is
/// ignored in both.
fn matches(pattern: &str, event: &str) -> bool {
    let without_prefix = |name| str::strip_prefix(name, "snakepit.").unwrap_or(name);
    glob::matches(without_prefix(pattern), without_prefix(event))
}

fn check_patterns(patterns: &[String]) -> Result<(), Failure> {
    check_count(patterns.len())?;
    let check = |pattern: &String| check_length("a pattern", pattern, PATTERN_BYTES_MAX);
    patterns.iter().try_for_each(check)
}

fn check_count(patterns: usize) -> Result<(), Failure> {
    if patterns <= PATTERNS_MAX {
        return Ok(());
    }
    Err(Failure::Invalid(format!(
        "there are {patterns} patterns, the limit is {PATTERNS_MAX}; hint: use * for a group of events"
    )))
}

#[cfg(test)]
mod tests {
    use snakepit_proto::bridge::{TelemetryEventFilter, TelemetryToggle};

    use super::*;

    fn texts(texts: &[&str]) -> Vec<String> {
        texts.iter().map(|text| (*text).to_owned()).collect()
    }

    fn toggle(enabled: bool) -> Control {
        Control::Toggle(TelemetryToggle { enabled })
    }

    fn sampling(sampling_rate: f64, patterns: &[&str]) -> Control {
        let event_patterns = texts(patterns);
        Control::Sampling(TelemetrySamplingUpdate {
            sampling_rate,
            event_patterns,
        })
    }

    fn patterns(allow: &[&str], deny: &[&str]) -> Control {
        let (allow, deny) = (texts(allow), texts(deny));
        Control::Filter(TelemetryEventFilter { allow, deny })
    }

    fn apply(filter: &mut Filter, control: Control) -> Result<(), Failure> {
        let control = Some(control);
        filter.apply(TelemetryControl { control })
    }

    #[test]
    fn controls_select_events() {
        let mut filter = Filter::default();
        let mut rates = |control: Control| {
            apply(&mut filter, control).unwrap();
            ["pool.initialized", "pool.queue.timeout", "worker.crash"]
                .map(|event| filter.sampling_rate_for(event))
        };
        assert_eq!(rates(toggle(false)), [0.0, 0.0, 0.0]);
        assert_eq!(rates(toggle(true)), [1.0, 1.0, 1.0]);
        let allowed = patterns(&["snakepit.pool.*"], &["pool.queue.*"]);
        assert_eq!(rates(allowed), [1.0, 0.0, 0.0]);
        assert_eq!(rates(patterns(&[], &[])), [1.0, 1.0, 1.0]);
        assert_eq!(rates(sampling(0.5, &[])), [0.5, 0.5, 0.5]);
        assert_eq!(rates(sampling(0.25, &["pool.*"])), [0.25, 0.25, 0.5]);
        assert_eq!(rates(sampling(0.0, &["*.timeout"])), [0.25, 0.0, 0.5]);
        assert_eq!(rates(sampling(1.0, &[])), [1.0, 1.0, 1.0]);
    }

    #[test]
    fn events_are_sampled_at_random() {
        let mut filter = Filter::default();
        apply(&mut filter, sampling(0.5, &[])).unwrap();
        let event = TelemetryEvent::default();
        let selected = (0..1_000).filter(|_| filter.should_send(&event)).count();
        assert!((300..700).contains(&selected), "{selected}");
    }

    #[test]
    fn controls_have_limits() {
        let mut filter = Filter::default();
        for control in [
            sampling(-0.1, &[]),
            sampling(f64::NAN, &[]),
            sampling(1.0, &["p".repeat(257).as_str()]),
            patterns(&["a"; 257], &[]),
        ] {
            let refused = apply(&mut filter, control);
            assert!(matches!(refused, Err(Failure::Invalid(_))), "{refused:?}");
        }
        for number in 0..256 {
            apply(&mut filter, sampling(0.5, &[&number.to_string()])).unwrap();
        }
        assert!(apply(&mut filter, sampling(0.5, &["one more"])).is_err());
        apply(&mut filter, sampling(0.1, &["7"])).unwrap();
    }
}
