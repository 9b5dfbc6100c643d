//! Checks a site as a visitor reaches it: by its public name, through firewalls and a CDN. The
//! servers cannot test that path themselves.

use std::net::IpAddr;
use std::time::Duration;

use crate::terminal::output::eprint_line;
use baton_api::context::ClientContext;
use baton_api::exit::{CommandError, Exit};
use baton_api::fix::Fix;
use baton_api::http_client;
use baton_api::problems::{Problem, ProblemKind};
use baton_api::view::{GroupView, MeshStatus, SiteView};
use baton_base::id::GroupName;
use baton_mesh::diagnosis::is_private;
use baton_service::visit::VisitClient;
use baton_spec::http_probe::HttpProbeOptions;
use baton_traffic::visit::VisitResponse;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use url::Url;

/// Timeouts for a DNS lookup or a connection, and for the response.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

const REDIRECTS_MAX: usize = 10;

/// Parts of rustls's error messages for a certificate that no client would accept.
const INVALID_CERTIFICATE_ERRORS: [&str; 2] = ["certificate expired", "not valid for name"];

const REDIRECT_LOOP_MESSAGE: &str = "is a loop of redirects";
const REDIRECT_LOOP_FIX: &str = "if a CDN is before the balancer, let it connect by HTTPS. At Cloudflare, that is the mode \"Full (strict)\"";
const SERVER_ERROR_FIX: &str =
    "check that the name leads to the balancer, and that a CDN or proxy before it can connect";

pub enum SiteCheckResult {
    Reachable,
    /// Visitors would get no page.
    Broken(Problem),
    /// This machine cannot tell. Holds a message for the user.
    Unknown(String),
}

/// Returns the public URL of a site that works on its balancer. A private address says nothing
/// about what visitors get.
pub fn public_url(views: &[SiteView]) -> Option<Url> {
    let view = views.iter().find(|view| view.problem.is_none() && !view.is_intended)?;
    let mut url = Url::parse(view.address.as_ref()?).ok()?;
    if view.is_inner {
        url.set_port(None).ok()?;
    }
    let host = url.host_str()?.trim_matches(['[', ']']);
    let is_public = host
        .parse::<IpAddr>()
        .map_or(host.contains('.'), |ip| !view.is_inner && !ip.is_loopback() && !is_private(ip));
    is_public.then_some(url)
}

/// Returns a group's public URL. Right after the first release, baton's periodic test requests to
/// the site have not reported an address yet, so the group's first domain is used.
fn group_public_url(status: &MeshStatus, name: &GroupName) -> Option<Url> {
    match status.sites.get(name.as_str()) {
        _ if status.group(name).is_some_and(|group| group.maintenance().is_some()) => None,
        Some(site) if site.is_off || !site.views.is_empty() => public_url(&site.views),
        _ => {
            let group = status.group(name).filter(|group| group.version.is_some())?;
            let scheme = if group.front.is_https { "https" } else { "http" };
            Url::parse(&format!("{scheme}://{}/", group.settings.domains.names.first()?)).ok()
        }
    }
}

/// Requests a page, and follows its redirects within the site.
pub async fn check(group: &str, page: &Url) -> SiteCheckResult {
    check_with_intended(group, page, &[]).await
}

/// Like [`check`], but a status among `intended` is no failure.
async fn check_with_intended(group: &str, page: &Url, intended: &[u16]) -> SiteCheckResult {
    // A firewall that is meant to keep this machine out must not excuse an error that all visitors get.
    let broken_result = |topic: &str, symptom: &str, fix: &str| {
        SiteCheckResult::Broken(
            ProblemKind::Site
                .for_group(group, format!("from this machine, {page} {symptom}"))
                .with_topic(topic)
                .with_fix(Fix::manual(fix)),
        )
    };
    let error_status = |status: u16| match intended.contains(&status) {
        true => SiteCheckResult::Reachable,
        false => broken_result(&status.to_string(), &format!("answers {status}"), SERVER_ERROR_FIX),
    };
    let unknown_result = |reason: String| {
        SiteCheckResult::Unknown(format!("{group}: {page} was not checked from outside: {reason}"))
    };
    let client = http_client::builder().and_then(|builder| {
        builder
            .user_agent("baton-visit")
            .connect_timeout(CONNECT_TIMEOUT)
            .timeout(RESPONSE_TIMEOUT)
            .build()
            .map_err(http_client::describe_error)
    });
    let (client, mut url) = match client {
        Ok(client) => (client, page.clone()),
        Err(reason) => return unknown_result(reason),
    };
    let site_of = |url: &Url| url.host_str().map(|host| host.trim_start_matches("www.").to_owned());
    for _ in 0..=REDIRECTS_MAX {
        let response = match client
            .get(url.clone())
            .header("accept", "text/html,*/*;q=0.8")
            .send()
            .await
        {
            Ok(response) => response,
            Err(error) => {
                let (host, port) = (
                    url.host_str().unwrap_or_default(),
                    url.port_or_known_default().unwrap_or_default(),
                );
                let Ok(Ok(resolved)) =
                    timeout(CONNECT_TIMEOUT, lookup_host(format!("{host}:{port}"))).await
                else {
                    return unknown_result("its name does not resolve on this machine".to_owned());
                };
                let resolved = Vec::from_iter(resolved);
                let addresses =
                    Vec::from_iter(resolved.iter().map(|address| address.ip().to_string()))
                        .join(", ");
                return match timeout(CONNECT_TIMEOUT, TcpStream::connect(&*resolved)).await {
                    // TCP works, so TLS has failed. This machine may just not trust a private
                    // certificate authority.
                    Ok(Ok(_)) if error.is_connect() && !error.is_timeout() => {
                        match http_client::describe_error(error) {
                            reason
                                if INVALID_CERTIFICATE_ERRORS
                                    .iter()
                                    .any(|text| reason.contains(text)) =>
                            {
                                broken_result(
                                    "certificate",
                                    &format!("has a certificate that browsers refuse: {reason}"),
                                    "check that the name leads to the balancer, and the certificate of a CDN or proxy before it",
                                )
                            }
                            reason => match request_unverified(&url).await {
                                Some(VisitResponse::Loop) => {
                                    broken_result("loop", REDIRECT_LOOP_MESSAGE, REDIRECT_LOOP_FIX)
                                }
                                Some(VisitResponse::Status(status @ 500..)) => error_status(status),
                                _ => unknown_result(reason),
                            },
                        }
                    }
                    Ok(Ok(_)) => broken_result(
                        "outside",
                        &format!("gives no answer at {addresses}"),
                        "check the CDN or proxy before the balancer",
                    ),
                    _ => broken_result(
                        "outside",
                        &format!("accepts no connection at {addresses}"),
                        &format!(
                            "open tcp/{port} in the firewalls of the balancer and of its provider, or correct the address in DNS"
                        ),
                    ),
                };
            }
        };
        let (status, headers) = (response.status(), response.headers());
        if status.is_server_error() {
            return error_status(status.as_u16());
        }
        let redirect_url = headers
            .get("location")
            .filter(|_| status.is_redirection())
            .and_then(|to| url.join(to.to_str().ok()?).ok());
        // A browser would send the cookie back, so following the redirect without it could look
        // like a loop. A permanent redirect does not depend on a cookie, and a CDN may add cookies
        // to any response.
        let may_need_cookie =
            headers.contains_key("set-cookie") && !matches!(status.as_u16(), 301 | 308);
        match redirect_url.filter(|next| site_of(next) == site_of(page) && !may_need_cookie) {
            Some(next) => url = next,
            None => return SiteCheckResult::Reachable,
        }
    }
    broken_result("loop", REDIRECT_LOOP_MESSAGE, REDIRECT_LOOP_FIX)
}

/// Requests a file that only the group's balancers have. Another server behind the name can answer the
/// front page just as well.
pub async fn check_marker(group: &str, marker: &str) -> SiteCheckResult {
    let (Ok(url), Some((_, name))) = (Url::parse(marker), marker.rsplit_once('/')) else {
        return SiteCheckResult::Reachable;
    };
    let host = url.host_str().unwrap_or_default().to_owned();
    let request = async {
        let client =
            http_client::builder().ok()?.user_agent("baton-visit").timeout(CONNECT_TIMEOUT);
        let response = client.build().ok()?.get(url).send().await.ok()?;
        let (status, ip) = (response.status().as_u16(), response.remote_addr()?.ip());
        Some((status, ip, http_client::read_text(response).await.unwrap_or_default()))
    };
    match request.await {
        // A closed port 80 tells nothing, and the request for the page reports the rest.
        None => SiteCheckResult::Reachable,
        Some((200, _, body)) if body == name => SiteCheckResult::Reachable,
        Some((200 | 404, ip, _)) => SiteCheckResult::Broken(
            ProblemKind::Site
                .for_group(group, format!("from this machine, {host} leads to {ip}, and not on to a balancer of {group}"))
                .with_topic("dns")
                .with_fix(Fix::manual("correct the address in DNS, or the origin of a CDN")),
        ),
        Some((status, ip, _)) => SiteCheckResult::Unknown(format!(
            "{group}: {host} leads to {ip}, which answers a test file with {status}. That is a CDN, or a server other than the balancer"
        )),
    }
}

/// Requests a page without verifying its certificate. The request holds no secret, and the caller
/// does not trust a successful response.
async fn request_unverified(page: &Url) -> Option<VisitResponse> {
    let authority = format!("{}:{}", page.host_str()?, page.port_or_known_default()?);
    let headers = [("host".to_owned(), page.authority().to_owned())].into();
    let probe_options = HttpProbeOptions { headers, has_tls: true, ..HttpProbeOptions::default() };
    let visitor = VisitClient {
        authority,
        options: probe_options,
        site: None,
        user: None,
        timeout: RESPONSE_TIMEOUT,
    };
    Some(visitor.visit(&[page.path().to_owned()]).await.into_iter().next()?.response)
}

/// Returns `None` if the group's admins have declared that the site is not for every machine.
pub fn unless_intended(problem: Problem, group: &GroupView) -> Option<Problem> {
    let group = (&group.name, &group.settings.intended);
    problem.unless_intended(group, "if the site is not meant for this machine")
}

/// Fails if visitors would get no page from a group that has just been deployed.
pub async fn check_deployed(context: &ClientContext, name: &GroupName) -> Result<(), CommandError> {
    // The rollout is done, even if the connection is lost now.
    let status = context.client.status().await.inspect_err(|error| {
        eprint_line(&format!("{name} was not checked from outside: {}", error.message))
    });
    let Ok(status) = status else { return Ok(()) };
    let Some((url, group)) = group_public_url(&status, name).zip(status.group(name)) else {
        return Ok(());
    };
    let step = format!("checking {url} from outside");
    let checks = async {
        let result = check(name.as_str(), &url).await;
        if !matches!(result, SiteCheckResult::Broken(_)) {
            return result;
        }
        // The status is older than the release, which may declare this response as intended.
        let views = context.client.sites(name).await.unwrap_or_default();
        let intended = views.iter().filter(|view| view.is_intended).filter_map(|view| view.status);
        check_with_intended(name.as_str(), &url, &Vec::from_iter(intended)).await
    };
    match context.await_step(&step, checks).await {
        SiteCheckResult::Reachable => {}
        SiteCheckResult::Unknown(hint) => eprint_line(&hint),
        SiteCheckResult::Broken(problem) => {
            if let Some(problem) = unless_intended(problem, group) {
                let lines = problem.lines(baton_api::shell::context()).join("\n");
                let message =
                    format!("the release is in service, but the site fails from outside.\n{lines}");
                return Err(CommandError { exit: Exit::Paused, message });
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn intended_status_excuses_no_other_failure() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = Url::parse(&format!("http://{}/", listener.local_addr().unwrap())).unwrap();
        let server = tokio::spawn(async move {
            for status in [503, 502] {
                let (mut stream, _) = listener.accept().await.unwrap();
                assert!(stream.read(&mut [0; 4096]).await.unwrap() > 0);
                let response = format!("HTTP/1.1 {status} Down\r\ncontent-length: 0\r\n\r\n");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        let failure = async || match check_with_intended("web", &url, &[503]).await {
            SiteCheckResult::Broken(problem) => Some(problem.fact()),
            SiteCheckResult::Reachable => None,
            SiteCheckResult::Unknown(reason) => panic!("{reason}"),
        };
        assert_eq!(failure().await, None);
        assert_eq!(failure().await.unwrap(), "site:502");
        server.await.unwrap();
        assert_eq!(failure().await.unwrap(), "site:outside");
    }
}
