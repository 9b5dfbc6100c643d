//! Middleware that protects the page from other sites that are open in the same browser.

use std::net::IpAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::uri::Authority;
use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};

/// Sent with every response. The page loads nothing from other hosts, runs no inline script, and
/// cannot be framed.
const SECURITY_HEADERS: [(HeaderName, &str); 4] = [
    (
        header::CONTENT_SECURITY_POLICY,
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    (header::REFERRER_POLICY, "no-referrer"),
    (header::CACHE_CONTROL, "no-store"),
];

/// Rejects requests for unknown host names. Otherwise another site could point its own name at this
/// address, and read the page (DNS rebinding).
pub(super) async fn check(
    State(allowed_names): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    let host =
        request.headers().get(header::HOST).and_then(|it| Authority::try_from(it.as_bytes()).ok());
    let host = host
        .map(|authority| authority.host().trim_matches(['[', ']']).to_ascii_lowercase())
        .unwrap_or_default();
    let mut response = match host == "localhost"
        || host.parse::<IpAddr>().is_ok()
        || allowed_names.contains(&host)
    {
        true => next.run(request).await,
        false => {
            let text = format!(
                "baton does not serve its page under this name. Use the IP address, or add this line at the top of \
                 /etc/baton/node.toml, and run `baton config reload`:\n\nweb_names = [\"{host}\"]\n"
            );
            (StatusCode::MISDIRECTED_REQUEST, text).into_response()
        }
    };
    response
        .headers_mut()
        .extend(SECURITY_HEADERS.map(|(name, value)| (name, HeaderValue::from_static(value))));
    response
}
