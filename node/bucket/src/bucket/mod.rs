//! A bucket as a [`FileStore`], whose methods block.

mod failure;
mod transfer;

use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use object_store::aws::{AmazonS3, AmazonS3Builder, Checksum};
use object_store::path::Path;
use object_store::{ClientOptions, ObjectStore as _, ObjectStoreExt as _, RetryConfig};
use snakepit_storage::file_store::{FileInfo, FileStore, Listing, NewFile, ReadAt};
use tokio::runtime::{Builder, Runtime};

use self::failure::{Failure, Retry, root_cause};
use self::transfer::{Download, Upload};
use crate::credentials::{Credentials, Environment};
use crate::invalid;
use crate::url::BucketUrl;

/// Within one attempt, the library retries some failures, such as a throttled page of a listing. It keeps the credentials,
/// and skips some timeouts, so [`Bucket::wait`] makes further attempts.
const RETRIES_MAX: usize = 5;
const RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The delay between two attempts doubles within these limits.
const BACKOFF_MIN: Duration = Duration::from_millis(200);
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long to wait for a bucket.
#[derive(Clone, Copy)]
pub(crate) struct Timeouts {
    /// For one request, including its body.
    pub request: Duration,
    /// No attempt after the second one begins later than this.
    pub outage: Duration,
}

impl Timeouts {
    /// A node repeats its work by itself, and should report the cause of a failure soon.
    pub const NODE: Self = Self {
        request: Duration::from_secs(30),
        outage: Duration::ZERO,
    };
    /// A command that gives up may lose hours of work.
    pub const COMMAND: Self = Self {
        outage: Duration::from_secs(300),
        ..Self::NODE
    };
}

/// Requests have a thread of their own, so that any thread can wait for them, even one of another runtime.
static RUNTIME: LazyLock<io::Result<Runtime>> = LazyLock::new(|| {
    let mut runtime = Builder::new_multi_thread();
    runtime.worker_threads(1).thread_name("bucket");
    runtime.enable_all().build()
});

/// The files under one prefix.
#[derive(Clone)]
pub(crate) struct Bucket {
    s3: Arc<Mutex<AmazonS3>>,
    url: Arc<BucketUrl>,
    environment: Environment,
    timeouts: Timeouts,
    /// Whether a request has succeeded since the last outage that lasted too long. Cleanups must not wait for it again.
    has_worked: Arc<AtomicBool>,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.locate(""))
    }
}

impl Bucket {
    pub fn new(url: BucketUrl, environment: Environment, timeouts: Timeouts) -> io::Result<Self> {
        Ok(Self {
            s3: Arc::new(Mutex::new(client(&url, &environment, timeouts)?)),
            url: Arc::new(url),
            environment,
            timeouts,
            has_worked: Arc::default(),
        })
    }

    /// Send requests about a file until they succeed or are given up. They get a client and the key of the file, and must
    /// be safe to repeat. `action` is a verb for the error.
    pub fn wait<T: Send + 'static, F>(
        &self,
        action: &str,
        name: &str,
        requests: impl Fn(AmazonS3, Path) -> F,
    ) -> io::Result<T>
    where
        F: Future<Output = object_store::Result<T>> + Send + 'static,
    {
        let runtime = RUNTIME
            .as_ref()
            .map_err(|error| io::Error::other(error.to_string()))?;
        let path = Path::parse(format!("{}/{name}", self.url.prefix)).map_err(io::Error::other)?;
        let current = || self.s3.lock().unwrap_or_else(PoisonError::into_inner);
        let (end, mut backoff) = (Instant::now() + self.timeouts.outage, BACKOFF_MIN);
        loop {
            let s3 = current().clone();
            let (provider, requests) = (s3.credentials().clone(), requests(s3, path.clone()));
            let attempt = async move {
                // They are cached. Asking first shows which of the two servers has failed.
                let credentials = provider.get_credential().await;
                credentials.map_err(|error| Failure::new(&error, true))?;
                requests.await.map_err(|error| Failure::new(&error, false))
            };
            let (sender, receiver) = mpsc::sync_channel(1);
            runtime.spawn(async move { drop(sender.send(attempt.await)) });
            let failure = match receiver.recv().map_err(io::Error::other)? {
                Ok(result) => {
                    self.has_worked.store(true, Ordering::Relaxed);
                    return Ok(result);
                }
                Err(failure) => failure,
            };
            let may_pass = match failure.retry {
                Retry::IfItWorked => self.has_worked.load(Ordering::Relaxed),
                retry => retry == Retry::Always,
            };
            let is_first = backoff == BACKOFF_MIN && failure.retry != Retry::Never;
            if !(is_first || (may_pass && Instant::now() < end)) {
                self.has_worked.fetch_and(!may_pass, Ordering::Relaxed);
                let message = format!("cannot {action} {}: {}", self.locate(name), failure.text);
                return Err(io::Error::new(failure.kind, message));
            }
            thread::sleep(backoff);
            backoff = BACKOFF_MAX.min(backoff * 2);
            // New connections, and the current credentials. Their file is invalid while somebody rewrites it.
            if let Ok(s3) = client(&self.url, &self.environment, self.timeouts) {
                *current() = s3;
            }
        }
    }
}

fn client(url: &BucketUrl, environment: &Environment, timeouts: Timeouts) -> io::Result<AmazonS3> {
    // This fails if it has been done before.
    #[expect(
        deprecated,
        reason = "the nodes use ring everywhere; see `snakepit_proto::transport::tls`"
    )]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let credentials = Credentials::find(environment)?;
    let options = ClientOptions::new()
        .with_timeout(timeouts.request)
        .with_allow_http(url.is_plain_http())
        .with_no_system_certificates(url.is_plain_http() && !credentials.need_tls());
    let mut builder = AmazonS3Builder::new()
        .with_bucket_name(&url.bucket)
        .with_virtual_hosted_style_request(url.is_virtual_hosted)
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
        builder = builder.with_endpoint(endpoint.as_str().trim_end_matches('/'));
    }
    if url.has_checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    for (key, value) in credentials.0 {
        builder = builder.with_config(key, value);
    }
    builder.build().map_err(|error| {
        let (place, cause) = (url.locate(""), root_cause(&error));
        invalid(format!(
            "cannot use {place}: {cause}; hint: check that this machine has CA certificates"
        ))
    })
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
        // This follows all pages, and leaves out what is under longer prefixes.
        let list =
            |s3: AmazonS3, prefix| async move { s3.list_with_delimiter(Some(&prefix)).await };
        let objects = self.wait("list", "", list)?.objects.into_iter();
        let files = objects.filter_map(|object| {
            let (bytes, modified) = (object.size, Some(object.last_modified.into()));
            let name = object.location.filename()?.to_owned();
            Some((name, FileInfo { bytes, modified }))
        });
        Ok(files.collect())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let delete = |s3: AmazonS3, path| async move { s3.delete(&path).await };
        match self.wait("delete", name, delete) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result,
        }
    }
}
