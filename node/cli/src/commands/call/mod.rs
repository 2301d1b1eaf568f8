//! `snakepit call`: call a tool.

mod replay;
mod stream;
mod tool;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde_json::Value as Json;
use snakepit_client::{CallAnswer, CallRequest, Chunk, ClientError, StreamPosition, ToolError};
use snakepit_evidence::Kind;
use snakepit_evidence::format::without_byte_order_mark;
use snakepit_machine::json;
use snakepit_proto::bridge::ToolSpec;

use crate::input::{duration, files, pair};
use crate::output::print_note;
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Name of the tool; write "-- replay" for a tool named "replay"
    #[arg(required = true)]
    tool: Option<String>,
    /// Parameters: JSON, or else text. A parameter of the type `str` gets text, also for 1.10 or true
    #[arg(value_parser = pair, value_name = "KEY=VALUE")]
    parameters: Vec<(String, String)>,
    /// Parameters as a JSON object; KEY=VALUE overrides them; - for standard input
    #[arg(long, value_name = "OBJECT")]
    json: Option<String>,
    /// Read the parameters from this file, a JSON object; - for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "json")]
    file: Option<PathBuf>,
    /// Session that the tool uses
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
    /// Maximum duration of the call [default: the value of --timeout if it is given, otherwise the limit of the pool]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    /// Print the chunks of a stream as they arrive; not needed if the tool always returns a stream
    #[arg(long)]
    stream: bool,
    /// Pool that runs the call [default: any pool that has the tool]
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Retry the call if its worker or node fails; the tool may run twice
    #[arg(long)]
    idempotent: bool,
    /// Idempotency key; a repeated call with this key returns the first result
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Resume the stream of this call; its pool must have the journal "full". If the log does not have all chunks, the
    /// call must be idempotent
    #[arg(long, value_name = "CALL_ID")]
    resume: Option<String>,
    /// Number of the first chunk to print, from 0
    #[arg(long, value_name = "NUMBER", requires = "resume", default_value_t = 0)]
    from: u64,
    /// Id shared by all calls of one task, for tracing
    #[arg(long, value_name = "ID")]
    correlation_id: Option<String>,
    /// Metadata for the tool; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Print the worker, the duration and the output of the tool on standard error
    #[arg(short, long)]
    verbose: bool,
    /// Print only the output of the tool on standard error
    #[arg(long, hide = true)]
    output_of_tool: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Call tools again as the log recorded it, and compare the results
    ///
    /// A tool runs with the recorded arguments, in a fork of its session as it was before the call. The session itself
    /// does not change. Effects outside of the session (files, the network, other sessions) happen again.
    ///
    /// The exit code is 0 if the results are equal, and 1 if they differ or the call cannot be replayed.
    Replay(replay::Args),
}

/// The parameters of --json or --file.
fn parameters(json: Option<&str>, file: Option<&Path>) -> Result<BTreeMap<String, Json>> {
    let file = file.or(json.filter(|text| *text == "-").map(Path::new));
    let bytes = match (file, json) {
        (Some(path), _) => files::read(path)?,
        (None, Some(text)) => text.into(),
        (None, None) => return Ok(BTreeMap::new()),
    };
    let invalid =
        |problem: &str| Error::usage(format!("the parameters are not a JSON object: {problem}"));
    let text = std::str::from_utf8(&bytes).map_err(|error| invalid(&error.to_string()))?;
    match json::read(without_byte_order_mark(text)) {
        Ok(Json::Object(object)) => Ok(object.into_iter().collect()),
        Ok(_) => Err(invalid("write {\"name\": value}")),
        Err(error) => Err(invalid(&error.to_string())),
    }
}

/// Call a tool. Its result is printed on standard output, its exception on standard error.
pub(crate) async fn run(context: &Context, args: Args) -> Result {
    if let Some(Verb::Replay(replay)) = &args.verb {
        if let Some(tool) = &args.tool {
            return Err(Error::usage(format!(
                "both tool {tool} and replay are given; hint: omit one of them"
            )));
        }
        return replay::run(context, replay).await;
    }
    let (is_verbose, asks_for_stream) = (args.verbose, args.stream);
    let shows_output = is_verbose || args.output_of_tool;
    let client = context.client()?;
    let limited = match args.deadline {
        Some(deadline) => client.clone().with_timeout(deadline),
        None => client.clone(),
    };
    let tool = tool::find(&limited, args.tool.as_deref().unwrap_or_default()).await?;
    let is_stream = match &tool {
        _ if args.resume.is_some() => true,
        Some(tool) => tool.only_streams() || (asks_for_stream && tool.supports_streaming),
        None => asks_for_stream,
    };
    let mut request = request(args, tool.as_ref())?;
    request.is_limited_by_pool = !context.globals.is_timeout_given;
    if is_stream {
        return stream::run(context, request, is_verbose).await;
    }
    let answer = client.call_tool(request).await.map_err(failure)?.value;
    if shows_output {
        print_output(&answer);
    }
    if is_verbose {
        print_details(&answer);
    }
    let value = answer.outcome.map_err(exception)?;
    if !answer.binary.is_empty() {
        let bytes = answer.binary.len();
        note!("the result has {bytes} bytes of binary data, which are not printed");
    }
    if asks_for_stream {
        // The tool returns one value, so this is the only chunk.
        return stream::print(
            context,
            &Chunk {
                data: value.to_string().into(),
                call_id: answer.call_id,
                is_final: true,
                ..Default::default()
            },
        );
    }
    context.json(&value)
}

fn request(args: Args, tool: Option<&ToolSpec>) -> Result<CallRequest> {
    let number = args.from;
    let mut parameters = parameters(args.json.as_deref(), args.file.as_deref())?;
    let given = args.parameters.into_iter();
    parameters.extend(given.map(|(name, text)| {
        let value = tool::value(&text, tool, &name);
        (name, value)
    }));
    Ok(CallRequest {
        parameters,
        tool: args.tool.unwrap_or_default(),
        session: args.session.unwrap_or_default(),
        metadata: args.meta.into_iter().collect(),
        deadline: args.deadline,
        is_limited_by_pool: false,
        idempotency_key: args.idempotency_key.unwrap_or_default(),
        pool: args.pool.unwrap_or_default(),
        idempotent: args.idempotent,
        correlation_id: args.correlation_id.unwrap_or_default(),
        resume: args
            .resume
            .map(|call_id| StreamPosition { call_id, number }),
    })
}

/// The error of a call without an answer.
fn failure(error: ClientError) -> Error {
    match error {
        ClientError::Unknown(message) => Error::failed(message).hint(
            "it may have run: check before you repeat it; with --idempotency-key, a call can be repeated safely",
        ),
        error => error.into(),
    }
}

/// Print what the tool wrote to its standard output and standard error.
fn print_output(answer: &CallAnswer) {
    for output in [&answer.stdout, &answer.stderr] {
        let output = output.trim_end_matches('\n');
        if !output.is_empty() {
            print_note(output);
        }
    }
}

/// Print where a call ran, and how long.
fn print_details(answer: &CallAnswer) {
    let mut text = format!(
        "call {} ran for {} ms on node {}, worker {}",
        answer.call_id, answer.execution_time_ms, answer.node_id, answer.worker_id
    );
    if !answer.pool.is_empty() {
        text += &format!(", pool {}", answer.pool);
    }
    if answer.attempts > 1 {
        text += &format!(", attempt {}", answer.attempts);
    }
    if answer.recorded {
        text += "; this is the result of an earlier call with the same idempotency key";
    }
    note!("{text}");
}

/// The error of a command whose tool raised an exception.
fn exception(error: ToolError) -> Error {
    let traceback = match error.traceback.trim_end() {
        "" => String::new(),
        lines => format!("\n{lines}"),
    };
    Error {
        message: format!(
            "the tool raised {}: {}{traceback}",
            error.r#type, error.message
        ),
        hint: Some(error.advice().to_owned()).filter(|hint| !hint.is_empty()),
        kind: Kind::Failed,
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use serde_json::json;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct CommandLine {
        #[command(flatten)]
        args: Args,
    }

    fn parse(line: &str) -> Result<CallRequest> {
        let parsed = CommandLine::try_parse_from(line.split(' '));
        request(parsed.map_err(Error::usage)?.args, None)
    }

    #[test]
    fn pairs_override_the_object() {
        let call = parse(r#"call t --json {"a":1,"b":2} b=3"#).unwrap();
        assert_eq!(json!(call.parameters), json!({"a": 1, "b": 3}));
        assert!(parse("call t --json [1]").is_err());
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("parameters.json");
        std::fs::write(&path, r#"{"a": 1}"#).unwrap();
        let call = parse(&format!("call t b=2 --file {}", path.display())).unwrap();
        assert_eq!(json!(call.parameters), json!({"a": 1, "b": 2}));
    }

    #[test]
    fn options_are_converted_into_a_request() {
        let line = "call t a=1 --pool p --idempotency-key k --resume c --from 4 --meta x=y";
        let call = parse(line).unwrap();
        let position = call.resume.unwrap();
        assert_eq!((position.call_id.as_str(), position.number), ("c", 4));
        assert_eq!(
            (call.pool.as_str(), call.idempotency_key.as_str()),
            ("p", "k")
        );
        assert_eq!(call.metadata["x"], "y");
        assert!(
            parse("call t --from 4").is_err(),
            "--from requires --resume"
        );
        assert!(!parse("call t").unwrap().idempotent);
    }

    #[test]
    fn exceptions_have_traceback_and_hint() {
        let mut error = ToolError {
            r#type: "ValueError".into(),
            message: "no".into(),
            traceback: "Traceback\n  line\n".into(),
            ..Default::default()
        };
        assert_eq!(
            exception(error.clone()).to_string(),
            "error: the tool raised ValueError: no\nTraceback\n  line"
        );
        error.traceback.clear();
        error.hint = "use smaller batches".into();
        assert_eq!(
            exception(error).to_string(),
            "error: the tool raised ValueError: no\nhint: use smaller batches"
        );
    }
}
