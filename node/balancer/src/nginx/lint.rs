//! Finds directives in an admin's nginx configuration that interfere with baton, or that one of
//! baton's includes duplicates or overrides. The *location include* has everything that a location
//! needs to proxy to the group. The *small includes* add only the log, the cookie for canaries, or
//! the maintenance page.
//!
//! Each warning suggests a fix. The fix keeps the paths and headers that the service receives, or
//! else the warning says what changes.

use std::collections::BTreeSet;
use std::path::Path;

use baton_agent::server_list::ServerList;
use baton_base::collect::CollectTree as _;
use baton_traffic::balancer::config_warning::{BalancerConfigWarning, ConfigImpact};

use super::blocks::{Block, PassDirective};
use super::files::{GroupPaths, HEADERS, is_managed};
use super::includes::DirectiveEdit;
use super::layout::{self, GroupLayout};
use super::log_placement::{self, has_log_off};
use super::syntax::Directive;
use super::takeover;
use crate::haproxy_config::HostResolver;

/// Maximum number of directives that one warning lists.
const LINES_MAX: usize = 20;

/// Checks an nginx configuration for one group.
pub(super) struct ConfigLinter<'a> {
    pub(super) config: &'a Directive<'a>,
    pub(super) paths: &'a GroupPaths,
    pub(super) layout: &'a GroupLayout,
    pub(super) list: &'a ServerList,
    pub(super) lookup: HostResolver<'a>,
    /// File to which nginx logs if no directive names one.
    pub(super) default_log: &'a str,
    /// Whether a cookie may keep each user on one version.
    pub(super) has_cookie: bool,
}

fn warning(effect: ConfigImpact, problem: String, fix: String) -> BalancerConfigWarning {
    BalancerConfigWarning { impact: effect, problem, fix }
}

fn include(file: &Path) -> String {
    format!("include {};", file.display())
}

fn advise_replace(line: &Directive<'_>, new: &str) -> String {
    DirectiveEdit::Replace(line, new.to_owned()).to_string()
}

fn advise_add(line: &Directive<'_>, new: &str) -> String {
    DirectiveEdit::Add(line, new.to_owned()).to_string()
}

/// Returns the `proxy_set_header` lines that would apply in a block without baton's include.
fn custom_headers<'a>(block: &Block<'a>) -> Vec<&'a Directive<'a>> {
    block.effective_directives("proxy_set_header", |it| !is_managed(it.file))
}

fn sets_header(headers: &[&Directive<'_>], name: &str) -> bool {
    headers.iter().any(|it| it.word(1).eq_ignore_ascii_case(name))
}

/// Returns the lines that add `new_headers` to a location. They repeat the inherited headers, which
/// nginx would otherwise drop.
fn with_headers(block: &Block<'_>, new_headers: &[(&str, &str)]) -> String {
    let is_in_block = |header: &Directive<'_>| {
        block.location().block.iter().any(|other| std::ptr::eq(other, header))
    };
    let repeated = custom_headers(block)
        .into_iter()
        .filter(|custom_header| !new_headers.is_empty() && !is_in_block(custom_header))
        .map(Directive::text);
    let new_lines =
        new_headers.iter().map(|(name, value)| format!("proxy_set_header {name} {value};"));
    String::from_iter(new_lines.chain(repeated).map(|it| format!(" {it}")))
}

/// Returns whether `line` is in a file that blocks with different headers include, so that an edit
/// would affect all of them.
fn is_shared(line: &Directive<'_>, blocks: &[Block<'_>]) -> bool {
    let texts =
        |block: &Block<'_>| Vec::from_iter(custom_headers(block).into_iter().map(Directive::text));
    let has_line = |block: &&Block<'_>| {
        block
            .directive
            .block
            .iter()
            .any(|directive| directive.file == line.file && directive.span == line.span)
    };
    blocks.iter().filter(has_line).map(texts).collect_set().len() > 1
}

impl<'a> ConfigLinter<'a> {
    /// Returns the warnings, the most severe first.
    pub(super) fn warnings(&self) -> Vec<BalancerConfigWarning> {
        let Some(upstream) = &self.layout.upstream else { return Vec::new() };
        let (blocks, proxying_blocks) =
            (Block::all(self.config), layout::proxying_blocks(self.config, upstream));
        let mut warnings =
            Vec::from_iter(blocks.iter().filter_map(|it| self.check_bypass(it, &blocks, upstream)));
        if proxying_blocks.is_empty() && warnings.is_empty() {
            warnings.push(self.unused_upstream_hint(upstream));
        }
        warnings.extend(
            blocks.iter().flat_map(|block| self.check_location_include(block, &blocks, upstream)),
        );
        warnings.extend(blocks.iter().filter_map(|block| self.check_generated_site(block)));
        warnings.extend(blocks.iter().filter_map(|it| self.check_small_includes(it)));
        let uncounted = proxying_blocks.iter().flat_map(|it| self.check_logging(it));
        warnings
            .extend(uncounted.map(|(problem, edit)| {
                warning(ConfigImpact::Uncounted, problem, edit.to_string())
            }));
        warnings.extend(proxying_blocks.iter().filter_map(|it| self.check_cookie(it)));
        warnings.sort_by_key(|it| it.impact);
        // One edit may fix many locations.
        let mut seen_fixes = BTreeSet::new();
        warnings.retain(|it| seen_fixes.insert(it.fix.clone()));
        warnings
    }

    /// Returns the edits after which baton counts all requests of the group, keeps each user on one
    /// version, and can close its locations.
    pub(super) fn missing_includes(&self) -> Vec<DirectiveEdit<'a>> {
        let mut edits = Vec::new();
        for block in self
            .layout
            .upstream
            .iter()
            .flat_map(|upstream| layout::proxying_blocks(self.config, upstream))
        {
            let has_own_cookie =
                !block.effective_directives("userid", |line| !is_managed(line.file)).is_empty();
            let cookie =
                self.check_cookie(&block).filter(|_| !has_own_cookie).map(|_| &self.paths.cookie);
            let page =
                (!self.paths.closes_in_maintenance(&block)).then_some(&self.paths.maintenance);
            edits.extend(
                cookie
                    .into_iter()
                    .chain(page)
                    .map(|file| DirectiveEdit::Add(block.location(), include(file))),
            );
            edits.extend(self.check_logging(&block).into_iter().map(|(_, edit)| edit));
        }
        edits
    }

    /// Returns the hint for a configuration in which no site uses the group yet.
    pub(super) fn unused_upstream_hint(&self, upstream: &str) -> BalancerConfigWarning {
        let fix = "write into a location of your site, in place of lines such as try_files, and reload nginx:";
        warning(
            ConfigImpact::Unused,
            format!("no site uses the upstream {upstream}"),
            format!("{fix}  {}", include(&self.paths.location)),
        )
    }

    /// Warns about a directive that sends requests to the group's servers directly, bypassing its
    /// upstream.
    fn check_bypass(
        &self,
        block: &Block<'_>,
        blocks: &[Block<'_>],
        upstream: &str,
    ) -> Option<BalancerConfigWarning> {
        let PassDirective { directive, scheme, target, path: rest } = block.pass_directive()?;
        let mut set_directives = block.self_and_ancestors().flat_map(|it| it.children_named("set"));
        let set_directive = set_directives.find(|it| it.word(1) == target);
        let address = set_directive
            .map_or(target, |set| set.word(2).rsplit("://").next().unwrap_or_default());
        let mut upstreams =
            self.config.children_named("http").flat_map(|it| it.children_named("upstream"));
        let bypasses = match upstreams.find(|it| it.word(1).eq_ignore_ascii_case(address)) {
            Some(other_upstream) => {
                takeover::is_unmanaged(other_upstream)
                    && !takeover::members(other_upstream, self.list, self.lookup).is_empty()
            }
            None => takeover::node_at(address, self.list, self.lookup).is_some(),
        };
        let is_in_block = block.directive.block.iter().any(|it| std::ptr::eq(it, directive));
        if !bypasses || !is_in_block {
            return None;
        }
        let (line, replacement) = match set_directive {
            Some(line) => (line, line.text().replacen(address, upstream, 1)),
            None => (directive, format!("{} {scheme}{upstream}{rest};", directive.word(0))),
        };
        // nginx derives the default `Host` header and the default `proxy_redirect` from this
        // directive.
        let (admin_headers, is_http) = (custom_headers(block), directive.word(0) == "proxy_pass");
        let header_uses_target = admin_headers.iter().any(|header| {
            header.word(2).contains("$proxy_host") || header.word(2).contains("$proxy_port")
        });
        let mut location_passes = blocks
            .iter()
            .filter(|other_block| std::ptr::eq(other_block.location(), block.location()))
            .filter_map(Block::pass_directive);
        let is_only_pass = location_passes.all(|it| std::ptr::eq(it.directive, directive))
            && set_directive.is_none();
        let redirect = match rest {
            _ if rest.contains('$')
                || !block.effective_directives("proxy_redirect", |_| true).is_empty() =>
            {
                String::new()
            }
            "" => format!(" proxy_redirect {scheme}{target}/ /;"),
            _ => format!(" proxy_redirect {scheme}{target}{rest} {};", block.pattern().1),
        };
        let preserving_lines = with_headers(block, &[("Host", target)]) + &redirect;
        let fix = if !is_http
            || (sets_header(&admin_headers, "Host")
                && !header_uses_target
                && !is_shared(line, blocks))
        {
            advise_replace(line, &replacement)
        } else if header_uses_target || !is_only_pass || is_shared(line, blocks) {
            let caveat = "where the header Host is nginx's default or $proxy_host, it then becomes";
            format!(
                "{caveat} {upstream}. If the service needs {address}, set that there. Then {}",
                advise_replace(line, &replacement)
            )
        } else if block.directive.word(0) == "location" {
            advise_replace(line, &(replacement + &preserving_lines))
        } else {
            format!(
                "{}\n    {}",
                advise_replace(line, &replacement),
                advise_add(block.location(), preserving_lines.trim_start())
            )
        };
        let effect = if self.layout.is_used { ConfigImpact::Around } else { ConfigImpact::Unused };
        let problem = format!(
            "{directive} goes around the upstream {upstream}, so its requests fail during a restart"
        );
        Some(warning(effect, problem, fix))
    }

    /// Warns about directives that the location include duplicates or overrides.
    fn check_location_include(
        &self,
        block: &Block<'_>,
        blocks: &[Block<'_>],
        upstream: &str,
    ) -> Vec<BalancerConfigWarning> {
        let Some(line) = block.directive.find_include(&self.paths.location) else {
            return Vec::new();
        };
        let admin_headers = custom_headers(block);
        // The fix must keep the headers that the include provides, above all those for WebSockets.
        let missing_headers = HEADERS.iter().filter(|it| !sets_header(&admin_headers, it.name));
        let missing_headers = Vec::from_iter(
            missing_headers.filter_map(|header| Some((header.name, *header.equivalents.first()?))),
        );
        let inline_fix = format!(
            "proxy_pass http://{upstream}; proxy_http_version 1.1;{}",
            with_headers(block, &missing_headers)
        );
        let is_shared = is_shared(line, blocks);
        let inline_fix = match is_shared {
            true => format!(
                "other places with other headers share {line}. Here, write in its place:  {inline_fix}"
            ),
            false => advise_replace(line, &inline_fix),
        };
        let has_local_headers =
            block.directive.children_named("proxy_set_header").any(|it| !is_managed(it.file));
        let is_equivalent = |header: &Directive<'_>| {
            let baton_header = HEADERS
                .iter()
                .find(|proxy_header| proxy_header.name.eq_ignore_ascii_case(header.word(1)));
            baton_header.map(|it| it.equivalents.contains(&header.word(2)))
        };
        let cancelled_headers = Vec::from_iter(
            admin_headers.iter().filter(|it| is_equivalent(it).is_none()).map(|it| it.text()),
        );
        // Next to the include, a site can add headers, but cannot change those of baton.
        let fix = match has_local_headers
            || is_shared
            || admin_headers.iter().any(|it| is_equivalent(it) == Some(false))
        {
            true => inline_fix.clone(),
            false => advise_add(line, &cancelled_headers.join(" ")),
        };
        let is_affected = |header: &&&Directive<'_>| match has_local_headers {
            true => is_equivalent(header).is_some(),
            false => is_equivalent(header) != Some(true),
        };
        let lines = Vec::from_iter(
            admin_headers.iter().filter(is_affected).take(LINES_MAX).map(ToString::to_string),
        );
        let verb = if has_local_headers { "doubles" } else { "cancels" };
        let problem = format!("baton's include {verb} {}", lines.join(", "));
        let mut warnings =
            Vec::from_iter((!lines.is_empty()).then(|| warning(ConfigImpact::Harm, problem, fix)));
        let ends_with_status = |try_files: &&Directive<'_>| {
            try_files.words.last().is_some_and(|it| it.starts_with('='))
        };
        warnings.extend(block.directive.children_named("try_files").filter(ends_with_status).map(|try_files| {
            let problem = format!(
                "{try_files} answers each request that names no file, so the service never gets it"
            );
            warning(ConfigImpact::Harm, problem, format!("remove {try_files}"))
        }));
        for name in ["proxy_http_version", "proxy_connect_timeout"] {
            let included_value = block.directive.children_named(name).next().map(|it| it.word(1));
            let admin_directives = block.effective_directives(name, |it| !is_managed(it.file));
            warnings.extend(
                admin_directives.iter().filter(|it| Some(it.word(1)) != included_value).map(
                    |directive| {
                        let fix = format!("if that matters, {inline_fix}");
                        warning(
                            ConfigImpact::Overridden,
                            format!("baton's include cancels {directive}"),
                            fix,
                        )
                    },
                ),
            );
        }
        warnings
    }

    /// Warns about an admin's header that does not reach the service through baton's generated
    /// site.
    fn check_generated_site(&self, block: &Block<'_>) -> Option<BalancerConfigWarning> {
        block.directive.find_include(&self.paths.proxy)?;
        let is_usual = |line: &Directive<'_>| {
            HEADERS.iter().any(|other| {
                other.name.eq_ignore_ascii_case(line.word(1))
                    && other.equivalents.contains(&line.word(2))
            })
        };
        let is_inherited = |line: &Directive<'_>| {
            !block.directive.block.iter().any(|other| std::ptr::eq(other, line))
        };
        let line =
            custom_headers(block).into_iter().find(|line| is_inherited(line) && !is_usual(line))?;
        let directory = self.paths.proxy.file_stem().unwrap_or_default().display();
        let fix =
            format!("write that line into /etc/nginx/baton-domain/{directory}/headers.location");
        Some(warning(ConfigImpact::Harm, format!("baton's site cancels {line}"), fix))
    }

    /// Warns about directives that the includes for the log and the cookie duplicate or override.
    fn check_small_includes(&self, block: &Block<'_>) -> Option<BalancerConfigWarning> {
        if let Some(duplicate) = layout::duplicate_cookie(block.directive, self.paths) {
            let problem = format!("baton's cookie would double {duplicate}, so no site gets it");
            return Some(warning(ConfigImpact::NoCookie, problem, format!("remove {duplicate}")));
        }
        let line = block.directive.find_include(&self.paths.log_include)?;
        if self.layout.logging.in_locations.is_some() && self.paths.is_included_by(block.directive)
        {
            let problem = format!("{line} doubles the log in baton's other include");
            return Some(warning(ConfigImpact::Overridden, problem, format!("remove {line}")));
        }
        let has_only_baton_log =
            block.directive.children_named("access_log").all(|it| is_managed(it.file));
        let overridden =
            *log_placement::custom_logs(block)?.first().filter(|_| has_only_baton_log)?;
        Some(warning(
            ConfigImpact::Harm,
            format!("{line} cancels {overridden}"),
            advise_add(line, &overridden.text()),
        ))
    }

    /// Returns a problem and a fix for each way in which baton's log misses requests that a block
    /// sends to the group.
    fn check_logging(&self, block: &Block<'a>) -> Vec<(String, DirectiveEdit<'a>)> {
        let kind = block
            .pass_directive()
            .map_or("", |pass| pass.directive.word(0).trim_end_matches("_pass"));
        let intercept_directive = format!("{kind}_intercept_errors");
        let mut intercept_lines = block
            .self_and_ancestors()
            .flat_map(|it| &it.block)
            .filter(|it| it.word(0) == intercept_directive);
        let intercepts = intercept_lines.next().is_some_and(|it| it.word(1) == "on");
        // nginx generates 502 and 504 itself, so their error pages apply even without interception.
        let applies = |page: &&Directive<'_>| {
            intercepts || page.words.iter().any(|it| matches!(*it, "502" | "504"))
        };
        let mut final_blocks = vec![(None, block.clone())];
        for page in block
            .effective_directives("error_page", |line| !is_managed(line.file))
            .into_iter()
            .filter(applies)
        {
            let uri = page.word(page.words.len() - 1);
            let page_targets =
                uri.starts_with(['/', '@', '$']).then(|| block.redirect_targets(uri));
            final_blocks.extend(page_targets.into_iter().flatten().map(|it| (Some(page), it)));
        }
        // The service can send a request to these by `X-Accel-Redirect`.
        let internal_locations = block
            .redirect_targets("$any")
            .into_iter()
            .filter(|target| target.directive.children_named("internal").next().is_some());
        final_blocks.extend(
            internal_locations
                .filter(|location| {
                    location.pass_directive().is_none() && location.pattern().0 != "="
                })
                .map(|it| (None, it)),
        );
        final_blocks.retain(|(_, end)| !self.layout.logging.covers(end, self.paths));
        let describe_gap = |(page, final_block): (Option<&Directive<'_>>, Block<'a>)| {
            let (cause, fix) = self.missing_log(&final_block);
            let problem = match page {
                Some(page) => {
                    format!("{page} leads failed requests to where baton does not count them")
                }
                None => format!("baton does not count the requests that end below {cause}"),
            };
            (problem, fix)
        };
        final_blocks.into_iter().map(describe_gap).collect()
    }

    /// Returns the directive that keeps baton's log out of a block, and the edit that adds the log.
    fn missing_log(&self, final_block: &Block<'a>) -> (String, DirectiveEdit<'a>) {
        let line = include(&self.paths.log_include);
        let Some(source) = self.layout.logging.logging_block(final_block, self.paths) else {
            let site = final_block.site();
            return (
                site.to_string(),
                DirectiveEdit::Add(site, format!("access_log {}; {line}", self.default_log)),
            );
        };
        let mut logs = source.children_named("access_log").filter(|it| !is_managed(it.file));
        let cause = logs
            .find(|access_log| !has_log_off(source) || access_log.word(1) == "off")
            .unwrap_or(source);
        let fix = match (source.word(0), has_log_off(source)) {
            ("http", _) => DirectiveEdit::Add(final_block.site(), line),
            // `off` would turn off baton's log, too.
            (_, true) => DirectiveEdit::Replace(cause, format!("access_log /dev/null; {line}")),
            (_, false) => DirectiveEdit::Add(cause, line),
        };
        (cause.to_string(), fix)
    }

    /// Warns about a block that sends users to the group without the cookie.
    fn check_cookie(&self, block: &Block<'_>) -> Option<BalancerConfigWarning> {
        let has_cookie = |ancestor: &Directive<'_>| {
            self.paths.is_included_by(ancestor) || ancestor.includes(&self.paths.cookie)
        };
        let is_cookie_possible =
            self.has_cookie && self.layout.method.is_none() && !self.layout.rejects_cookie;
        let line = block
            .pass_directive()
            .filter(|_| is_cookie_possible && !block.self_and_ancestors().any(has_cookie))?
            .directive;
        let problem =
            format!("the users of {line} get no cookie, and see both versions during a rollout");
        Some(warning(
            ConfigImpact::NoCookie,
            problem,
            advise_add(block.site(), &include(&self.paths.cookie)),
        ))
    }
}
