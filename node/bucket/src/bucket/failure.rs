//! What a failed request means: whether waiting can help, and what to tell the operator.

use std::error::Error;
use std::io::ErrorKind;
use std::iter;

/// Maximum length of a server's error code.
const CODE_CHARS_MAX: usize = 64;

/// When a failed request is worth another attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    Never,
    /// With credentials that were read again.
    Once,
    /// If earlier requests have succeeded. Otherwise the URL or the credentials are probably wrong.
    IfItWorked,
    /// The server has asked for it.
    Always,
}

/// A failed attempt.
pub(super) struct Failure {
    pub kind: ErrorKind,
    pub retry: Retry,
    /// The cause and a hint. Of a response, this has only the status and the code: servers repeat the key id and the
    /// session token in the rest.
    pub text: String,
}

pub(super) fn root_cause(error: &object_store::Error) -> String {
    let causes = iter::successors(Some(error as &dyn Error), |&error| error.source());
    causes.last().map(ToString::to_string).unwrap_or_default()
}

impl Failure {
    /// `is_about_role` if the request went to the service that issues temporary credentials.
    pub fn new(error: &object_store::Error, is_about_role: bool) -> Self {
        let cause = root_cause(error);
        let between = |start, end| Some(cause.split_once(start)?.1.split_once(end)?.0);
        let is_word = |code: &&str| {
            code.len() <= CODE_CHARS_MAX && code.chars().all(|c| c.is_alphanumeric() || c == '.')
        };
        let code = between("<Code>", "</Code>").filter(is_word);
        let response = match (between("status code: ", ":"), code) {
            (Some(status), Some(code)) => format!("the server responded {status} ({code})"),
            (Some(reason), None) | (None, Some(reason)) => format!("the server responded {reason}"),
            (None, None) if cause.starts_with("Server returned") => "the server failed".to_owned(),
            (None, None) => cause.clone(),
        };
        let status = between("status code: ", " ").and_then(|status| status.parse().ok());
        let (status, code) = (status.unwrap_or(0_u16), code.unwrap_or_default());
        let is_missing = matches!(error, object_store::Error::NotFound { .. });
        if is_missing && matches!(code, "" | "NoSuchKey") {
            let (kind, retry, text) = (ErrorKind::NotFound, Retry::Never, response);
            return Self { kind, retry, text };
        }
        let retry = match (status, code) {
            (429, _) | (_, "SlowDown") => Retry::Always,
            (0 | 408 | 500 | 502..=504, _)
            | (_, "RequestTimeout" | "ExpiredToken" | "TokenRefreshRequired") => Retry::IfItWorked,
            _ => Retry::Once,
        };
        let hint = match (status, code) {
            _ if response.contains("UnknownIssuer") => {
                "add the server's certificate authority to the system's trust store, or set SSL_CERT_FILE to its PEM file"
            }
            _ if is_about_role => {
                "check the variables that name the role, its token file and its endpoint, and the role's trust policy"
            }
            (_, "NoSuchBucket") => "create the bucket, or correct its name in the URL",
            (_, "RequestTimeTooSkewed") => "correct this machine's clock",
            (_, "ExpiredToken" | "TokenRefreshRequired" | "InvalidToken") => {
                "renew the session token; to do so without a restart, keep it in SNAKEPIT_S3_CREDENTIALS_FILE"
            }
            (_, "InvalidObjectState") => {
                "restore the object from its archival storage class, and remove the lifecycle rule that moved it there"
            }
            (_, "NoSuchUpload") => "try again; the server has discarded the incomplete upload",
            (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden") => {
                "add virtual_hosted=true to the URL"
            }
            (400, _) if cause.contains("Object Lock") => "add checksum=sha256 to the URL",
            _ if code.starts_with("KMS.") => "check the bucket's KMS key, and your access to it",
            _ if status == 507 || code.contains("Quota") => "free space, or raise the quota",
            (429 | 500 | 502..=504, _) | (_, "SlowDown") => {
                "the server is overloaded or failing; try again later"
            }
            (408, _) | (_, "RequestTimeout") => "check the network connection to the server",
            (401 | 403, _) => {
                "check the SNAKEPIT_S3_* credentials, and that they may list, read, write and delete there"
            }
            _ => "check the region and the endpoint in the URL, and that the server is reachable",
        };
        let step = ["", "the role's credentials are unavailable: "][usize::from(is_about_role)];
        let (kind, text) = (
            ErrorKind::NotConnected,
            format!("{step}{response}; hint: {hint}"),
        );
        Self { kind, retry, text }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_name_the_remedy_for_the_cause() {
        let response = |status: u16, code: &str| {
            format!("Server returned non-2xx status code: {status} X: <Code>{code}</Code>")
        };
        for (cause, hint) in [
            (
                "invalid peer certificate: UnknownIssuer".into(),
                "SSL_CERT_FILE",
            ),
            (response(400, "ExpiredToken"), "renew the session token"),
            (response(403, "InvalidObjectState"), "storage class"),
            (response(400, "KMS.DisabledException"), "KMS key"),
            (response(403, "QuotaExceeded"), "raise the quota"),
            (response(503, "SlowDown"), "overloaded"),
            (response(400, "RequestTimeout"), "network"),
            (response(403, "PathStyleDomainForbidden"), "virtual_hosted"),
            (response(400, "InvalidRequest") + "Object Lock", "checksum"),
            (response(400, "AuthorizationHeaderMalformed"), "region"),
        ] {
            let (store, source) = ("S3", cause.into());
            let text = Failure::new(&object_store::Error::Generic { store, source }, false).text;
            assert!(text.split_once("hint:").unwrap().1.contains(hint), "{text}");
        }
    }
}
