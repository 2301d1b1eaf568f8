//! Parses and normalizes the CORS origins in `listen.web_origins`.

/// Parses a comma-separated list of origins. Each invalid entry is returned as an error.
pub fn origins(list: &str) -> impl Iterator<Item = Result<String, &str>> {
    let texts = list
        .split(',')
        .map(str::trim)
        .filter(|text| !text.is_empty());
    texts.map(|text| origin_of(text).ok_or(text))
}

/// Normalizes an origin to the form that browsers send: lowercase, without a trailing slash or default port. Returns
/// `None` if it is invalid.
fn origin_of(text: &str) -> Option<String> {
    let text = text.to_ascii_lowercase();
    let (scheme, host) = text.split_once("://")?;
    let host = host.strip_suffix('/').unwrap_or(host);
    let host = match (scheme, host.rsplit_once(':')) {
        ("http", Some((name, "80"))) | ("https", Some((name, "443"))) => name,
        _ => host,
    };
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-._:[]".contains(letter);
    let is_valid = |part: &str| !part.is_empty() && part.chars().all(is_allowed);
    (is_valid(scheme) && is_valid(host)).then(|| format!("{scheme}://{host}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_may_be_copied_from_a_browser_but_has_no_path_or_pattern() {
        assert_eq!(
            origin_of("https://App.example:443/").unwrap(),
            "https://app.example"
        );
        assert_eq!(origin_of("http://[::1]:443").unwrap(), "http://[::1]:443");
        for text in [
            "*",
            "null",
            "app.example",
            "https://*.example",
            "https://a/b",
            "file://",
        ] {
            assert_eq!(origin_of(text), None, "{text}");
        }
    }
}
