//! Tests the log format, and the metrics in `docs/reference/metrics.md`.

use std::io;
use std::sync::{Arc, Mutex};

use snakepit_config::{LogFormat, LogSettings};

use super::log::subscriber;
use super::metrics::{BUILD_INFO, CONNECTIONS, HTTP_REQUESTS, Metrics, describe};
use super::process;

const DOC: &str = include_str!(concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/metrics.md"
));

/// A writer whose clones write to the same buffer.
#[derive(Clone, Default)]
struct SharedBuffer(Arc<Mutex<Vec<u8>>>);

impl io::Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The lines that are logged while `work` runs.
fn records(level: &str, format: LogFormat, work: impl FnOnce()) -> Vec<String> {
    let buffer = SharedBuffer::default();
    let writer = buffer.clone();
    let settings = LogSettings {
        level: level.to_owned(),
        format,
    };
    let subscriber = subscriber(&settings, 7, move || writer.clone(), false).unwrap();
    tracing::subscriber::with_default(subscriber, work);
    let bytes = buffer.0.lock().unwrap().clone();
    String::from_utf8(bytes)
        .unwrap()
        .lines()
        .map(str::to_owned)
        .collect()
}

#[test]
fn text_records_begin_with_time_and_node() {
    let lines = records("info", LogFormat::Text, || {
        tracing::info_span!("apply", index = 3).in_scope(|| tracing::info!(size = 4, "applied"));
        tracing::debug!("not this");
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(
        lines[0].contains(" node=7  INFO apply{index=3}: "),
        "{lines:?}"
    );
    assert!(lines[0].ends_with("applied size=4"), "{lines:?}");
}

#[test]
fn a_text_record_is_one_line_without_control_characters() {
    let name = "x\r\x1b[31m\nINFO forged";
    let lines = records("info", LogFormat::Text, || {
        tracing::info_span!("request", %name).in_scope(|| tracing::info!(%name, "about {name}"));
    });
    assert_eq!(lines.len(), 1, "{lines:?}");
    assert!(!lines[0].contains(char::is_control), "{lines:?}");
    assert_eq!(lines[0].matches("\\nINFO forged").count(), 3, "{lines:?}");
}

#[test]
fn json_records_are_objects_with_the_node() {
    let lines = records("info", LogFormat::Json, || {
        tracing::warn!(text = "a \"b\"\n", "line\nbreak");
        tracing::info!("two");
    });
    assert_eq!(lines.len(), 2, "{lines:?}");
    let record: serde_json::Value = serde_json::from_str(&lines[0]).unwrap();
    assert_eq!(record["node"], 7);
    assert_eq!(record["level"], "WARN");
    assert_eq!(record["message"], "line\nbreak");
    assert_eq!(record["text"], "a \"b\"\n");
}

#[test]
fn network_libraries_log_details_only_if_they_are_named() {
    let work = || {
        tracing::debug!(target: "h2::codec", "headers");
        tracing::debug!(target: "snakepit", "mine");
    };
    let messages = |level: &str| -> Vec<String> {
        records(level, LogFormat::Text, work)
            .iter()
            .filter_map(|line| line.split(' ').next_back().map(str::to_owned))
            .collect()
    };
    assert_eq!(messages("debug"), ["mine"]);
    assert_eq!(messages("debug,h2=debug"), ["headers", "mine"]);
    assert_eq!(messages("off"), Vec::<String>::new());
}

#[test]
fn an_invalid_filter_is_an_error() {
    let settings = LogSettings {
        level: "a=b=c".to_owned(),
        format: LogFormat::Text,
    };
    let Err(error) = subscriber(&settings, 7, io::sink, false) else {
        panic!("the filter was accepted")
    };
    assert!(
        error
            .to_string()
            .starts_with("log.level \"a=b=c\" is not a log filter")
    );
}

/// The metrics page, with a counter and a histogram of each unit.
fn rendered() -> String {
    let (recorder, handle) = Metrics::build().unwrap();
    metrics::with_local_recorder(&recorder, || {
        describe();
        metrics::counter!(HTTP_REQUESTS, "path" => "/", "status" => "200").increment(1);
        metrics::histogram!("test_apply_seconds").record(0.003);
        metrics::histogram!("test_append_bytes").record(5_000.0);
        metrics::histogram!("test_batch_commands").record(3.0);
        handle.render()
    })
}

#[test]
fn histograms_have_buckets_for_their_unit() {
    let page = rendered();
    for expected in [
        "test_apply_seconds_bucket{le=\"0.0025\"} 0",
        "test_apply_seconds_bucket{le=\"0.005\"} 1",
        "test_append_bytes_bucket{le=\"16384\"} 1",
        "test_batch_commands_bucket{le=\"2\"} 0",
        "test_batch_commands_bucket{le=\"4\"} 1",
    ] {
        assert!(
            page.lines().any(|line| line == expected),
            "{expected} is not in\n{page}"
        );
    }
}

#[test]
fn the_page_has_metrics_of_process_and_build() {
    let page = rendered();
    let value = |name: &str| -> f64 {
        let line = page
            .lines()
            .find(|line| line.starts_with(&format!("{name} ")));
        line.unwrap_or_else(|| panic!("{name} is not in\n{page}"))
            .split(' ')
            .nth(1)
            .unwrap()
            .parse()
            .unwrap()
    };
    assert!(value("process_resident_memory_bytes") > 1e6);
    assert!(value("process_open_fds") >= 3.0);
    assert!(value("process_threads") >= 1.0);
    assert!(value("process_cpu_seconds_total") >= 0.0);
    assert!(page.contains("# TYPE process_cpu_seconds_total counter\n"));
    assert!(page.contains("# TYPE process_threads gauge\n"));
    assert!(value("process_start_time_seconds") > 1.6e9);
    assert!(page.contains(&format!(
        "{BUILD_INFO}{{version=\"{}\"",
        env!("CARGO_PKG_VERSION")
    )));
}

#[test]
fn the_process_name_does_not_affect_cpu_time() {
    let stat = "42 (a) b (c)) S 1 2 3 4 5 6 7 8 9 10 150 50 0 0 20 0 3 0 100 0 0";
    assert_eq!(process::cpu_seconds(stat), Some(2.0));
    assert_eq!(process::cpu_seconds("42 (x) S 1"), None);
}

#[test]
fn all_metrics_of_the_interface_have_a_help_text() {
    let recorded = include_str!("../../../../cluster-tests/interface/metrics.txt");
    let names: Vec<_> = recorded
        .lines()
        .filter(|name| !name.contains('{'))
        .collect();
    let (recorder, handle) = Metrics::build().unwrap();
    let page = metrics::with_local_recorder(&recorder, || {
        describe();
        names
            .iter()
            .for_each(|name| metrics::gauge!(*name).set(1.0));
        handle.render()
    });
    for name in names {
        assert!(page.contains(&format!("# HELP {name} ")), "{name}");
    }
    let help = "When the last backup completed, as a Unix timestamp; 0 if there is none\n";
    assert!(page.contains(help), "{page}");
}

#[test]
fn a_gauge_that_is_nan_is_left_out() {
    let (recorder, handle) = Metrics::build().unwrap();
    let page = metrics::with_local_recorder(&recorder, || {
        metrics::gauge!("late", "name" => "kept").set(0.0);
        metrics::gauge!("late", "name" => "removed").set(f64::NAN);
        handle.render()
    });
    assert!(page.contains("late{name=\"kept\"} 0\n"), "{page}");
    assert!(!page.contains("removed"), "{page}");
}

#[test]
fn the_metrics_are_documented() {
    let names = process::gauges().into_iter().map(|(name, _)| name).chain([
        HTTP_REQUESTS,
        CONNECTIONS,
        BUILD_INFO,
    ]);
    for name in names {
        assert!(
            DOC.contains(&format!("| `{name}` |")),
            "{name} is missing in docs/reference/metrics.md"
        );
    }
}
