//! A bucket as a [`FileStore`], whose methods block.

mod transfer;

use std::error::Error;
use std::io::{self, ErrorKind};
use std::sync::{Arc, LazyLock, mpsc};
use std::time::Duration;
use std::{fmt, iter};

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use snakepit_storage::file_store::{FileInfo, FileStore, Listing, NewFile, ReadAt};
use tokio::runtime::{Builder, Runtime};

use self::transfer::{Download, Upload};
use crate::credentials::Credentials;
use crate::invalid;
use crate::url::BucketUrl;

/// Timeout of one request, including its body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Server errors, throttling and lost connections are retried with backoff, within these limits. By default, that would
/// take three minutes, in which nobody hears of the problem.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum length of a server's error code.
const CODE_CHARS_MAX: usize = 64;

/// Requests have a thread of their own, so that any thread can wait for them, even one of another runtime.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(1).thread_name("bucket");
    runtime.enable_all().build()
});

/// The files under one prefix.
#[derive(Clone)]
pub(crate) struct Bucket {
    pub s3: AmazonS3,
    url: Arc<BucketUrl>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.locate(""))
    }
}

impl Bucket {
    pub fn new(url: BucketUrl, credentials: Credentials) -> io::Result<Self> {
        // This fails if it has been done before.
        #[expect(
            deprecated,
            reason = "the nodes use ring everywhere; see `snakepit_proto::transport::tls`"
        )]
        let _ = rustls::crypto::ring::default_provider().install_default();
        let options = ClientOptions::new()
            .with_timeout(REQUEST_TIMEOUT)
            .with_allow_http(url.is_plain_http())
            .with_no_system_certificates(url.is_plain_http());
        let mut builder = AmazonS3Builder::new()
            .with_bucket_name(&url.bucket)
            .with_client_options(options)
            .with_disable_bulk_delete(true)
            .with_retry(RetryConfig {
                max_retries: RETRIES_MAX,
                retry_timeout: RETRY_TIMEOUT,
                ..RetryConfig::default()
            });
        if let Some(region) = &url.region {
            builder = builder.with_region(region);
        }
        if let Some(endpoint) = &url.endpoint {
            builder = builder.with_endpoint(endpoint.as_str());
        }
        if url.has_checksum {
            builder = builder.with_checksum_algorithm(Checksum::SHA256);
        }
        // Without a key, the library asks the metadata service.
        if let Credentials::Key { id, secret, token } = credentials {
            builder = builder
                .with_access_key_id(id)
                .with_secret_access_key(secret);
            if let Some(token) = token {
                builder = builder.with_token(token);
            }
        }
        let s3 = builder.build().map_err(|error| {
            let (place, cause) = (url.locate(""), root_cause(&error));
            invalid(format!(
                "cannot use {place}: {cause}; hint: check that this machine has CA certificates"
            ))
        })?;
        let url = Arc::new(url);
        Ok(Self { s3, url })
    }

    /// The key of a file.
    pub fn path(&self, name: &str) -> io::Result<Path> {
        Path::parse(format!("{}/{name}", self.url.prefix)).map_err(io::Error::other)
    }

    /// Send requests about a file, and wait for their result. `action` is a verb for the error.
    pub fn wait<T: Send + 'static>(
        &self,
        action: &str,
        name: &str,
        requests: impl Future<Output = object_store::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let runtime = RUNTIME
            .as_ref()
            .map_err(|error| io::Error::other(error.to_string()))?;
        let (sender, receiver) = mpsc::sync_channel(1);
        runtime.spawn(async move { drop(sender.send(requests.await)) });
        receiver.recv().map_err(io::Error::other)?.map_err(|error| {
            let (kind, problem) = explain(&error);
            let message = format!("cannot {action} {}: {problem}", self.locate(name));
            io::Error::new(kind, message)
        })
    }
}

impl FileStore for Bucket {
    fn locate(&self, name: &str) -> String {
        self.url.locate(name)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn NewFile>> {
        Ok(Box::new(Upload::new(self.clone(), name)))
    }

    fn open(&self, name: &str, bytes: u64) -> io::Result<Box<dyn ReadAt>> {
        Ok(Box::new(Download::new(self.clone(), name, bytes)))
    }

    fn list(&self) -> io::Result<Listing> {
        let (s3, prefix) = (self.s3.clone(), self.url.prefix.clone());
        // This follows all pages, and leaves out what is under longer prefixes.
        let list = async move { s3.list_with_delimiter(Some(&prefix)).await };
        let objects = self.wait("list", "", list)?.objects.into_iter();
        let files = objects.filter_map(|object| {
            let (bytes, modified) = (object.size, Some(object.last_modified.into()));
            let name = object.location.filename()?.to_owned();
            Some((name, FileInfo { bytes, modified }))
        });
        Ok(files.collect())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let (s3, path) = (self.s3.clone(), self.path(name)?);
        match self.wait("delete", name, async move { s3.delete(&path).await }) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}

fn root_cause(error: &object_store::Error) -> String {
    let causes = iter::successors(Some(error as &dyn Error), |&error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

/// The kind of an error, and its text with a hint. Of a response, this shows only the status and the code: servers repeat
/// the key id and the session token in the rest.
fn explain(error: &object_store::Error) -> (ErrorKind, String) {
    let cause = root_cause(error);
    let between = |start, end| Some(cause.split_once(start)?.1.split_once(end)?.0);
    let is_word =
        |code: &&str| code.len() <= CODE_CHARS_MAX && code.chars().all(char::is_alphanumeric);
    let code = between("<Code>", "</Code>").filter(is_word);
    let response = match (between("status code: ", ":"), code) {
        (Some(status), Some(code)) => format!("the server responded {status} ({code})"),
        (Some(reason), None) | (None, Some(reason)) => format!("the server responded {reason}"),
        (None, None) if cause.starts_with("Server returned") => "the server failed".to_owned(),
        (None, None) => cause.clone(),
    };
    let hint = match (error, code) {
        (_, Some("NoSuchBucket")) => "create the bucket, or correct its name in the URL",
        (object_store::Error::NotFound { .. }, None | Some("NoSuchKey")) => {
            return (ErrorKind::NotFound, response);
        }
        (_, Some("RequestTimeTooSkewed")) => "correct this machine's clock",
        _ if response.contains("responded 401") || response.contains("responded 403") => {
            "check the SNAKEPIT_S3_* credentials, and that they may list, read, write and delete there"
        }
        _ if response.contains("UnknownIssuer") => {
            "add the server's certificate authority to the system's trust store, or set SSL_CERT_FILE to its PEM file"
        }
        _ => "check the region and the endpoint in the URL, and that the server is reachable",
    };
    (ErrorKind::NotConnected, format!("{response}; hint: {hint}"))
}
