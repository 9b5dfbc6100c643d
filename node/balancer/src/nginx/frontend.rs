//! Finds the nginx site through which users reach a group by HTTP, and the headers that this site
//! adds.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::limits::PAGE_BYTES_MAX;
use baton_traffic::visit::BalancerSite;

use super::binary::NginxBinary;
use super::blocks::Block;
use super::files::GroupPaths;
use super::layout::GroupLayout;
use super::syntax;
use crate::site_frontend::{self, FrontendLookup, SiteFrontend, VisitTracking};

/// Limits on the number of a site's headers that a visit (baton's own test requests) copies, and on
/// the length of each name.
const HEADERS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// Searches the files that nginx would load for the frontend of a group. Does blocking I/O.
pub(crate) fn find(group: &GroupName) -> FrontendLookup {
    let Ok(binary) = NginxBinary::find() else { return FrontendLookup::Unknown };
    let Ok(texts) = binary.test() else { return FrontendLookup::Unknown };
    let (config, paths) = (syntax::parse(&texts), GroupPaths::for_group(group));
    match GroupLayout::from_config(&config, &paths, binary.default_log()) {
        GroupLayout { frontend: Some(frontend), is_logged: true, .. } => {
            FrontendLookup::Found(SiteFrontend {
                tracking: VisitTracking::Logged(paths.log),
                ..frontend
            })
        }
        GroupLayout { frontend: Some(frontend), .. } => FrontendLookup::Found(frontend),
        GroupLayout { upstream: Some(_), is_used: false, .. } => FrontendLookup::Missing(format!(
            "no site of nginx leads to {group} yet. Write `include {};` into a location of your site, and reload nginx. Or let baton write the site, with --domain or --default-server",
            paths.location.display()
        )),
        _ => FrontendLookup::Unknown,
    }
}

/// Returns the frontend that most users are likely to use, among those that lead to these blocks.
pub(super) fn preferred_frontend(blocks: &[Block<'_>]) -> Option<SiteFrontend> {
    let http_blocks = blocks
        .iter()
        .filter(|block| block.pass_directive().is_some_and(|it| it.scheme == "http://"));
    site_frontend::preferred_frontend(http_blocks.flat_map(|block| {
        let names = block
            .site()
            .children_named("server_name")
            .flat_map(|directive| (1..directive.words.len()).map(|at| directive.word(at)));
        let host =
            names.filter_map(site_frontend::literal_host_name).min_by_key(|it| it == "localhost");
        let path = match block.pattern() {
            ("" | "^~" | "=", path) if path.starts_with('/') => Some(path),
            // A named location gets what `try_files` has not found.
            ("", name) if name.starts_with('@') => Some("/"),
            _ => None,
        };
        // The service gets the path of the location, unless `proxy_pass` or `rewrite` gives it
        // another.
        let pass_path = block
            .pass_directive()
            .map(|it| it.path)
            .filter(|it| it.starts_with('/') && !it.contains('$'));
        let service_path = pass_path
            .or(path.filter(|_| block.directive.children_named("rewrite").next().is_none()));
        let front_page =
            service_path.filter(|it| (2..=PAGE_BYTES_MAX).contains(&it.len())).map(str::to_owned);
        let mut listens =
            Vec::from_iter(block.site().children_named("listen").map(|it| it.words.clone()));
        if listens.is_empty() {
            listens.push(vec!["listen", "80"]);
        }
        listens.retain(|words| !words.iter().any(|it| matches!(*it, "proxy_protocol" | "quic")));
        listens.into_iter().filter_map(move |words| {
            let address = site_frontend::local_address(words.get(1)?)?;
            let site = BalancerSite {
                headers: headers(block, host.as_deref(), (address.port(), words.contains(&"ssl"))),
                host: host.clone(),
                is_https: words.contains(&"ssl"),
                front_page: front_page.clone(),
            };
            Some(SiteFrontend {
                address,
                site,
                path: path?.to_owned(),
                tracking: VisitTracking::Untracked,
            })
        })
    }))
}

/// Returns the headers that a block adds to a request from this machine. They are stored in the
/// mesh's log, so a fixed value that could be a secret is omitted. So is a variable whose value
/// only nginx knows.
fn headers(
    block: &Block<'_>,
    host: Option<&str>,
    (port, is_https): (u16, bool),
) -> BTreeMap<String, String> {
    let mut omits_scheme_header = false;
    let header_values =
        block.effective_directives("proxy_set_header", |_| true).into_iter().filter_map(|line| {
            let name = line.word(1).to_ascii_lowercase();
            let is_public = name.starts_with("x-forwarded-") || name == "x-script-name";
            let value = match line.word(2) {
                "$scheme" => if is_https { "https" } else { "http" }.to_owned(),
                "$https" if is_https => "on".to_owned(),
                "$host" | "$http_host" | "$server_name" => host?.to_owned(),
                "$server_port" => port.to_string(),
                "$remote_addr" | "$proxy_add_x_forwarded_for" => "127.0.0.1".to_owned(),
                "$request_id" => "0".repeat(32),
                fixed @ ("on" | "off" | "true" | "1" | "http" | "https" | "80" | "443") => {
                    fixed.to_owned()
                }
                path if is_public
                    && path.starts_with('/')
                    && path.len() <= PAGE_BYTES_MAX
                    && !path.contains('$') =>
                {
                    path.to_owned()
                }
                other => {
                    let text = format!("{name} {other}");
                    omits_scheme_header |=
                        ["ssl", "https", "proto", "scheme"].iter().any(|word| text.contains(word));
                    return None;
                }
            };
            (name.len() <= NAME_BYTES_MAX).then_some((name, value))
        });
    let mut copied_headers = header_values.take(HEADERS_MAX).collect_map();
    // A remaining `x-forwarded-proto` promises that a visit signals HTTPS in every way that nginx
    // does. Drop it if such a header was omitted.
    copied_headers.retain(|name, _| !omits_scheme_header || name != "x-forwarded-proto");
    copied_headers
}
