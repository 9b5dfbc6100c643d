//! Walks the nginx blocks that handle requests (`server`, `location`, `if`, `limit_except`), and
//! resolves the directives that they inherit.

use regex_lite::RegexBuilder;

use super::syntax::Directive;

/// Directives that send a request to an upstream.
const PASS_DIRECTIVES: [&str; 5] =
    ["proxy_pass", "grpc_pass", "uwsgi_pass", "fastcgi_pass", "scgi_pass"];

/// A block with its enclosing blocks, from `http` inwards.
#[derive(Clone)]
pub(super) struct Block<'a> {
    ancestors: Vec<&'a Directive<'a>>,
    pub(super) directive: &'a Directive<'a>,
}

/// Parsed `proxy_pass` or similar directive.
pub(super) struct PassDirective<'a> {
    pub(super) directive: &'a Directive<'a>,
    /// Prefix such as `http://`; empty if there is none.
    pub(super) scheme: &'a str,
    /// Upstream, or host and port.
    pub(super) target: &'a str,
    /// Path, or variables that stand for one.
    pub(super) path: &'a str,
}

impl<'a> Block<'a> {
    /// Returns all blocks of all sites.
    pub(super) fn all(config: &'a Directive<'a>) -> Vec<Self> {
        config
            .children_named("http")
            .flat_map(|http_block| {
                Self { ancestors: Vec::new(), directive: http_block }.descendants()
            })
            .collect()
    }

    fn descendants(&self) -> Vec<Self> {
        let handles_requests = |directive: &&Directive<'_>| {
            matches!(directive.word(0), "server" | "location" | "if" | "limit_except")
                && directive.word(1) != super::external_balancer::SERVICE_CHECK_LOCATION
                && !super::site_template::is_internal(&directive.words)
        };
        let children = self.directive.block.iter().filter(handles_requests).map(|child| Self {
            ancestors: self.ancestors.iter().copied().chain([self.directive]).collect(),
            directive: child,
        });
        children.flat_map(|block| [block.clone()].into_iter().chain(block.descendants())).collect()
    }

    /// Returns this block and its enclosing blocks, innermost first.
    pub(super) fn self_and_ancestors(&self) -> impl Iterator<Item = &'a Directive<'a>> {
        [self.directive].into_iter().chain(self.ancestors.iter().rev().copied())
    }

    /// Returns the enclosing `server` block.
    pub(super) fn site(&self) -> &'a Directive<'a> {
        self.ancestors.get(1).copied().unwrap_or(self.directive)
    }

    /// Returns the nearest enclosing `location`, or the block itself if there is none.
    pub(super) fn location(&self) -> &'a Directive<'a> {
        self.self_and_ancestors().find(|it| it.word(0) == "location").unwrap_or(self.directive)
    }

    /// Returns the directives called `name` that apply here, among those that `filter` accepts. A
    /// block that has such a directive inherits none.
    pub(super) fn effective_directives(
        &self,
        name: &'static str,
        filter: impl Fn(&Directive<'_>) -> bool,
    ) -> Vec<&'a Directive<'a>> {
        let find_in = |block: &'a Directive<'a>| {
            Vec::from_iter(block.children_named(name).filter(|it| filter(it)))
        };
        self.self_and_ancestors().map(find_in).find(|it| !it.is_empty()).unwrap_or_default()
    }

    /// Returns where the block sends its requests. An `if` does what its location does.
    pub(super) fn pass_directive(&self) -> Option<PassDirective<'a>> {
        let find_in = |block: &'a Directive<'a>| {
            block.block.iter().find(|it| PASS_DIRECTIVES.contains(&it.word(0)))
        };
        let directive = find_in(self.directive).or_else(|| find_in(self.location()))?;
        let word = directive.word(1);
        let (scheme, rest) = word.split_at(word.find("://").map_or(0, |at| at + 3));
        let end = rest.char_indices().skip(1).find(|(_, it)| matches!(it, '/' | '$'));
        let (target, rest) = rest.split_at(end.map_or(rest.len(), |(at, _)| at));
        Some(PassDirective { directive, scheme, target, path: rest })
    }

    /// Returns the blocks of this site that can handle an internal redirect to `uri`, as by
    /// `error_page` or `X-Accel-Redirect`.
    pub(super) fn redirect_targets(&self, uri: &str) -> Vec<Self> {
        let site = Self {
            ancestors: self.ancestors.iter().copied().take(1).collect(),
            directive: self.site(),
        };
        let locations = Vec::from_iter(
            site.descendants().into_iter().filter(|it| it.directive.word(0) == "location"),
        );
        // A variable may lead to any location.
        if uri.starts_with('$') {
            return locations;
        }
        let path = uri.split('?').next().unwrap_or_default();
        // nginx's order of precedence: an exact match, the longest prefix if it has `^~`, the first
        // regular expression, and then the longest prefix.
        let is_exact = |location: &&Self| match location.pattern() {
            ("=", pattern) => pattern == path,
            (_, pattern) => path.starts_with('@') && pattern == path,
        };
        if let Some(exact) = locations.iter().find(is_exact) {
            return vec![exact.clone()];
        }
        let is_prefix = |location: &&Self| matches!(location.pattern(), ("" | "^~", prefix) if path.starts_with(prefix));
        let longest_prefix =
            locations.iter().filter(is_prefix).max_by_key(|it| it.pattern().1.len());
        let matches_regex = |location: &&Self| {
            let (modifier, pattern) = location.pattern();
            let pattern = || RegexBuilder::new(pattern).case_insensitive(modifier == "~*").build();
            modifier.starts_with('~') && pattern().is_ok_and(|it| it.is_match(path))
        };
        let regex_match = locations
            .iter()
            .find(matches_regex)
            .filter(|_| longest_prefix.is_none_or(|it| it.pattern().0 != "^~"));
        vec![regex_match.or(longest_prefix).unwrap_or(&site).clone()]
    }

    /// Returns the modifier of a location, and its pattern.
    pub(super) fn pattern(&self) -> (&'a str, &'a str) {
        let first = self.directive.word(1);
        let modifier =
            ["=", "^~", "~*", "~"].into_iter().find(|it| first.starts_with(it)).unwrap_or("");
        (
            modifier,
            if first == modifier {
                self.directive.word(2)
            } else {
                first.split_at(modifier.len()).1
            },
        )
    }
}

impl PassDirective<'_> {
    /// Returns whether the directive leads to `upstream`. If `is_in_variable` says that some
    /// variable holds the upstream's name, any variable target counts.
    pub(super) fn leads_to(&self, upstream: &str, is_in_variable: bool) -> bool {
        self.target.eq_ignore_ascii_case(upstream)
            || (is_in_variable && self.target.starts_with('$'))
    }
}
