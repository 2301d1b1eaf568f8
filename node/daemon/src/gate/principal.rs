//! Checks the name that a caller declares, before the name can reach the log.

use hyper::HeaderMap;
use snakepit_proto::headers::{self, PRINCIPAL};
use snakepit_report::terminal::is_control;
use tonic::Status;

use crate::failure::Failure;

/// Rejects a principal with control characters, which could disguise it in an audit.
pub(super) fn check_principal(request: &HeaderMap) -> Result<(), Status> {
    // The service itself rejects a malformed header.
    let principal = headers::text(request, PRINCIPAL).unwrap_or_default();
    let Some(control) = principal.and_then(|name| name.chars().find(|it| is_control(*it))) else {
        return Ok(());
    };
    let reason = format!(
        "the principal contains the control character U+{:04X}; hint: remove it from the name that the client sends in {PRINCIPAL}",
        u32::from(control)
    );
    Err(Failure::Invalid(reason).into_status())
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataMap;

    use super::*;

    #[test]
    fn only_names_with_control_characters_are_rejected() {
        let check = |name| {
            let mut metadata = MetadataMap::new();
            headers::insert_text(&mut metadata, PRINCIPAL, name);
            check_principal(&metadata.into_headers())
        };
        for name in ["", "ann b", "Zoë", "名前", "👩\u{200d}🔬"] {
            check(name).unwrap();
        }
        for name in ["ann\n", "a\tb", "\u{1b}[2J", "\u{85}", "a\u{202e}b"] {
            let status = check(name).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{name:?}");
        }
        let mut request = HeaderMap::new();
        request.insert(PRINCIPAL, "a\tb".parse().unwrap());
        assert!(
            check_principal(&request)
                .unwrap_err()
                .message()
                .contains("U+0009")
        );
    }
}
