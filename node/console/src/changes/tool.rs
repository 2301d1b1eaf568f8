//! Calls a tool: a form, then a preview, then the result.

use std::collections::BTreeMap;

use futures_util::StreamExt as _;
use serde_json::{Value as Json, json};
use snakepit_client::{CallAnswer, CallRequest, Chunk, Client, bytes_to_json, parse_json};
use snakepit_proto::bridge::{SessionUse, ToolSpec};

use super::arguments::{Parameter, parameters};
use crate::events::call_link;
use crate::html::{Block, Field, Form, Page, Problem, Result, Text, plural};
use crate::links::session_link;
use crate::pages::{call, values};
use crate::request::Request;

/// Maximum number of chunks of a stream that the page shows. These are the last ones.
const CHUNKS_MAX: usize = 100;

/// A tool, and what the user has typed for it.
struct Draft<'a> {
    request: &'a Request,
    spec: ToolSpec,
    parameters: Vec<Parameter>,
}

pub(crate) async fn form(request: Request) -> Result {
    let draft = Draft::new(&request).await?;
    Ok(draft.page().part("form", "Arguments", [draft.form()]))
}

/// Show the preview of a call. It has a key, with which the call is confirmed.
pub(crate) async fn submit(request: Request) -> Result {
    let draft = Draft::new(&request).await?;
    let page = draft.page();
    let page = match (draft.arguments(), request.text("key")) {
        (Err(problems), _) => {
            let notes = problems.into_iter().map(Block::note);
            return Ok(page.part("form", "Arguments", notes.chain([draft.form()])));
        }
        (Ok(arguments), "") => page.part("preview", "Preview", draft.preview(&arguments)),
        (Ok(arguments), key) => page.part("result", "Result", draft.call(arguments, key).await?),
    };
    Ok(page.part("form", "Other arguments", [draft.form()]))
}

impl<'a> Draft<'a> {
    async fn new(request: &'a Request) -> Result<Self> {
        let name = request.required("name")?;
        let tools = request.client.list_tools().await?.value;
        let tool = tools.into_iter().find(|tool| tool.spec.name == name);
        let missing = || Problem::not_found(format!("no running worker provides the tool {name}"));
        let spec = tool.ok_or_else(missing)?.spec;
        let parameters = parameters(&spec);
        Ok(Self {
            request,
            spec,
            parameters,
        })
    }

    fn session(&self) -> &str {
        if self.spec.uses_session() {
            self.request.text("session")
        } else {
            ""
        }
    }

    fn page(&self) -> Page {
        let paragraphs = self.spec.description.split("\n\n");
        let paragraphs = paragraphs.filter(|text| !text.trim().is_empty());
        Page::new(&self.spec.name)
            .above(Text::link("Tools", "/tools".into()) + " / Tool")
            .part("description", "", paragraphs.map(Block::plain))
    }

    fn form(&self) -> Block {
        let session = self.spec.uses_session().then(|| {
            let field = Field::line("session", "Session", self.session());
            field.hint(match self.spec.session_use() {
                SessionUse::Required => "The id of an existing session (required)",
                _ => "The id of an existing session (optional)",
            })
        });
        let mut fields = vec![Field::hidden("name", &self.spec.name)];
        fields.extend(session);
        fields.extend(self.parameters.iter().map(|it| it.field(self.text(it))));
        Form::change("/tool", "Preview the call", fields).into()
    }

    fn text(&self, parameter: &Parameter) -> &str {
        self.request.text(&parameter.field_name())
    }

    /// The arguments, or what is wrong with them.
    fn arguments(&self) -> std::result::Result<BTreeMap<String, Json>, Vec<String>> {
        let (mut arguments, mut problems) = (BTreeMap::new(), Vec::new());
        if self.spec.session_use() == SessionUse::Required && self.session().is_empty() {
            problems.push("The tool needs a session.".to_owned());
        }
        for parameter in &self.parameters {
            match parameter.value(self.text(parameter)) {
                Ok(value) => arguments.extend(value.map(|value| (parameter.name.clone(), value))),
                Err(problem) => problems.push(problem),
            }
        }
        if problems.is_empty() {
            Ok(arguments)
        } else {
            Err(problems)
        }
    }

    fn preview(&self, arguments: &BTreeMap<String, Json>) -> [Block; 3] {
        let (name, session) = (&self.spec.name, self.session());
        let effect = Text::plain(format!("This runs {name} with these arguments"));
        let effect = match session {
            "" => effect + ".",
            _ => effect + ". It can change the session " + session_link(session) + ".",
        };
        let key = format!("console-{}", uuid::Uuid::new_v4());
        let mut fields = vec![
            Field::hidden("name", name),
            Field::hidden("session", session),
            Field::hidden("key", key),
        ];
        let typed = |it: &Parameter| Field::hidden(it.field_name(), self.text(it));
        fields.extend(self.parameters.iter().map(typed));
        let form = Form::change("/tool", &format!("Call {name}"), fields);
        [
            Block::Text(effect),
            values::block(&json!(arguments)),
            form.into(),
        ]
    }

    async fn call(&self, parameters: BTreeMap<String, Json>, key: &str) -> Result<Vec<Block>> {
        let (client, session) = (&self.request.client, self.session());
        let mut call = CallRequest {
            tool: self.spec.name.clone(),
            session: session.to_owned(),
            parameters,
            is_limited_by_pool: true,
            ..CallRequest::default()
        };
        let (mut blocks, call_id) = if self.spec.only_streams() && self.spec.durable.is_none() {
            stream(client, call).await
        } else {
            // So the log has the call whatever the journal of its pool is, and reloading the page does not repeat it.
            call.idempotency_key = key.to_owned();
            let answer = client.call_tool(call).await?.value;
            let mut blocks = Vec::from(call::outcome(&answer.outcome));
            if !(answer.stdout.is_empty() && answer.stderr.is_empty()) {
                blocks.extend([
                    Block::plain("It printed:"),
                    values::lines(&(answer.stdout + &answer.stderr)),
                ]);
            }
            (blocks, answer.call_id)
        };
        let steps = [
            (!call_id.is_empty())
                .then(|| Text::plain("Call ") + call_link(&self.spec.name, &call_id, session)),
            (!session.is_empty()).then(|| Text::plain("Session ") + session_link(session)),
        ];
        blocks.push(Block::steps(steps));
        Ok(blocks)
    }
}

/// Read a stream to its end. Returns its last chunks, and the id of the call.
async fn stream(client: &Client, call: CallRequest) -> (Vec<Block>, String) {
    let mut chunks = client.call_stream(call);
    let (mut lines, mut count, mut call_id, mut problem) = (Vec::new(), 0, String::new(), None);
    let mut returned = None;
    while let Some(chunk) = chunks.next().await {
        match chunk {
            Ok(Chunk {
                result: Some(result),
                ..
            }) => match CallAnswer::try_from(*result) {
                Ok(answer) => returned = Some(call::outcome(&answer.outcome)),
                Err(error) => problem = Some(Block::problem(&error)),
            },
            Ok(chunk) if chunk.data.is_empty() => {}
            Ok(chunk) => {
                let value = parse_json(&chunk.data).unwrap_or_else(|| bytes_to_json(&chunk.data));
                if lines.len() == CHUNKS_MAX {
                    lines.remove(0);
                }
                lines.push(format!("{:.200}", value.to_string()));
                (count, call_id) = (count + 1, chunk.call_id);
            }
            Err(error) => problem = Some(Block::problem(&error)),
        }
    }
    let shown = if count > lines.len() {
        format!(". The last {CHUNKS_MAX} are")
    } else {
        String::new()
    };
    let chunks = plural(count as u64, "chunk");
    let summary = Block::plain(format!("It returned {chunks}{shown}:"));
    let blocks = [summary, Block::Code(lines.join("\n"))];
    let blocks = blocks.into_iter().chain(returned.into_iter().flatten());
    (blocks.chain(problem).collect(), call_id)
}
