//! Parses the first line of a balancer's HTTP check. The fuzzer includes this file, so it must not
//! use the rest of this crate.

/// Returns the group that an HTTP request line names, or an empty string for all groups. Returns
/// `None` unless the line is a GET or HEAD request.
pub(super) fn requested_group(line: &str) -> Option<&str> {
    let (method, rest) = line.split_once(' ')?;
    let (target, _) = rest.split_once(' ')?;
    matches!(method, "GET" | "HEAD").then(|| target.strip_prefix('/'))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_http_requests_name_a_group() {
        assert_eq!(requested_group("GET /web HTTP/1.1"), Some("web"));
        assert_eq!(requested_group("HEAD / HTTP/1.0"), Some(""));
        for other in ["web", "", "POST /web HTTP/1.1", "GET web HTTP/1.1", "GET /web"] {
            assert_eq!(requested_group(other), None, "{other}");
        }
    }
}
