//! Logging to standard error. Every record includes the node's id.

use std::{fmt, io};

use anyhow::Context as _;
use snakepit_config::{LogFormat, LogSettings};
use snakepit_report::terminal::{Keep, Stream, escape};
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Format, Json, JsonFields, Writer};
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::registry::LookupSpan;
use tracing_subscriber::util::SubscriberInitExt as _;

/// Libraries that log network frames and headers, including tokens, at levels below `info`. They stay at `info` unless
/// the filter names them.
const NETWORK_LIBRARIES: &str = "h2=info,hyper=info,hyper_util=info,tower=info,tonic=info";
/// openraft logs an error for each request that arrives after it has stopped, which is normal during a shutdown. If it
/// stops because of a failure, the node reports that itself.
const LATE_RAFT_REQUESTS: &str = "openraft::raft::raft_inner=off,openraft::raft::stream_append=off,openraft::core::heartbeat::worker=off";

/// Sets up logging for this process, with colours only on a terminal. Fails if the filter is invalid, or if called
/// twice.
pub fn init_log(settings: &LogSettings, node_id: u64) -> anyhow::Result<()> {
    let colours = Stream::Error.is_terminal();
    subscriber(settings, node_id, || StandardError, colours)?
        .try_init()
        .context("the log is already set up in this process")
}

/// The subscriber that [`init_log`] installs. Tests pass a different writer.
pub(super) fn subscriber<W>(
    settings: &LogSettings,
    node_id: u64,
    writer: W,
    colours: bool,
) -> anyhow::Result<Box<dyn Subscriber + Send + Sync>>
where
    W: for<'a> MakeWriter<'a> + Send + Sync + 'static,
{
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter(&settings.level)?)
        .with_writer(writer)
        // Otherwise a failed write is reported with `eprintln!`, which panics if the terminal is gone or the disk is
        // full.
        .log_internal_errors(false)
        .with_ansi(colours);
    Ok(match settings.format {
        LogFormat::Text => {
            let format = Format::default().with_timer(TimeAndNodeId { node_id });
            Box::new(
                builder
                    .fmt_fields(EscapedFields)
                    .event_format(format)
                    .finish(),
            )
        }
        LogFormat::Json => Box::new(
            builder
                .fmt_fields(JsonFields::new())
                .event_format(JsonWithNodeId {
                    node_id,
                    inner: Format::default().json().flatten_event(true),
                })
                .finish(),
        ),
    })
}

fn filter(level: &str) -> anyhow::Result<EnvFilter> {
    let parse = |text: &str| {
        EnvFilter::builder().parse(text).with_context(|| {
            format!("log.level {level:?} is not a log filter; hint: write info, or info,snakepit_raft=debug")
        })
    };
    let filter = parse(level)?;
    match filter.max_level_hint() {
        Some(max_level) if max_level <= LevelFilter::INFO => {
            parse(&format!("{LATE_RAFT_REQUESTS},{level}"))
        }
        _ => parse(&format!("{NETWORK_LIBRARIES},{level}")),
    }
}

/// Receives exactly one record per write.
struct StandardError;

impl io::Write for StandardError {
    fn write(&mut self, record: &[u8]) -> io::Result<usize> {
        Stream::Error.write(&String::from_utf8_lossy(record), Keep::Colours)?;
        Ok(record.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Escapes the message and fields of text records, so that their contents can't forge another record.
struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(
        &self,
        mut writer: Writer<'writer>,
        fields: R,
    ) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&text, Keep::Nothing))
    }
}

/// Starts each text record with the time and the node's id.
struct TimeAndNodeId {
    node_id: u64,
}

impl FormatTime for TimeAndNodeId {
    fn format_time(&self, w: &mut Writer<'_>) -> fmt::Result {
        SystemTime.format_time(w)?;
        write!(w, " node={}", self.node_id)
    }
}

/// Writes JSON records with the node's id as their first field.
struct JsonWithNodeId {
    node_id: u64,
    inner: Format<Json, SystemTime>,
}

impl<S, N> FormatEvent<S, N> for JsonWithNodeId
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
    Format<Json, SystemTime>: FormatEvent<S, N>,
{
    fn format_event(
        &self,
        ctx: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut record = String::new();
        self.inner
            .format_event(ctx, Writer::new(&mut record), event)?;
        // The formatter doesn't support constant fields, so insert this one after the opening brace.
        match record.strip_prefix('{') {
            Some(rest) => write!(writer, "{{\"node\":{},{rest}", self.node_id),
            None => writer.write_str(&record),
        }
    }
}
