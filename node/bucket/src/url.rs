//! URLs of buckets: `s3://BUCKET/PREFIX?region=…&endpoint=…&allow_http=true&checksum=sha256&virtual_hosted=true`.

use std::io;

use object_store::path::Path;
use reqwest::Url;

use crate::invalid;

pub(crate) const SCHEME: &str = "s3://";

/// A place in a bucket. It contains no secret.
#[derive(Debug, Default)]
pub(crate) struct BucketUrl {
    pub bucket: String,
    pub prefix: Path,
    pub region: Option<String>,
    /// With `is_virtual_hosted`, its host begins with the name of the bucket.
    pub endpoint: Option<Url>,
    /// Whether requests name the bucket in the host instead of the path.
    pub is_virtual_hosted: bool,
    /// Whether uploads carry a checksum, which buckets with Object Lock require.
    pub has_checksum: bool,
    /// The parameters as they were written, with their question mark.
    query: String,
}

impl BucketUrl {
    pub fn parse(text: &str) -> io::Result<Self> {
        let wrong = |problem: &str| {
            invalid(format!(
                "the bucket's URL {problem}; hint: write s3://BUCKET/PREFIX, with the optional parameters region, endpoint, \
                 allow_http=true, checksum=sha256 and virtual_hosted=true; put credentials in the SNAKEPIT_S3_* variables"
            ))
        };
        let rest = text.strip_prefix(SCHEME).unwrap_or_default();
        let (place, query) = rest.split_at(rest.find('?').unwrap_or(rest.len()));
        let (bucket, prefix) = place.split_once('/').unwrap_or((place, ""));
        if !is_name(bucket) {
            return Err(wrong("has no valid bucket name"));
        }
        let mut url = Self {
            bucket: bucket.to_owned(),
            prefix: Path::parse(prefix).map_err(|_| wrong("has an invalid prefix"))?,
            query: query.to_owned(),
            ..Self::default()
        };
        let parsed = Url::parse(text).ok().filter(|url| url.fragment().is_none());
        let parsed = parsed.ok_or_else(|| wrong("is invalid"))?;
        let mut allows_http = false;
        for (name, value) in parsed.query_pairs() {
            match (&*name, &*value) {
                ("region", region) if is_name(region) => url.region = Some(region.to_owned()),
                ("endpoint", text) => {
                    let endpoint = Url::parse(text).ok().filter(is_endpoint);
                    url.endpoint = Some(endpoint.ok_or_else(|| {
                        wrong("has an endpoint that is not like https://HOST:PORT")
                    })?);
                }
                ("allow_http", "true" | "false") => allows_http = value == "true",
                ("virtual_hosted", "true" | "false") => url.is_virtual_hosted = value == "true",
                ("checksum", "sha256") => url.has_checksum = true,
                _ => return Err(wrong("has an unknown parameter, or an invalid value")),
            }
        }
        if let Some(endpoint) = url.endpoint.as_mut().filter(|_| url.is_virtual_hosted) {
            let host = endpoint.domain().map(|domain| format!("{bucket}.{domain}"));
            let changed = host.and_then(|host| endpoint.set_host(Some(&host)).ok());
            changed.ok_or_else(|| {
                wrong("needs an endpoint with a host name for virtual_hosted=true")
            })?;
        }
        if url.is_plain_http() && !allows_http {
            return Err(invalid(
                "the bucket's endpoint is not encrypted; hint: use https, or add allow_http=true to the URL",
            ));
        }
        Ok(url)
    }

    pub fn is_plain_http(&self) -> bool {
        self.endpoint.iter().any(|url| url.scheme() == "http")
    }

    /// If the URL names a manifest, return its name, and let the URL name its folder.
    pub fn take_manifest(&mut self) -> Option<String> {
        let name = self.prefix.filename()?.to_owned();
        let folder = self.prefix.as_ref().strip_suffix(&name);
        self.prefix = Path::parse(folder.filter(|_| name.ends_with(".json"))?).ok()?;
        Some(name)
    }

    /// The URL of a file, or of the place itself if the name is empty.
    pub fn locate(&self, name: &str) -> String {
        let mut parts = vec![&*self.bucket, self.prefix.as_ref(), name];
        parts.retain(|part| !part.is_empty());
        format!("{SCHEME}{}{}", parts.join("/"), self.query)
    }
}

fn is_name(text: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
    !text.is_empty() && text.chars().all(is_allowed)
}

fn is_endpoint(url: &Url) -> bool {
    let has_more = !url.username().is_empty() || url.password().is_some() || url.query().is_some();
    matches!(url.scheme(), "http" | "https") && !has_more
}
