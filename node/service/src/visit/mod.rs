//! HTTP client for a visit, which fetches some pages and the assets that they reference, as a
//! browser would. It connects to a single address, sends only `GET`, keeps cookies, and follows no
//! links. `protocol` evaluates the result.

mod cookies;
mod html;
#[cfg(test)]
mod tests;

use std::time::Duration;

use baton_base::limits::PAGE_BYTES_MAX;
use baton_base::text;
use baton_spec::http_probe::HttpProbeOptions;
use baton_traffic::visit::{BalancerSite, ResourceKind, VisitResponse, VisitedResource};
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout_at};
use url::{Position, Url};

use crate::probe::http;
use baton_host::user::ProcessUser;
use cookies::CookieJar;

const USER_AGENT: &str = "baton-visit";

const BODY_BYTES_MAX: usize = 1024 * 1024;

/// Timeout for a response body, which may be an endless stream.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);

/// Redirects that are followed for one path.
const REDIRECTS_MAX: usize = 10;

/// Limits on the assets that one visit fetches.
const STYLES_AND_SCRIPTS_MAX: usize = 32;
const IMAGES_MAX: usize = 8;

const CONCURRENT_FETCHES_MAX: usize = 4;

/// Visits one site at one address.
#[derive(Clone)]
pub struct VisitClient {
    /// Host and port to connect to.
    pub authority: String,
    /// How to connect, and the headers. Of these, only `host` and `x-forwarded-proto` are sent.
    pub options: HttpProbeOptions,
    /// If the client connects directly to an instance: the site whose balancer it imitates.
    pub site: Option<BalancerSite>,
    /// User whose unix socket may be used.
    pub user: Option<ProcessUser>,
    /// Timeout for one path, including its redirects. All assets together get twice as long, and
    /// those that are not done by then are left out.
    pub timeout: Duration,
}

/// Result for one path, after following its redirects.
pub struct FetchResult {
    pub resource: VisitedResource,
    /// Final URL and the start of the body, if this is an HTML page.
    html: Option<(Url, Vec<u8>)>,
    cookies: CookieJar,
}

impl VisitClient {
    /// Fetches the pages one after the other, and then their assets. A page that gets no response
    /// ends the visit.
    pub async fn visit(&self, pages: &[String]) -> Vec<VisitedResource> {
        let mut results = Vec::<FetchResult>::new();
        for path in pages {
            if results.last().is_some_and(|previous| {
                matches!(previous.resource.response, VisitResponse::Silence(_))
            }) {
                break;
            }
            results.push(self.open(ResourceKind::Page, path).await);
        }
        self.fetch_assets(results).await
    }

    /// Fetches one path, without any cookies.
    pub async fn open(&self, kind: ResourceKind, path: &str) -> FetchResult {
        let cookies = CookieJar::default();
        match self.public_url(path) {
            Ok(url) => self.fetch(kind, path.to_owned(), url, cookies).await,
            Err(error) => {
                let outcome = VisitResponse::Silence(format!("the name of the site: {error}"));
                FetchResult {
                    resource: VisitedResource {
                        path: path.to_owned(),
                        kind,
                        response: outcome,
                        redirect_target: None,
                        has_validator: false,
                    },
                    html: None,
                    cookies,
                }
            }
        }
    }

    /// Fetches the assets of `pages`, and returns the results for both pages and assets.
    pub async fn fetch_assets(&self, pages: Vec<FetchResult>) -> Vec<VisitedResource> {
        let (mut resources, mut assets) =
            (Vec::new(), Vec::<(ResourceKind, Url, CookieJar)>::new());
        for FetchResult { resource, html, cookies } in pages {
            let is_unanswered = matches!(resource.response, VisitResponse::Silence(_));
            resources.push(resource);
            if is_unanswered {
                return resources;
            }
            for (kind, url) in html.iter().flat_map(|(page_url, page)| html::assets(page, page_url))
            {
                let limit =
                    if kind == ResourceKind::Image { IMAGES_MAX } else { STYLES_AND_SCRIPTS_MAX };
                let same_class_assets = assets.iter().filter(|file| {
                    (file.0 == ResourceKind::Image) == (kind == ResourceKind::Image)
                });
                if same_class_assets.count() < limit
                    && self.is_same_site(&url)
                    && url.path().len() <= PAGE_BYTES_MAX
                    && assets.iter().all(|(_, known_url, _)| known_url.path() != url.path())
                {
                    assets.push((kind, url, cookies.clone()));
                }
            }
        }
        assets.sort_by_key(|(kind, ..)| *kind);
        let fetches = futures::stream::iter(assets)
            .map(|(kind, url, cookies)| self.fetch(kind, url.path().to_owned(), url, cookies))
            .buffered(CONCURRENT_FETCHES_MAX)
            .take_until(sleep(self.timeout * 2));
        resources.extend(fetches.map(|it| it.resource).collect::<Vec<_>>().await);
        resources
    }

    /// Returns the URL of a path as users see it.
    fn public_url(&self, path: &str) -> Result<Url, url::ParseError> {
        let header = |name: &str| self.options.headers.get(name).map(String::as_str);
        let is_https = self.options.has_tls || header("x-forwarded-proto") == Some("https");
        let scheme = if is_https { "https" } else { "http" };
        Url::parse(&format!("{scheme}://{}{path}", header("host").unwrap_or(&self.authority)))
    }

    /// A service that ignores `Host` generates URLs with its own address, so those count too.
    fn is_same_site(&self, url: &Url) -> bool {
        let is_public_url = self.public_url("/").is_ok_and(|site| {
            url.host() == site.host() && (url.port().is_none() || url.port() == site.port())
        });
        matches!(url.scheme(), "http" | "https")
            && (is_public_url || url.authority() == self.authority)
    }

    async fn fetch(
        &self,
        kind: ResourceKind,
        path: String,
        mut url: Url,
        mut cookies: CookieJar,
    ) -> FetchResult {
        let (deadline, mut sent_requests, mut html) =
            (Instant::now() + self.timeout, Vec::new(), None);
        let (mut has_validator, mut redirected_to) = (false, None);
        let outcome = loop {
            let (response, _connection) =
                match timeout_at(deadline, self.send(kind, &url, &cookies)).await {
                    Ok(Ok(response)) => response,
                    Ok(Err(reason)) => break VisitResponse::Silence(reason),
                    Err(_) => {
                        break VisitResponse::Silence(format!("not within {:?}", self.timeout));
                    }
                };
            sent_requests.push((path_and_query(&url).to_owned(), cookies.clone()));
            let (head, body) = response.into_parts();
            let header =
                |name| head.headers.get(name).map(|it| String::from_utf8_lossy(it.as_bytes()));
            has_validator = header("etag").or(header("last-modified")).is_some();
            let location = header("location").filter(|_| head.status.is_redirection());
            let redirect_url = location.and_then(|it| url.join(&it).ok());
            redirected_to = redirect_url
                .as_ref()
                .map(|it| text::shorten(it.path(), PAGE_BYTES_MAX))
                .or(redirected_to);
            head.headers
                .get_all("set-cookie")
                .iter()
                .filter_map(|line| line.to_str().ok())
                .for_each(|line| cookies.set(line));
            let Some(redirect_url) = redirect_url.filter(|it| self.is_same_site(it)) else {
                let is_html =
                    header("content-type").is_some_and(|it| it.to_lowercase().contains("html"));
                // The body of an asset is read too, because some services log an error if the
                // client disconnects early.
                let bytes = read_body_prefix(body).await;
                let is_page = is_html && head.status.is_success();
                // An asset that turns out to be an HTML page is usually a fallback page for a
                // missing file.
                if is_page
                    && kind != ResourceKind::Page
                    && bytes.trim_ascii_start().starts_with(b"<")
                {
                    break VisitResponse::Page;
                }
                html = is_page.then_some((url, bytes));
                break VisitResponse::Status(head.status.as_u16());
            };
            let is_loop = sent_requests.iter().any(|(path, sent_cookies)| {
                path == path_and_query(&redirect_url) && *sent_cookies == cookies
            }) || sent_requests.len() > REDIRECTS_MAX;
            // Unless its headers are known, the balancer may signal HTTPS with another header. The
            // check of the real site then decides.
            let knows_https_header = self.site.as_ref().is_some_and(|site| {
                site.is_https && site.headers.contains_key("x-forwarded-proto")
            });
            let is_https_upgrade = header("location")
                .is_some_and(|it| it.to_lowercase().starts_with("https:"))
                && !self.options.has_tls
                && ((is_loop && !knows_https_header) || url.scheme() == "http");
            if is_https_upgrade {
                redirected_to.take_if(|_| url.scheme() == "https");
                break VisitResponse::Status(head.status.as_u16());
            }
            if is_loop {
                break VisitResponse::Loop;
            }
            url = redirect_url;
        };
        FetchResult {
            resource: VisitedResource {
                path,
                kind,
                response: outcome,
                redirect_target: redirected_to,
                has_validator,
            },
            html,
            cookies,
        }
    }

    async fn send(
        &self,
        kind: ResourceKind,
        url: &Url,
        cookies: &CookieJar,
    ) -> Result<http::StreamingResponse, String> {
        let mut options = self.options.clone();
        options.headers.retain(|name, _| matches!(name.as_str(), "host" | "x-forwarded-proto"));
        if let Some(site) = &self.site {
            let host = options.headers.get("host").unwrap_or(&self.authority).clone();
            let defaults = [
                ("x-forwarded-for", "127.0.0.1"),
                ("x-real-ip", "127.0.0.1"),
                ("x-forwarded-host", &host),
            ];
            let balancer_headers =
                site.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            for (name, value) in defaults.into_iter().chain(balancer_headers) {
                options.headers.entry(name.to_owned()).or_insert_with(|| value.to_owned());
            }
        }
        options.headers.extend(cookies.header().map(|value| ("cookie".to_owned(), value)));
        let accept = if kind == ResourceKind::Page { "text/html,*/*;q=0.8" } else { "*/*" };
        let client_headers = [("user-agent", USER_AGENT), ("accept", accept)];
        options
            .headers
            .extend(client_headers.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let scheme = if options.has_tls { "https" } else { "http" };
        let origin = format!("{scheme}://{}", self.authority);
        let address = format!("{origin}{}", path_and_query(url));
        // A query may hold a secret.
        let result = http::send(&address, &options, self.user.clone()).await;
        // The advice after a semicolon applies only to probes.
        result.map_err(|reason| {
            reason
                .to_string()
                .replace(&address, &origin)
                .split("; ")
                .next()
                .unwrap_or_default()
                .to_owned()
        })
    }
}

/// Returns the path with its query.
fn path_and_query(url: &Url) -> &str {
    &url[Position::BeforePath..Position::AfterQuery]
}

async fn read_body_prefix(mut body: Incoming) -> Vec<u8> {
    let (mut bytes, deadline) = (Vec::new(), Instant::now() + BODY_TIMEOUT);
    while bytes.len() < BODY_BYTES_MAX
        && let Ok(Some(Ok(frame))) = timeout_at(deadline, body.frame()).await
    {
        bytes.extend_from_slice(frame.data_ref().map_or(&[][..], |it| it));
    }
    bytes.truncate(BODY_BYTES_MAX);
    bytes
}
