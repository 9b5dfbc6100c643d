//! Decides in which blocks baton's `access_log` goes. nginx logs a request in the block where it
//! ends, and an `access_log` disables all inherited ones.
//!
//! baton's line in the `http` block covers all sites without a log of their own. Any other site
//! either includes baton's line next to its log, or gets both logs from the location include.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use super::blocks::Block;
use super::files::{GroupPaths, is_managed};
use super::syntax::Directive;

/// A site's access log, in a form that depends on no other line of the configuration.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SiteLog {
    pub(super) path: String,
    /// Definition of its format; `None` for nginx's default.
    pub(super) format: Option<String>,
    /// Value of its `if=`.
    pub(super) condition: Option<String>,
}

/// Where baton's log is configured.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LogPlacement {
    /// Whether baton's log is in the `http` block. If it were the only log there, it would disable
    /// nginx's default log.
    pub(super) is_in_http: bool,
    /// Set if baton's log is in the location include. It disables the inherited logs there, so the
    /// include repeats them. Each log maps to the names of its sites, or to an empty set if it is
    /// for all.
    pub(super) in_locations: Option<BTreeMap<SiteLog, BTreeSet<String>>>,
}

impl LogPlacement {
    /// `default_log` is the file to which nginx logs if no directive names one.
    pub(super) fn from_config(
        config: &Directive<'_>,
        paths: &GroupPaths,
        default_log: &str,
    ) -> Self {
        let Some(http) = config.children_named("http").next() else { return Self::default() };
        let is_in_http = http.children_named("access_log").any(|it| !is_managed(it.file));
        let without_location_logs = Self { is_in_http, in_locations: None };
        let blocks = Vec::from_iter(Block::all(config).into_iter().filter(|block| {
            paths.is_included_by(block.directive) && !has_log_off(block.directive)
        }));
        if blocks.iter().all(|it| without_location_logs.covers(it, paths)) {
            return without_location_logs;
        }
        Self { is_in_http, in_locations: logs_to_repeat(http, &blocks, paths, default_log) }
    }

    /// Returns the block whose logs apply to a request that ends in `block`.
    pub(super) fn logging_block<'a>(
        &self,
        block: &Block<'a>,
        paths: &GroupPaths,
    ) -> Option<&'a Directive<'a>> {
        block.self_and_ancestors().find(|ancestor| {
            let is_unrelated_log = |log: &Directive<'_>| {
                ![&paths.location, &paths.proxy, &paths.http]
                    .iter()
                    .any(|generated| log.file == *generated)
            };
            self.has_baton_log(ancestor, paths)
                || ancestor.children_named("access_log").any(is_unrelated_log)
        })
    }

    /// Whether baton's log gets a request that ends in `block`.
    pub(super) fn covers(&self, block: &Block<'_>, paths: &GroupPaths) -> bool {
        self.logging_block(block, paths).is_some_and(|log_block| {
            self.has_baton_log(log_block, paths) && !has_log_off(log_block)
        })
    }

    fn has_baton_log(&self, block: &Directive<'_>, paths: &GroupPaths) -> bool {
        (self.is_in_http && block.word(0) == "http")
            || (self.in_locations.is_some() && paths.is_included_by(block))
            || block.includes(&paths.log_include)
    }
}

/// Returns whether a block has `access_log off`, which also disables the other logs in that block.
pub(super) fn has_log_off(block: &Directive<'_>) -> bool {
    block.children_named("access_log").any(|it| it.word(1) == "off")
}

/// Returns the admin's logs that apply in a block, ignoring baton's lines; `None` if nginx's
/// default applies.
pub(super) fn custom_logs<'a>(block: &Block<'a>) -> Option<Vec<&'a Directive<'a>>> {
    let logs = block.effective_directives("access_log", |it| !is_managed(it.file));
    let is_off = logs.iter().any(|it| it.word(1) == "off");
    (!logs.is_empty()).then(|| if is_off { Vec::new() } else { logs })
}

/// Returns the logs that `blocks` inherit; `None` if one of them cannot be repeated.
fn logs_to_repeat(
    http: &Directive<'_>,
    blocks: &[Block<'_>],
    paths: &GroupPaths,
    default_log: &str,
) -> Option<BTreeMap<SiteLog, BTreeSet<String>>> {
    let (custom_variables, mut sites) = (defined_variables(http), Vec::new());
    for block in blocks {
        let name = block.site().children_named("server_name").next().map_or("", |it| it.word(1));
        let logs = match custom_logs(block) {
            _ if block.directive.children_named("access_log").any(|it| !is_managed(it.file)) => {
                Vec::new()
            }
            None => vec![SiteLog { path: default_log.to_owned(), format: None, condition: None }],
            Some(logs) => logs
                .into_iter()
                .map(|log| standalone_log(log, http, &custom_variables, paths))
                .collect::<Option<_>>()?,
        };
        sites.push((name.trim_start_matches('.').to_lowercase(), logs));
    }
    // The include can tell blocks apart only by their site's name, and only if that name has no
    // variable.
    let is_unambiguous = |(name, logs): &(String, Vec<SiteLog>)| {
        sites
            .iter()
            .all(|(other, other_logs)| other_logs == logs || (other != name && !name.contains('$')))
    };
    if !sites.iter().all(is_unambiguous) {
        return None;
    }
    let mut sites_by_log = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, log) in sites.iter().flat_map(|(name, logs)| logs.iter().map(move |it| (name, it))) {
        let is_for_all = sites.iter().all(|(_, logs)| logs.contains(log));
        sites_by_log.entry(log.clone()).or_default().extend((!is_for_all).then(|| name.clone()));
    }
    Some(sites_by_log)
}

/// Returns a log with its format inlined, and without its buffer, which all lines for one file
/// share. Returns `None` if nginx could later reject the copy, because its directory or an admin's
/// variable that it uses may be removed.
fn standalone_log(
    log: &Directive<'_>,
    http: &Directive<'_>,
    custom_variables: &BTreeSet<&str>,
    paths: &GroupPaths,
) -> Option<SiteLog> {
    let (path, directory) = (log.word(1), Path::new(log.word(1)).parent());
    let is_stable = directory == paths.log.parent()
        || directory == Some("/dev".as_ref())
        || path.starts_with("syslog:server=unix:");
    let definition = http.children_named("log_format").find(|it| it.word(1) == log.word(2));
    let format = definition.and_then(|it| Some(it.words.get(2..)?.join(" ")));
    let condition = (3..log.words.len()).find_map(|at| log.word(at).strip_prefix("if="));
    let uses_no_custom_variable = ![Some(path), format.as_deref(), condition]
        .into_iter()
        .flatten()
        .flat_map(|it| it.split('$').skip(1).map(variable_name))
        .any(|name| custom_variables.iter().any(|it| it.eq_ignore_ascii_case(name)));
    let path = (*log.words.get(1)?).to_owned();
    (is_stable && uses_no_custom_variable).then(|| SiteLog {
        path,
        format,
        condition: condition.map(str::to_owned),
    })
}

/// Returns the names of the variables that the configuration defines.
fn defined_variables<'a>(http: &'a Directive<'a>) -> BTreeSet<&'a str> {
    let mut names = BTreeSet::new();
    for directive in http.descendants() {
        let variable = match directive.word(0) {
            "map" | "geo" | "split_clients" => directive.word(directive.words.len() - 1),
            name if name.split('_').any(|part| part == "set") => directive.word(1),
            // The blocks of geoip2 begin their lines with the variable.
            name => name,
        };
        names.extend(variable.strip_prefix('$').map(variable_name));
        let captures = directive.words.iter().flat_map(|word| word.split("(?").skip(1));
        names.extend(
            captures
                .filter_map(|capture| capture.trim_start_matches('P').strip_prefix(['<', '\'']))
                .map(variable_name),
        );
    }
    names
}

/// Returns the name of a variable from the text after its `$`.
fn variable_name(text: &str) -> &str {
    let mut words =
        text.trim_start_matches('{').split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    words.next().unwrap_or_default()
}
