//! Requests of a visit: pages, and the files that they name. It connects to one address only, sends only `GET`, keeps its cookies, and
//! follows no link. `protocol` judges the result.

mod cookies;
mod html;
#[cfg(test)]
mod tests;

use std::time::Duration;

use baton_base::limits::PAGE_BYTES_MAX;
use baton_base::text;
use baton_rollout::agent::visit::{BalancerSite, ResourceKind, VisitResponse, VisitedResource};
use baton_spec::http_probe::HttpProbeOptions;
use futures::StreamExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use tokio::time::{Instant, sleep, timeout_at};
use url::{Position, Url};

use crate::probe::http;
use baton_host::user::ProcessUser;
use cookies::CookieJar;

/// Value of `User-Agent`.
const USER_AGENT: &str = "baton-visit";

/// Bytes of an answer that are read.
const BODY_BYTES_MAX: usize = 1024 * 1024;

/// Time for the rest of an answer that has begun. It may be a stream without an end.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);

/// Redirects that are followed for one path.
const REDIRECTS_MAX: usize = 10;

/// Styles and scripts that a visit asks for, and images.
const STYLES_AND_SCRIPTS_MAX: usize = 32;
const IMAGES_MAX: usize = 8;

/// Files that are asked for at once.
const CONCURRENT_FETCHES_MAX: usize = 4;

/// Visitor of one site at one address.
#[derive(Clone)]
pub struct VisitClient {
    /// Host and port to connect to.
    pub authority: String,
    /// Way there, and headers. Only `host` and `x-forwarded-proto` are sent.
    pub options: HttpProbeOptions,
    /// Site whose balancer the visitor stands in for, if it asks an instance.
    pub site: Option<BalancerSite>,
    /// User whose unix socket may be used.
    pub user: Option<ProcessUser>,
    /// Time limit for an answer, with its redirects. The files get twice as much together, and later ones are left out.
    pub timeout: Duration,
}

/// End of the requests for one path.
pub struct FetchResult {
    /// Result.
    pub resource: VisitedResource,
    /// Address and beginning of a page of HTML.
    html: Option<(Url, Vec<u8>)>,
    cookies: CookieJar,
}

impl VisitClient {
    /// Asks for the pages one after the other, and then for their files. A page without an answer ends the visit.
    pub async fn visit(&self, pages: &[String]) -> Vec<VisitedResource> {
        let mut fetched = Vec::<FetchResult>::new();
        for path in pages {
            if fetched
                .last()
                .is_some_and(|last| matches!(last.resource.answer, VisitResponse::Silence(_)))
            {
                break;
            }
            fetched.push(self.open(ResourceKind::Page, path).await);
        }
        self.fetch_assets(fetched).await
    }

    /// Asks for one path, as a new visitor.
    pub async fn open(&self, kind: ResourceKind, path: &str) -> FetchResult {
        let cookies = CookieJar::default();
        match self.public_url(path) {
            Ok(url) => self.fetch(kind, path.to_owned(), url, cookies).await,
            Err(error) => {
                let answer = VisitResponse::Silence(format!("the name of the site: {error}"));
                FetchResult {
                    resource: VisitedResource {
                        path: path.to_owned(),
                        kind,
                        answer,
                        led_to: None,
                        has_validator: false,
                    },
                    html: None,
                    cookies,
                }
            }
        }
    }

    /// Asks for the files of pages, and returns both.
    pub async fn fetch_assets(&self, pages: Vec<FetchResult>) -> Vec<VisitedResource> {
        let (mut resources, mut files) = (Vec::new(), Vec::<(ResourceKind, Url, CookieJar)>::new());
        for FetchResult { resource: stop, html, cookies } in pages {
            let is_unanswered = matches!(stop.answer, VisitResponse::Silence(_));
            resources.push(stop);
            if is_unanswered {
                return resources;
            }
            for (kind, url) in html.iter().flat_map(|(at, page)| html::assets(page, at)) {
                let limit =
                    if kind == ResourceKind::Image { IMAGES_MAX } else { STYLES_AND_SCRIPTS_MAX };
                let same_class = files.iter().filter(|file| {
                    (file.0 == ResourceKind::Image) == (kind == ResourceKind::Image)
                });
                if same_class.count() < limit
                    && self.is_same_site(&url)
                    && url.path().len() <= PAGE_BYTES_MAX
                    && files.iter().all(|(_, known, _)| known.path() != url.path())
                {
                    files.push((kind, url, cookies.clone()));
                }
            }
        }
        files.sort_by_key(|(kind, ..)| *kind);
        let fetches = futures::stream::iter(files)
            .map(|(kind, url, cookies)| self.fetch(kind, url.path().to_owned(), url, cookies))
            .buffered(CONCURRENT_FETCHES_MAX)
            .take_until(sleep(self.timeout * 2));
        resources.extend(fetches.map(|it| it.resource).collect::<Vec<_>>().await);
        resources
    }

    /// Returns the address of a path, as users know it.
    fn public_url(&self, path: &str) -> Result<Url, url::ParseError> {
        let header = |name: &str| self.options.headers.get(name).map(String::as_str);
        let is_https = self.options.has_tls || header("x-forwarded-proto") == Some("https");
        let scheme = if is_https { "https" } else { "http" };
        Url::parse(&format!("{scheme}://{}{path}", header("host").unwrap_or(&self.authority)))
    }

    /// Whether an address belongs to the site. A service that ignores `Host` names its own address.
    fn is_same_site(&self, url: &Url) -> bool {
        let is_of_site = self.public_url("/").is_ok_and(|site| {
            url.host() == site.host() && (url.port().is_none() || url.port() == site.port())
        });
        matches!(url.scheme(), "http" | "https")
            && (is_of_site || url.authority() == self.authority)
    }

    async fn fetch(
        &self,
        kind: ResourceKind,
        path: String,
        mut url: Url,
        mut cookies: CookieJar,
    ) -> FetchResult {
        let (deadline, mut requested, mut html) = (Instant::now() + self.timeout, Vec::new(), None);
        let (mut has_validator, mut led_to) = (false, None);
        let answer = loop {
            let (response, _connection) =
                match timeout_at(deadline, self.send(kind, &url, &cookies)).await {
                    Ok(Ok(answered)) => answered,
                    Ok(Err(reason)) => break VisitResponse::Silence(reason),
                    Err(_) => {
                        break VisitResponse::Silence(format!("not within {:?}", self.timeout));
                    }
                };
            requested.push((target(&url).to_owned(), cookies.clone()));
            let (head, body) = response.into_parts();
            let header =
                |name| head.headers.get(name).map(|it| String::from_utf8_lossy(it.as_bytes()));
            has_validator = header("etag").or(header("last-modified")).is_some();
            let next = header("location").filter(|_| head.status.is_redirection());
            let next = next.and_then(|it| url.join(&it).ok());
            led_to = next.as_ref().map(|it| text::shorten(it.path(), PAGE_BYTES_MAX)).or(led_to);
            head.headers
                .get_all("set-cookie")
                .iter()
                .filter_map(|line| line.to_str().ok())
                .for_each(|line| cookies.set(line));
            let Some(next) = next.filter(|it| self.is_same_site(it)) else {
                let is_html =
                    header("content-type").is_some_and(|it| it.to_lowercase().contains("html"));
                // A file is read too, because some services log an error if their client leaves early.
                let bytes = read_body_prefix(body).await;
                let is_page = is_html && head.status.is_success();
                if is_page
                    && kind != ResourceKind::Page
                    && bytes.trim_ascii_start().starts_with(b"<")
                {
                    break VisitResponse::Page;
                }
                html = is_page.then_some((url, bytes));
                break VisitResponse::Status(head.status.as_u16());
            };
            let is_loop =
                requested.iter().any(|(path, sent)| path == target(&next) && *sent == cookies)
                    || requested.len() > REDIRECTS_MAX;
            // Unless its headers are known, the balancer may tell of HTTPS by another one. The real site then decides.
            let is_exact = self.site.as_ref().is_some_and(|site| {
                site.is_https && site.headers.contains_key("x-forwarded-proto")
            });
            let is_upgrade = header("location")
                .is_some_and(|it| it.to_lowercase().starts_with("https:"))
                && !self.options.has_tls
                && ((is_loop && !is_exact) || url.scheme() == "http");
            if is_upgrade {
                led_to.take_if(|_| url.scheme() == "https");
                break VisitResponse::Status(head.status.as_u16());
            }
            if is_loop {
                break VisitResponse::Loop;
            }
            url = next;
        };
        FetchResult {
            resource: VisitedResource { path, kind, answer, led_to, has_validator },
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
            let own = site.headers.iter().map(|(name, value)| (name.as_str(), value.as_str()));
            for (name, value) in defaults.into_iter().chain(own) {
                options.headers.entry(name.to_owned()).or_insert_with(|| value.to_owned());
            }
        }
        options.headers.extend(cookies.header().map(|value| ("cookie".to_owned(), value)));
        let accept = if kind == ResourceKind::Page { "text/html,*/*;q=0.8" } else { "*/*" };
        let own = [("user-agent", USER_AGENT), ("accept", accept)];
        options.headers.extend(own.map(|(name, value)| (name.to_owned(), value.to_owned())));
        let scheme = if options.has_tls { "https" } else { "http" };
        let origin = format!("{scheme}://{}", self.authority);
        let address = format!("{origin}{}", target(url));
        // A query may hold a secret.
        let sent = http::send(&address, &options, self.user.clone()).await;
        // The advice after a semicolon is for a probe.
        sent.map_err(|reason| {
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
fn target(url: &Url) -> &str {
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
