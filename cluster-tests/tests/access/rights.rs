//! What each role allows: all methods of all services, with each kind of token and session. `rights.txt` has the answers,
//! so that a person can review them. With `SNAKEPIT_RECORD=1`, the test writes the file.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::time::Duration;

use bytes::{Buf as _, BufMut as _};
use futures_util::future::join_all;
use prost::Message as _;
use prost::encoding::{message, string, uint32};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};
use snakepit_cluster_tests::command::output_of;
use snakepit_cluster_tests::raw::integer;
use snakepit_cluster_tests::users::with_token;
use snakepit_cluster_tests::{Cluster, Spec, programs};
use tonic::client::Grpc;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

/// After this time, a stream without an error counts as open.
const STREAM_OPENS: Duration = Duration::from_secs(2);
/// The user `limited` may use the first session, but not the second one. Some requests belong to no session.
const SESSIONS: [(&str, &str); 3] = [("own", "team-a/1"), ("other", "team-b/1"), ("none", "")];
const HEADER: &str = "\
# The roles that allow each method, and after them the sessions if these matter: the user's own, any other, or none.
# `limited` has the role client, with a pattern for its sessions. Without a valid token, a node refuses all methods.
";

/// Sends encoded messages, and ignores the content of responses.
#[derive(Clone, Copy, Default)]
struct Encoded;

impl Codec for Encoded {
    type Encode = Vec<u8>;
    type Decode = ();
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for Encoded {
    type Item = Vec<u8>;
    type Error = Status;

    fn encode(&mut self, message: Vec<u8>, to: &mut EncodeBuf<'_>) -> Result<(), Status> {
        to.put_slice(&message);
        Ok(())
    }
}

impl Decoder for Encoded {
    type Item = ();
    type Error = Status;

    fn decode(&mut self, from: &mut DecodeBuf<'_>) -> Result<Option<()>, Status> {
        from.advance(from.remaining());
        Ok(Some(()))
    }
}

/// All schemas, and their messages by full name.
struct Schema {
    files: FileDescriptorSet,
    messages: BTreeMap<String, DescriptorProto>,
}

impl Schema {
    fn new() -> Self {
        let files = FileDescriptorSet::decode(snakepit_proto::DESCRIPTORS).unwrap();
        let mut messages = BTreeMap::new();
        for file in &files.file {
            for message in &file.message_type {
                let name = format!(".{}.{}", file.package(), message.name());
                messages.insert(name, message.clone());
            }
        }
        Self { files, messages }
    }

    /// All methods: the path, and the name of the request.
    fn methods(&self) -> Vec<(String, String)> {
        let mut methods = Vec::new();
        for file in &self.files.file {
            for service in &file.service {
                for method in &service.method {
                    let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                    methods.push((path, method.input_type().to_owned()));
                }
            }
        }
        methods.sort();
        methods
    }

    fn has_session(&self, message: &str) -> bool {
        let mut fields = self.messages[message].field.iter();
        fields.any(|field| field.name() == "session_id")
    }

    /// A message on this session that is valid enough to reach the checks of the session.
    fn request(&self, name: &str, session: &str) -> Vec<u8> {
        let mut bytes = Vec::new();
        for field in &self.messages[name].field {
            if field.label() == Label::Repeated || field.oneof_index.is_some() {
                continue;
            }
            let number = u32::try_from(field.number()).unwrap();
            match (field.r#type(), field.name()) {
                (Type::String, "session_id") => string::encode(number, &session.into(), &mut bytes),
                (Type::String, "type") => string::encode(number, &"integer".into(), &mut bytes),
                (Type::String, name) if !name.ends_with("_json") => {
                    string::encode(number, &"x".into(), &mut bytes);
                }
                (Type::Message, name)
                    if name == "export" || field.type_name().ends_with(".StepResult") =>
                {
                    let inner = self.request(field.type_name(), session);
                    prost::encoding::bytes::encode(number, &inner, &mut bytes);
                }
                (Type::Message, _) if field.type_name() == ".google.protobuf.Any" => {
                    message::encode(number, &integer(1), &mut bytes);
                }
                (_, "format" | "target_version") => uint32::encode(number, &1, &mut bytes),
                _ => {}
            }
        }
        bytes
    }
}

/// Send a request, and return the code of the response.
async fn send(channel: &Channel, path: &str, message: Vec<u8>, token: Option<&str>) -> Code {
    let messages = tokio_stream::once(message);
    let request = match token {
        Some(token) => with_token(messages, token),
        None => Request::new(messages),
    };
    let mut client = Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let response = client.streaming(request, path.parse().unwrap(), Encoded);
    match tokio::time::timeout(STREAM_OPENS, response).await {
        Ok(Err(status)) => status.code(),
        Ok(Ok(_)) | Err(_) => Code::Ok,
    }
}

/// The sessions on which a user may call a method, as text. `None` if there are none.
async fn allowed(
    channel: &Channel,
    schema: &Schema,
    (path, request): &(String, String),
    (user, token): &(&str, String),
) -> Option<String> {
    let has_session = schema.has_session(request);
    let sessions = match has_session {
        true => &SESSIONS[..],
        false => &SESSIONS[2..],
    };
    let mut names = Vec::new();
    for (name, session) in sessions {
        let message = schema.request(request, session);
        match send(channel, path, message, Some(token.as_str())).await {
            Code::PermissionDenied => {}
            Code::Unauthenticated => panic!("{path}: the token of {user} is valid"),
            Code::Unimplemented => panic!("{path}: no node serves this method"),
            _ => names.push(*name),
        }
    }
    match names.len() {
        0 => None,
        count if count == sessions.len() => Some((*user).to_owned()),
        _ => Some(format!("{user}({})", names.join(" "))),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_role_allows_what_the_file_says() {
    let cluster = Cluster::start(Spec::nodes(1).encrypted()).await;
    let client = cluster.client();
    for (_, session) in &SESSIONS[..2] {
        let created = client.create_session(session, None, BTreeMap::new()).await;
        created.unwrap();
    }
    let removed = cluster.token("add removed --role admin");
    output_of(cluster.command(&["user", "rm", "removed"]));
    let refused = [
        None,
        Some("sp_ann_wrong".to_owned()),
        Some(cluster.token("add ended --role admin --for 1ms")),
        Some(removed),
    ];
    let users = [
        ("client", "add client"),
        ("limited", "add limited --sessions team-a/*"),
        ("auditor", "add auditor --role auditor"),
        ("worker", "add worker --role worker"),
        ("admin", "add admin --role admin"),
    ];
    let users = users.map(|(name, words)| (name, cluster.token(words)));

    let (channel, schema) = (cluster.channel(1).await, Schema::new());
    let mut text = HEADER.to_owned();
    for method in schema.methods() {
        let (path, request) = &method;
        // A node delays refusals, and concurrent requests share that delay.
        let refusals = refused.iter().map(async |token| {
            let message = schema.request(request, SESSIONS[0].1);
            let code = send(&channel, path, message, token.as_deref()).await;
            assert_eq!(code, Code::Unauthenticated, "{path} with {token:?}");
        });
        let roles = users
            .iter()
            .map(|user| allowed(&channel, &schema, &method, user));
        let (_, roles) = tokio::join!(join_all(refusals), join_all(roles));
        let roles: Vec<_> = roles.into_iter().flatten().collect();
        let roles = match roles.is_empty() {
            true => "-".to_owned(),
            false => roles.join(" "),
        };
        writeln!(text, "{}: {roles}", &path[1..]).unwrap();
    }
    check(&text);
}

/// Compare the answers with the file.
fn check(text: &str) {
    let path = programs::crate_dir().join("tests/access/rights.txt");
    if std::env::var_os("SNAKEPIT_RECORD").is_some_and(|value| value == "1") {
        fs::write(&path, text).unwrap();
    }
    let recorded = fs::read_to_string(&path).unwrap_or_default();
    let new: Vec<_> = text
        .lines()
        .filter(|line| !recorded.contains(line))
        .collect();
    assert!(
        recorded == text,
        "{} differs. New lines: {new:#?}. If they are right, run the test with SNAKEPIT_RECORD=1",
        path.display()
    );
}
