//! `snakepit call`: call a tool.

mod replay;
mod stream;

use std::time::Duration;

use snakepit_client::{CallAnswer, CallRequest, Chunk, ClientError, StreamPosition};
use snakepit_proto::bridge::ToolSpec;

use crate::input::{Parameters, duration, pair};
use crate::output::print_note;
use crate::shared::tool_results;
use crate::{Context, Error, Result, note};

#[derive(Debug, clap::Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Option<Verb>,
    /// Name of the tool; write "-- replay" for a tool named "replay"
    #[arg(required = true)]
    tool: Option<String>,
    #[command(flatten)]
    parameters: Parameters,
    /// Session to run the tool in
    #[arg(short, long, env = "SNAKEPIT_SESSION", value_name = "ID")]
    session: Option<String>,
    /// Timeout for the call [default: --timeout if given, otherwise the pool's timeout]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    deadline: Option<Duration>,
    /// Print stream chunks as they arrive; not needed for a tool that always streams
    #[arg(long)]
    stream: bool,
    /// Pool to run the call in [default: any pool that has the tool]
    #[arg(long, value_name = "POOL")]
    pool: Option<String>,
    /// Retry the call if its worker or node fails; the tool may run twice
    #[arg(long)]
    idempotent: bool,
    /// Idempotency key; a retry with the same key returns the first call's result
    #[arg(long, value_name = "KEY")]
    idempotency_key: Option<String>,
    /// Resume this call's stream; requires journal=full on its pool. If the log is missing chunks, the call must also
    /// be idempotent
    #[arg(long, value_name = "CALL_ID")]
    resume: Option<String>,
    /// Index of the first chunk to print, starting at 0
    #[arg(long, value_name = "NUMBER", requires = "resume", default_value_t = 0)]
    from: u64,
    /// Correlation id for tracing, shared by all calls of one task
    #[arg(long, value_name = "ID")]
    correlation_id: Option<String>,
    /// Metadata for the tool; may be repeated
    #[arg(long, value_parser = pair, value_name = "KEY=VALUE")]
    meta: Vec<(String, String)>,
    /// Print the worker, the duration and the tool's output to standard error; for a stream, only the number of chunks
    #[arg(short, long)]
    verbose: bool,
}

#[derive(Debug, clap::Subcommand)]
enum Verb {
    /// Rerun recorded tool calls and compare the results
    ///
    /// Each tool runs with its recorded arguments, in a fork of its session as it was before the call. The original
    /// session is not modified, but side effects outside it (files, the network, other sessions) happen again.
    ///
    /// Exits with 0 if the results match, and with 1 if they differ or a call cannot be replayed.
    Replay(replay::Args),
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
    let (is_verbose, asks_for_stream, limit) = (args.verbose, args.stream, args.deadline);
    let client = context.client()?;
    let limited = match args.deadline {
        Some(deadline) => client.clone().with_timeout(deadline),
        None => client.clone(),
    };
    let name = args.tool.as_deref().unwrap_or_default();
    let tool = limited.find_tool(name).await?;
    let is_stream = match &tool {
        _ if args.resume.is_some() => true,
        Some(tool) => tool.only_streams() || (asks_for_stream && tool.supports_streaming),
        None => asks_for_stream,
    };
    let mut request = request(args, tool.as_ref())?;
    request.is_limited_by_pool = !context.globals.is_timeout_given;
    if is_stream && request.resume.is_none() && tool.as_ref().is_some_and(|it| it.is_limited()) {
        let id = client.submit_call(request).await.map_err(failure)?;
        let followed = tool_results::follow_job(context, &id, "");
        let Some(limit) = limit else {
            return followed.await;
        };
        return tokio::time::timeout(limit, followed).await.map_err(|_| {
            Error::unavailable(format!("the call timed out, but its job {id} continues"))
                .hint("follow it with `snakepit job stream`")
        })?;
    }
    if is_stream {
        return stream::run(context, request, is_verbose).await;
    }
    let answer = client.call_tool(request).await.map_err(failure)?.value;
    if is_verbose {
        print_output(&answer);
        print_details(&answer);
    }
    let call_id = answer.call_id.clone();
    let value = tool_results::value(answer)?;
    if asks_for_stream {
        // The tool returns one value, so this is the only chunk.
        let chunk = Chunk {
            data: value.to_string().into(),
            call_id,
            is_final: true,
            ..Default::default()
        };
        return stream::print(context, &chunk);
    }
    context.json(&value)
}

fn request(args: Args, tool: Option<&ToolSpec>) -> Result<CallRequest> {
    let number = args.from;
    Ok(CallRequest {
        parameters: args.parameters.read(tool)?,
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
            "it may have run, so check before you retry; --idempotency-key makes a call safe to retry",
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
}
