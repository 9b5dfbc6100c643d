//! Lines of a person's configuration that work against baton, or that one of its includes doubles or cancels.
//!
//! Each remark has an edit that helps. It leaves the service its paths and headers, or the remark says what changes.

use std::collections::BTreeSet;
use std::path::Path;

use baton_base::collect::CollectTree as _;
use baton_rollout::agent::config_warning::{BalancerConfigWarning, ConfigImpact};
use baton_rollout::agent::server_list::ServerList;

use super::blocks::{Block, Pass};
use super::files::{HEADERS, Places, is_batons};
use super::includes::Edit;
use super::layout::{self, Layout};
use super::site_logs::{self, is_off};
use super::syntax::Directive;
use super::takeover;
use crate::configuration::Lookup;

/// Lines that one remark names.
const LINES_MAX: usize = 20;

/// Configuration with one group.
pub(super) struct Review<'a> {
    pub(super) config: &'a Directive<'a>,
    pub(super) places: &'a Places,
    pub(super) layout: &'a Layout,
    pub(super) list: &'a ServerList,
    pub(super) lookup: Lookup<'a>,
    /// File to which nginx logs without any directive.
    pub(super) default_log: &'a str,
    /// Whether a cookie may keep each user on one version.
    pub(super) has_cookie: bool,
}

fn remark(effect: ConfigImpact, problem: String, fix: String) -> BalancerConfigWarning {
    BalancerConfigWarning { effect, problem, fix }
}

fn include(file: &Path) -> String {
    format!("include {};", file.display())
}

fn replace(line: &Directive<'_>, new: &str) -> String {
    Edit::Replace(line, new.to_owned()).to_string()
}

fn add(line: &Directive<'_>, new: &str) -> String {
    Edit::Add(line, new.to_owned()).to_string()
}

/// Returns the lines `proxy_set_header` that would hold in a block without baton's include.
fn headers<'a>(block: &Block<'a>) -> Vec<&'a Directive<'a>> {
    block.in_force("proxy_set_header", |it| !is_batons(it.file))
}

fn sets(headers: &[&Directive<'_>], name: &str) -> bool {
    headers.iter().any(|it| it.word(1).eq_ignore_ascii_case(name))
}

/// Returns the lines that give a location further headers, and keep those that it inherits.
fn with_headers(block: &Block<'_>, new: &[(&str, &str)]) -> String {
    let is_own =
        |it: &Directive<'_>| block.location().block.iter().any(|own| std::ptr::eq(own, it));
    let repeated =
        headers(block).into_iter().filter(|it| !new.is_empty() && !is_own(it)).map(Directive::text);
    let new = new.iter().map(|(name, value)| format!("proxy_set_header {name} {value};"));
    String::from_iter(new.chain(repeated).map(|it| format!(" {it}")))
}

/// Whether an edit of a line would reach blocks with different headers, because they include its file.
fn is_shared(line: &Directive<'_>, blocks: &[Block<'_>]) -> bool {
    let texts = |it: &Block<'_>| Vec::from_iter(headers(it).into_iter().map(Directive::text));
    let has_line = |it: &&Block<'_>| {
        it.own.block.iter().any(|it| it.file == line.file && it.span == line.span)
    };
    blocks.iter().filter(has_line).map(texts).collect_set().len() > 1
}

impl<'a> Review<'a> {
    /// Returns the remarks, the worst first.
    pub(super) fn remarks(&self) -> Vec<BalancerConfigWarning> {
        let Some(upstream) = &self.layout.upstream else { return Vec::new() };
        let (blocks, users) = (Block::all(self.config), layout::users(self.config, upstream));
        let mut all =
            Vec::from_iter(blocks.iter().filter_map(|it| self.way_around(it, &blocks, upstream)));
        if users.is_empty() && all.is_empty() {
            all.push(self.first_step(upstream));
        }
        all.extend(blocks.iter().flat_map(|it| self.beside_include(it, &blocks, upstream)));
        all.extend(blocks.iter().filter_map(|block| self.in_own_site(block)));
        all.extend(blocks.iter().filter_map(|it| self.beside_small_includes(it)));
        let uncounted = users.iter().flat_map(|it| self.uncounted(it));
        all.extend(
            uncounted
                .map(|(problem, edit)| remark(ConfigImpact::Uncounted, problem, edit.to_string())),
        );
        all.extend(users.iter().filter_map(|it| self.without_cookie(it)));
        all.sort_by_key(|it| it.effect);
        // One edit may help many locations.
        let mut said = BTreeSet::new();
        all.retain(|it| said.insert(it.fix.clone()));
        all
    }

    /// Returns the edits after which baton counts all requests of the group, keeps each user on one version, and can close its locations.
    pub(super) fn missing_includes(&self) -> Vec<Edit<'a>> {
        let mut edits = Vec::new();
        for block in
            self.layout.upstream.iter().flat_map(|upstream| layout::users(self.config, upstream))
        {
            let has_own_cookie = !block.in_force("userid", |line| !is_batons(line.file)).is_empty();
            let cookie = self
                .without_cookie(&block)
                .filter(|_| !has_own_cookie)
                .map(|_| &self.places.cookie);
            let page = (!self.places.closes(&block)).then_some(&self.places.maintenance);
            edits.extend(
                cookie
                    .into_iter()
                    .chain(page)
                    .map(|file| Edit::Add(block.location(), include(file))),
            );
            edits.extend(self.uncounted(&block).into_iter().map(|(_, edit)| edit));
        }
        edits
    }

    /// Returns the remark on a configuration that has no line for the group yet.
    pub(super) fn first_step(&self, upstream: &str) -> BalancerConfigWarning {
        let fix = "write into a location of your site, in place of lines such as try_files, and reload nginx:";
        remark(
            ConfigImpact::Unused,
            format!("no site uses the upstream {upstream}"),
            format!("{fix}  {}", include(&self.places.location)),
        )
    }

    /// Names a line that sends requests to servers of the group, and not through its upstream.
    fn way_around(
        &self,
        block: &Block<'_>,
        blocks: &[Block<'_>],
        upstream: &str,
    ) -> Option<BalancerConfigWarning> {
        let Pass { directive, scheme, target, rest } = block.pass()?;
        let mut settings = block.outwards().flat_map(|it| it.all("set"));
        let setting = settings.find(|it| it.word(1) == target);
        let address =
            setting.map_or(target, |it| it.word(2).rsplit("://").next().unwrap_or_default());
        let mut upstreams = self.config.all("http").flat_map(|it| it.all("upstream"));
        let is_around = match upstreams.find(|it| it.word(1).eq_ignore_ascii_case(address)) {
            Some(other) => {
                takeover::is_free(other)
                    && !takeover::members(other, self.list, self.lookup).is_empty()
            }
            None => takeover::node_at(address, self.list, self.lookup).is_some(),
        };
        let is_own = block.own.block.iter().any(|it| std::ptr::eq(it, directive));
        if !is_around || !is_own {
            return None;
        }
        let (line, new) = match setting {
            Some(line) => (line, line.text().replacen(address, upstream, 1)),
            None => (directive, format!("{} {scheme}{upstream}{rest};", directive.word(0))),
        };
        // nginx takes its default `Host` from the line, and the redirects that it rewrites.
        let (theirs, is_http) = (headers(block), directive.word(0) == "proxy_pass");
        let names_target = theirs
            .iter()
            .any(|it| it.word(2).contains("$proxy_host") || it.word(2).contains("$proxy_port"));
        let mut others = blocks
            .iter()
            .filter(|it| std::ptr::eq(it.location(), block.location()))
            .filter_map(Block::pass);
        let is_alone = others.all(|it| std::ptr::eq(it.directive, directive)) && setting.is_none();
        let redirect = match rest {
            _ if rest.contains('$') || !block.in_force("proxy_redirect", |_| true).is_empty() => {
                String::new()
            }
            "" => format!(" proxy_redirect {scheme}{target}/ /;"),
            _ => format!(" proxy_redirect {scheme}{target}{rest} {};", block.pattern().1),
        };
        let kept = with_headers(block, &[("Host", target)]) + &redirect;
        let fix = if !is_http
            || (sets(&theirs, "Host") && !names_target && !is_shared(line, blocks))
        {
            replace(line, &new)
        } else if names_target || !is_alone || is_shared(line, blocks) {
            let caveat = "where the header Host is nginx's default or $proxy_host, it then becomes";
            format!(
                "{caveat} {upstream}. If the service needs {address}, set that there. Then {}",
                replace(line, &new)
            )
        } else if block.own.word(0) == "location" {
            replace(line, &(new + &kept))
        } else {
            format!("{}\n    {}", replace(line, &new), add(block.location(), kept.trim_start()))
        };
        let effect = if self.layout.is_used { ConfigImpact::Around } else { ConfigImpact::Unused };
        let problem = format!(
            "{directive} goes around the upstream {upstream}, so its requests fail during a restart"
        );
        Some(remark(effect, problem, fix))
    }

    /// Names the lines that the include for a whole location doubles or cancels.
    fn beside_include(
        &self,
        block: &Block<'_>,
        blocks: &[Block<'_>],
        upstream: &str,
    ) -> Vec<BalancerConfigWarning> {
        let Some(line) = block.own.include_of(&self.places.location) else { return Vec::new() };
        let theirs = headers(block);
        // The service keeps what it has got from the include, WebSockets above all.
        let missing = HEADERS.iter().filter(|it| !sets(&theirs, it.name));
        let missing = Vec::from_iter(missing.filter_map(|it| Some((it.name, *it.alike.first()?))));
        let own_form = format!(
            "proxy_pass http://{upstream}; proxy_http_version 1.1;{}",
            with_headers(block, &missing)
        );
        let is_shared = is_shared(line, blocks);
        let own_form = match is_shared {
            true => format!(
                "other places with other headers share {line}. Here, write in its place:  {own_form}"
            ),
            false => replace(line, &own_form),
        };
        let are_own = block.own.all("proxy_set_header").any(|it| !is_batons(it.file));
        let usual = |header: &Directive<'_>| {
            let known = HEADERS.iter().find(|it| it.name.eq_ignore_ascii_case(header.word(1)));
            known.map(|it| it.alike.contains(&header.word(2)))
        };
        let hidden =
            Vec::from_iter(theirs.iter().filter(|it| usual(it).is_none()).map(|it| it.text()));
        // Beside the include, a site can add headers, and cannot change those of baton.
        let fix = match are_own || is_shared || theirs.iter().any(|it| usual(it) == Some(false)) {
            true => own_form.clone(),
            false => add(line, &hidden.join(" ")),
        };
        let suffers = |it: &&&Directive<'_>| match are_own {
            true => usual(it).is_some(),
            false => usual(it) != Some(true),
        };
        let lines =
            Vec::from_iter(theirs.iter().filter(suffers).take(LINES_MAX).map(ToString::to_string));
        let verb = if are_own { "doubles" } else { "cancels" };
        let problem = format!("baton's include {verb} {}", lines.join(", "));
        let mut all =
            Vec::from_iter((!lines.is_empty()).then(|| remark(ConfigImpact::Harm, problem, fix)));
        let ends_with_status =
            |it: &&Directive<'_>| it.words.last().is_some_and(|it| it.starts_with('='));
        all.extend(block.own.all("try_files").filter(ends_with_status).map(|it| {
            let problem = format!(
                "{it} answers each request that names no file, so the service never gets it"
            );
            remark(ConfigImpact::Harm, problem, format!("remove {it}"))
        }));
        for name in ["proxy_http_version", "proxy_connect_timeout"] {
            let batons = block.own.all(name).next().map(|it| it.word(1));
            let outer = block.in_force(name, |it| !is_batons(it.file));
            all.extend(outer.iter().filter(|it| Some(it.word(1)) != batons).map(|it| {
                let fix = format!("if that matters, {own_form}");
                remark(ConfigImpact::Overridden, format!("baton's include cancels {it}"), fix)
            }));
        }
        all
    }

    /// Names a header of a person that does not reach the service through baton's site.
    fn in_own_site(&self, block: &Block<'_>) -> Option<BalancerConfigWarning> {
        block.own.include_of(&self.places.proxy)?;
        let is_usual = |line: &Directive<'_>| {
            HEADERS.iter().any(|own| {
                own.name.eq_ignore_ascii_case(line.word(1)) && own.alike.contains(&line.word(2))
            })
        };
        let is_inherited =
            |line: &Directive<'_>| !block.own.block.iter().any(|own| std::ptr::eq(own, line));
        let line = headers(block).into_iter().find(|line| is_inherited(line) && !is_usual(line))?;
        let directory = self.places.proxy.file_stem().unwrap_or_default().display();
        let fix =
            format!("write that line into /etc/nginx/baton-domain/{directory}/headers.location");
        Some(remark(ConfigImpact::Harm, format!("baton's site cancels {line}"), fix))
    }

    /// Names what the includes for the log and the cookie double or cancel.
    fn beside_small_includes(&self, block: &Block<'_>) -> Option<BalancerConfigWarning> {
        if let Some(second) = layout::second_cookie(block.own, self.places) {
            let problem =
                format!("baton's cookie for canaries would double {second}, so no site gets it");
            return Some(remark(ConfigImpact::NoCookie, problem, format!("remove {second}")));
        }
        let line = block.own.include_of(&self.places.count)?;
        if self.layout.logging.in_locations.is_some() && self.places.leads_from(block.own) {
            let problem = format!("{line} doubles the log in baton's other include");
            return Some(remark(ConfigImpact::Overridden, problem, format!("remove {line}")));
        }
        let is_alone = block.own.all("access_log").all(|it| is_batons(it.file));
        let cancelled = *site_logs::of_person(block)?.first().filter(|_| is_alone)?;
        Some(remark(
            ConfigImpact::Harm,
            format!("{line} cancels {cancelled}"),
            add(line, &cancelled.text()),
        ))
    }

    /// Names the lines because of which baton's log misses requests that a block sends to the group.
    fn uncounted(&self, block: &Block<'a>) -> Vec<(String, Edit<'a>)> {
        let kind = block.pass().map_or("", |it| it.directive.word(0).trim_end_matches("_pass"));
        let switch = format!("{kind}_intercept_errors");
        let mut switches =
            block.outwards().flat_map(|it| &it.block).filter(|it| it.word(0) == switch);
        let intercepts = switches.next().is_some_and(|it| it.word(1) == "on");
        // nginx makes these two answers itself.
        let applies = |it: &&Directive<'_>| {
            intercepts || it.words.iter().any(|it| matches!(*it, "502" | "504"))
        };
        let mut ends = vec![(None, block.clone())];
        for page in
            block.in_force("error_page", |line| !is_batons(line.file)).into_iter().filter(applies)
        {
            let uri = page.word(page.words.len() - 1);
            let inner = uri.starts_with(['/', '@', '$']).then(|| block.ends_of(uri));
            ends.extend(inner.into_iter().flatten().map(|it| (Some(page), it)));
        }
        // The service can send a request to these by `X-Accel-Redirect`.
        let internal =
            block.ends_of("$any").into_iter().filter(|it| it.own.all("internal").next().is_some());
        ends.extend(
            internal.filter(|it| it.pass().is_none() && it.pattern().0 != "=").map(|it| (None, it)),
        );
        ends.retain(|(_, end)| !self.layout.logging.counts(end, self.places));
        let gap = |(page, end): (Option<&Directive<'_>>, Block<'a>)| {
            let (cause, fix) = self.missing_log(&end);
            let problem = match page {
                Some(page) => {
                    format!("{page} leads failed requests to where baton does not count them")
                }
                None => format!("baton does not count the requests that end below {cause}"),
            };
            (problem, fix)
        };
        ends.into_iter().map(gap).collect()
    }

    /// Returns the line that keeps baton's log from a block, and the edit that brings it there.
    fn missing_log(&self, end: &Block<'a>) -> (String, Edit<'a>) {
        let line = include(&self.places.count);
        let Some(source) = self.layout.logging.source(end, self.places) else {
            let site = end.site();
            return (
                site.to_string(),
                Edit::Add(site, format!("access_log {}; {line}", self.default_log)),
            );
        };
        let mut logs = source.all("access_log").filter(|it| !is_batons(it.file));
        let cause = logs.find(|it| !is_off(source) || it.word(1) == "off").unwrap_or(source);
        let fix = match (source.word(0), is_off(source)) {
            ("http", _) => Edit::Add(end.site(), line),
            // `off` would turn off baton's log, too.
            (_, true) => Edit::Replace(cause, format!("access_log /dev/null; {line}")),
            (_, false) => Edit::Add(cause, line),
        };
        (cause.to_string(), fix)
    }

    /// Names a block that sends users to the group, and gives them no cookie for canaries.
    fn without_cookie(&self, block: &Block<'_>) -> Option<BalancerConfigWarning> {
        let has_cookie =
            |it: &Directive<'_>| self.places.leads_from(it) || it.includes(&self.places.cookie);
        let could_have =
            self.has_cookie && self.layout.method.is_none() && !self.layout.refuses_cookie;
        let line =
            block.pass().filter(|_| could_have && !block.outwards().any(has_cookie))?.directive;
        let problem = format!("during a canary, the users of {line} see both versions");
        Some(remark(
            ConfigImpact::NoCookie,
            problem,
            add(block.site(), &include(&self.places.cookie)),
        ))
    }
}
