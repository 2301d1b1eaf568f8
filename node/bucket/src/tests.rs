//! Tests with a scripted server on the loopback interface. `python/tests/cluster/test_bucket.py` uses a real one.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::thread;

use snakepit_storage::file_store::{FileStore as _, is_outage};

use super::*;

#[test]
fn urls_name_places_and_manifests() {
    let query = "?region=eu-west-1&endpoint=https://s3.example.invalid:9000&checksum=sha256";
    let mut url = BucketUrl::parse(&format!("s3://b/a/prod/1.json{query}")).unwrap();
    assert_eq!(url.take_manifest().as_deref(), Some("1.json"));
    assert_eq!(url.take_manifest(), None);
    assert_eq!(url.locate("x"), format!("s3://b/a/prod/x{query}"));
    assert_eq!(url.region.as_deref(), Some("eu-west-1"));
    assert_eq!(BucketUrl::parse("s3://b/").unwrap().locate("x"), "s3://b/x");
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
    ] {
        let error = check_url(url).unwrap_err().to_string();
        assert!(
            error.contains("hint") && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn credentials_come_only_from_our_variables_or_file() {
    let find = |variables: &[(&str, &str)]| {
        let value = |name: &str| Some(variables.iter().find(|pair| pair.0 == name)?.1.to_owned());
        match Credentials::find(value) {
            Ok(Credentials::Key { id, secret, token }) => format!("{id} {secret} {token:?}"),
            Ok(Credentials::MetadataService) => "metadata".into(),
            Err(error) => error.to_string(),
        }
    };
    let (id, secret) = ("SNAKEPIT_S3_ACCESS_KEY_ID", "SNAKEPIT_S3_SECRET_ACCESS_KEY");
    let metadata = ("SNAKEPIT_S3_METADATA_SERVICE", "true");
    let foreign = [("AWS_ACCESS_KEY_ID", "a"), ("AWS_SECRET_ACCESS_KEY", "b")];
    assert!(find(&foreign).contains("no credentials"));
    assert_eq!(find(&[(id, "a"), (secret, "b\n"), metadata]), "a b None");
    assert!(find(&[(id, "a"), metadata]).contains("incomplete"));
    assert!(find(&[(id, "a\nb"), (secret, "b")]).contains("malformed"));
    assert_eq!(find(&[metadata]), "metadata");

    let file = tempfile::NamedTempFile::new().unwrap();
    let variable = (
        "SNAKEPIT_S3_CREDENTIALS_FILE",
        file.path().to_str().unwrap(),
    );
    let profile =
        "[default]\naws_access_key_id = a\naws_secret_access_key=b\naws_session_token = c=\n";
    std::fs::write(&file, profile).unwrap();
    assert_eq!(find(&[variable]), "a b Some(\"c=\")");
    std::fs::write(&file, profile.repeat(2)).unwrap();
    assert!(find(&[variable]).contains("exactly one key"));
}

/// A bucket whose server gives these responses, one for each request.
fn serving(responses: Vec<(u16, String)>) -> Bucket {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        for ((status, body), stream) in responses.into_iter().zip(listener.incoming()) {
            let mut stream = stream.unwrap();
            let mut lines = BufReader::new(&stream).lines();
            lines.find(|line| line.as_ref().unwrap().is_empty());
            let head = format!("connection: close\r\ncontent-length: {}", body.len());
            write!(stream, "HTTP/1.1 {status} X\r\n{head}\r\n\r\n{body}").unwrap();
        }
    });
    let url = format!("s3://b/p?endpoint=http://{address}&allow_http=true");
    let (id, secret, token) = ("id".into(), "secret".into(), Some("hunter2".into()));
    let key = Credentials::Key { id, secret, token };
    Bucket::new(BucketUrl::parse(&url).unwrap(), key).unwrap()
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
        let file = serving(vec![response]).open("f", 1).unwrap();
        let error = file.read_range(&mut [0], 0).unwrap_err();
        let text = error.to_string();
        assert!(
            text.contains(expected) && !text.contains("hunter2"),
            "{text}"
        );
        assert_eq!(is_outage(&error), outage, "{text}");
    }
}
