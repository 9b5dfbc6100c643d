//! Sites of nginx that lead to a group by HTTP.

use std::collections::BTreeMap;

use baton_base::collect::CollectTree as _;
use baton_base::id::GroupName;
use baton_base::limits::PAGE_BYTES_MAX;
use baton_rollout::agent::visit::BalancerSite;

use super::blocks::Block;
use super::files::Places;
use super::layout::Layout;
use super::program::Program;
use super::syntax;
use crate::entrance::{self, Entrance, Found, Trace};

/// Headers of a site that a visit repeats, and the bytes of each name.
const HEADERS_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 64;

/// Looks for the entrance to a group in the files that nginx would load. Blocks.
pub(crate) fn find(group: &GroupName) -> Found {
    let Ok(program) = Program::find() else { return Found::Unknown };
    let Ok(texts) = program.test() else { return Found::Unknown };
    let (config, places) = (syntax::read(&texts), Places::of(group));
    match Layout::of(&config, &places, program.default_log()) {
        Layout { entrance: Some(entrance), is_logged: true, .. } => {
            Found::At(Entrance { trace: Trace::Logged(places.log), ..entrance })
        }
        Layout { entrance: Some(entrance), .. } => Found::At(entrance),
        Layout { upstream: Some(_), is_used: false, .. } => Found::Missing(format!(
            "no site of nginx leads to {group} yet. Write `include {};` into a location of your site, and reload nginx",
            places.location.display()
        )),
        _ => Found::Unknown,
    }
}

/// Returns the entrance that most users take, among those to these blocks.
pub(super) fn among(users: &[Block<'_>]) -> Option<Entrance> {
    let by_http = users.iter().filter(|it| it.pass().is_some_and(|it| it.scheme == "http://"));
    entrance::best(by_http.flat_map(|block| {
        let names = block
            .site()
            .all("server_name")
            .flat_map(|it| (1..it.words.len()).map(|at| it.word(at)));
        let host = names.filter_map(entrance::plain_name).min_by_key(|it| it == "localhost");
        let path = match block.pattern() {
            ("" | "^~" | "=", path) if path.starts_with('/') => Some(path),
            // A named location gets what `try_files` has not found.
            ("", name) if name.starts_with('@') => Some("/"),
            _ => None,
        };
        // The service gets the path of the location, unless `proxy_pass` or `rewrite` gives it another.
        let own =
            block.pass().map(|it| it.rest).filter(|it| it.starts_with('/') && !it.contains('$'));
        let inside = own.or(path.filter(|_| block.own.all("rewrite").next().is_none()));
        let front_page =
            inside.filter(|it| (2..=PAGE_BYTES_MAX).contains(&it.len())).map(str::to_owned);
        let mut listens = Vec::from_iter(block.site().all("listen").map(|it| it.words.clone()));
        if listens.is_empty() {
            listens.push(vec!["listen", "80"]);
        }
        listens.retain(|words| !words.iter().any(|it| matches!(*it, "proxy_protocol" | "quic")));
        listens.into_iter().filter_map(move |words| {
            let address = entrance::local_address(words.get(1)?)?;
            let site = BalancerSite {
                headers: headers(block, host.as_deref(), (address.port(), words.contains(&"ssl"))),
                host: host.clone(),
                is_https: words.contains(&"ssl"),
                front_page: front_page.clone(),
            };
            Some(Entrance { address, site, path: path?.to_owned(), trace: Trace::Absent })
        })
    }))
}

/// Returns the headers that a block adds to a request from this machine. They reach the mesh's log, so a fixed text that could be a
/// secret is left out, and so is a variable whose value only nginx knows.
fn headers(
    block: &Block<'_>,
    host: Option<&str>,
    (port, is_https): (u16, bool),
) -> BTreeMap<String, String> {
    let mut hides_scheme = false;
    let known = block.in_force("proxy_set_header", |_| true).into_iter().filter_map(|line| {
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
                hides_scheme |=
                    ["ssl", "https", "proto", "scheme"].iter().any(|word| text.contains(word));
                return None;
            }
        };
        (name.len() <= NAME_BYTES_MAX).then_some((name, value))
    });
    let mut known = known.take(HEADERS_MAX).collect_map();
    // This entry says that a visit tells of HTTPS in all the ways in which nginx does.
    known.retain(|name, _| !hides_scheme || name != "x-forwarded-proto");
    known
}
