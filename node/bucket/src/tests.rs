//! Tests with a scripted server on the loopback interface. `python/tests/cluster/test_bucket.py` uses a real one.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use snakepit_storage::file_store::{FileStore as _, is_outage};

use super::*;
use crate::credentials::{Credentials, Environment};

#[test]
fn urls_name_places_and_manifests() {
    let query = "?region=eu-west-1&endpoint=https://s3.example.invalid:9000&checksum=sha256";
    let mut url = BucketUrl::parse(&format!("s3://b/a/prod/1.json{query}")).unwrap();
    assert_eq!(url.take_manifest().as_deref(), Some("1.json"));
    assert_eq!(url.take_manifest(), None);
    assert_eq!(url.locate("x"), format!("s3://b/a/prod/x{query}"));
    assert_eq!(url.region.as_deref(), Some("eu-west-1"));
    assert_eq!(BucketUrl::parse("s3://b/").unwrap().locate("x"), "s3://b/x");
    let url = BucketUrl::parse(&format!("s3://b/a{query}&virtual_hosted=true")).unwrap();
    assert_eq!(
        url.endpoint.unwrap().as_str(),
        "https://b.s3.example.invalid:9000/"
    );
}

#[test]
fn invalid_urls_are_refused_and_not_repeated() {
    for url in [
        "s3://",
        "s3://id:hunter2@b/prod",
        "s3://b/a//hunter2",
        "s3://b?secret_access_key=hunter2",
        "s3://b?region=hunter2/",
        "s3://b?endpoint=hunter2",
        "s3://b?endpoint=https://id:hunter2@s3.example.invalid",
        "s3://b?endpoint=http://hunter2.invalid",
        "s3://hunter2?endpoint=https://127.0.0.1&virtual_hosted=true",
    ] {
        let error = check_url(url).unwrap_err().to_string();
        assert!(
            error.contains("hint") && !error.contains("hunter2"),
            "{error}"
        );
    }
}

/// The names and values of the settings that these variables select, or the error. This sends no request.
fn find(variables: &[(&str, &str)]) -> String {
    let owned = |pair: &(&str, &str)| (pair.0.to_owned(), pair.1.to_owned());
    let variables = std::collections::BTreeMap::from_iter(variables.iter().map(owned));
    let environment: Environment = Arc::new(move |name| variables.get(name).cloned());
    match Credentials::find(&environment) {
        Ok(found) => Vec::from_iter(
            found
                .0
                .iter()
                .map(|(key, value)| format!("{key:?}={value}")),
        )
        .join(" "),
        Err(error) => error.to_string(),
    }
}

#[test]
fn roles_need_an_opt_in_and_never_fall_back_to_the_metadata_service() {
    let (web, container) = (
        ("SNAKEPIT_S3_WEB_IDENTITY", "true"),
        ("SNAKEPIT_S3_CONTAINER_CREDENTIALS", "true"),
    );
    let (token, role) = (("AWS_WEB_IDENTITY_TOKEN_FILE", "t"), ("AWS_ROLE_ARN", "r"));
    let task = ("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "/task");
    let pod = ("AWS_CONTAINER_CREDENTIALS_FULL_URI", "u");
    assert!(find(&[token, role, task, pod]).contains("no credentials"));
    assert_eq!(
        find(&[web, token, role, task]),
        "WebIdentityTokenFile=t RoleArn=r"
    );
    let own_role = ("SNAKEPIT_S3_ROLE_ARN", "own");
    assert!(find(&[web, token, role, own_role]).ends_with("RoleArn=own"));
    assert_eq!(
        find(&[container, token, role, task]),
        "ContainerCredentialsRelativeUri=/task"
    );
    assert!(find(&[web, token]).contains("AWS_ROLE_ARN is not set"));
    assert!(find(&[web, role]).contains("TOKEN_FILE is not set"));
    assert!(find(&[container]).contains("FULL_URI is not set"));
    assert!(find(&[container, pod]).contains("TOKEN_FILE is not set"));
}

#[test]
fn keys_come_only_from_our_variables_or_file() {
    let (id, secret) = ("SNAKEPIT_S3_ACCESS_KEY_ID", "SNAKEPIT_S3_SECRET_ACCESS_KEY");
    let metadata = ("SNAKEPIT_S3_METADATA_SERVICE", "true");
    let foreign = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    assert!(find(&foreign).contains("no credentials"));
    assert_eq!(
        find(&[(id, "a"), (secret, "b\n"), metadata]),
        "AccessKeyId=a SecretAccessKey=b"
    );
    assert!(find(&[(id, "a"), metadata]).contains("incomplete"));
    assert!(find(&[(id, "a\nb"), (secret, "b")]).contains("malformed"));
    assert_eq!(find(&[metadata]), "");

    let file = tempfile::NamedTempFile::new().unwrap();
    let variable = (
        "SNAKEPIT_S3_CREDENTIALS_FILE",
        file.path().to_str().unwrap(),
    );
    let profile =
        "[default]\naws_access_key_id = a\naws_secret_access_key=b\naws_session_token = c=\n";
    std::fs::write(&file, profile).unwrap();
    assert_eq!(
        find(&[variable]),
        "AccessKeyId=a SecretAccessKey=b Token=c="
    );
    std::fs::write(&file, profile.repeat(2)).unwrap();
    assert!(find(&[variable]).contains("exactly one key"));
}

/// In place of a status: the server never responds.
const STALL: u16 = 0;

/// A bucket whose server gives these responses, one for each request, and the heads of the requests. The session token
/// changes whenever it is read.
fn scripted(
    responses: Vec<(u16, String)>,
    timeouts: Timeouts,
) -> (Bucket, Arc<Mutex<Vec<String>>>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let requests = Arc::new(Mutex::new(Vec::new()));
    let (seen, counted) = (requests.clone(), requests.clone());
    thread::spawn(move || {
        let mut stalled = Vec::new();
        // The port stays taken after the last response.
        let responses = responses
            .into_iter()
            .chain(std::iter::repeat(refusal(400, "Unexpected")));
        for ((status, body), stream) in responses.zip(listener.incoming()) {
            let mut stream = stream.unwrap();
            let (mut reader, mut head) = (BufReader::new(&stream), String::new());
            while reader.read_line(&mut head).unwrap() > 2 {}
            let length = head
                .lines()
                .find_map(|line| line.strip_prefix("content-length: "));
            let length = length.map_or(0, |length| length.parse().unwrap());
            io::copy(&mut reader.take(length), &mut io::sink()).unwrap();
            seen.lock().unwrap().push(head);
            if status == STALL {
                stalled.push(stream);
                continue;
            }
            let head = format!(
                "connection: close\r\netag: e\r\ncontent-range: bytes 0-0/1\r\ncontent-length: {}",
                body.len()
            );
            write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}").unwrap();
        }
    });
    let url = BucketUrl::parse(&format!(
        "s3://b/p?endpoint=http://{address}&allow_http=true"
    ));
    let environment: Environment = Arc::new(move |name| match name {
        "SNAKEPIT_S3_ACCESS_KEY_ID" | "SNAKEPIT_S3_SECRET_ACCESS_KEY" => Some("key".into()),
        "SNAKEPIT_S3_SESSION_TOKEN" => Some(format!("hunter2-{}", counted.lock().unwrap().len())),
        _ => None,
    });
    (
        Bucket::new(url.unwrap(), environment, timeouts).unwrap(),
        requests,
    )
}

fn serving(responses: Vec<(u16, String)>) -> Bucket {
    scripted(responses, Timeouts::NODE).0
}

fn one_byte() -> (u16, String) {
    (206, "x".into())
}

fn read(bucket: &Bucket) -> io::Result<()> {
    bucket.open("f", 1)?.read_range(&mut [0], 0)
}

fn refusal(status: u16, code: &str) -> (u16, String) {
    let echo = "<CanonicalRequest>x-amz-security-token:hunter2</CanonicalRequest>";
    (status, format!("<Error><Code>{code}</Code>{echo}</Error>"))
}

#[test]
fn listings_follow_pages_and_retry_throttled_requests() {
    let page = |name: &str, more: &str| {
        let file = format!(
            "<Key>p/{name}</Key><Size>7</Size><LastModified>2026-12-22T02:00:07Z</LastModified>"
        );
        (
            200,
            format!("<ListBucketResult><Contents>{file}</Contents>{more}</ListBucketResult>"),
        )
    };
    let next = "<NextContinuationToken>t</NextContinuationToken>";
    let bucket = serving(vec![
        page("b", next),
        refusal(503, "SlowDown"),
        page("a", ""),
    ]);
    assert_eq!(
        Vec::from_iter(bucket.list().unwrap().into_keys()),
        ["a", "b"]
    );
}

#[test]
fn only_a_missing_object_is_no_outage_and_no_error_repeats_the_request() {
    for (response, expected, outage) in [
        (
            refusal(404, "NoSuchKey"),
            "404 Not Found (NoSuchKey)",
            false,
        ),
        (refusal(404, "NoSuchBucket"), "create the bucket", true),
        (refusal(403, "SignatureDoesNotMatch"), "credentials", true),
        ((400, "a proxy saw hunter2".into()), "400 Bad Request", true),
        ((301, String::new()), "region", true),
    ] {
        let error = read(&serving(vec![response; 2])).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains(expected) && !text.contains("hunter2"),
            "{text}"
        );
        assert_eq!(is_outage(&error), outage, "{text}");
    }
}

#[test]
fn a_stalled_request_is_repeated() {
    let request = Duration::from_secs(2);
    let responses = vec![(STALL, String::new()), (204, String::new())];
    let (bucket, _) = scripted(
        responses,
        Timeouts {
            request,
            ..Timeouts::NODE
        },
    );
    // The library does not repeat this kind of request.
    bucket.delete("f").unwrap();
}

#[test]
fn refused_credentials_are_read_again() {
    for refused in [
        refusal(400, "ExpiredToken"),
        refusal(403, "InvalidAccessKeyId"),
    ] {
        let (bucket, requests) = scripted(vec![refused, one_byte(), one_byte()], Timeouts::NODE);
        read(&bucket).and_then(|()| read(&bucket)).unwrap();
        let requests = requests.lock().unwrap();
        assert!(requests[0].contains("hunter2-0"));
        assert!(requests[1..].iter().all(|head| head.contains("hunter2-1")));
    }
}

#[test]
fn only_commands_wait_for_an_outage_and_only_after_a_success() {
    let outage = || vec![refusal(400, "ExpiredToken"); 3];
    let responses = [outage(), vec![one_byte()]].concat();
    assert!(read(&scripted(responses.clone(), Timeouts::COMMAND).0).is_err());
    for (timeouts, survives) in [(Timeouts::NODE, false), (Timeouts::COMMAND, true)] {
        let (bucket, _) = scripted([vec![one_byte()], responses.clone()].concat(), timeouts);
        read(&bucket).unwrap();
        assert_eq!(read(&bucket).is_ok(), survives);
    }
    // Waiting does not help here.
    let denied = refusal(403, "AccessDenied");
    let bucket = scripted(vec![one_byte(), denied.clone(), denied], Timeouts::COMMAND).0;
    read(&bucket).unwrap();
    assert!(
        read(&bucket)
            .unwrap_err()
            .to_string()
            .contains("AccessDenied")
    );
}

#[test]
fn commands_outlast_throttling() {
    let mut responses = vec![refusal(503, "SlowDown"); 12];
    responses.push(one_byte());
    read(&scripted(responses, Timeouts::COMMAND).0).unwrap();
}

#[test]
fn an_upload_succeeds_if_an_earlier_attempt_has_completed_it() {
    let created =
        "<InitiateMultipartUploadResult><UploadId>u</UploadId></InitiateMultipartUploadResult>";
    let done = (200, String::new());
    let lost = refusal(400, "RequestTimeout");
    let responses = vec![
        (200, created.into()),
        lost.clone(),
        done.clone(),
        done.clone(),
        lost,
        refusal(404, "NoSuchUpload"),
        done,
    ];
    let (bucket, requests) = scripted(responses, Timeouts::NODE);
    let mut file = bucket.create("f").unwrap();
    file.write_all(&vec![0; (8 << 20) + 1]).unwrap();
    file.finish().unwrap();
    assert!(requests.lock().unwrap()[6].starts_with("HEAD /b/p/f "));
}
