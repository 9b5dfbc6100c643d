//! Blocks in which nginx handles requests, and what they inherit.

use regex_lite::RegexBuilder;

use super::syntax::Directive;

/// Directives that send a request to an upstream.
const PASSES: [&str; 5] = ["proxy_pass", "grpc_pass", "uwsgi_pass", "fastcgi_pass", "scgi_pass"];

/// A block with those around it, from `http` inwards.
#[derive(Clone)]
pub(super) struct Block<'a> {
    outer: Vec<&'a Directive<'a>>,
    pub(super) own: &'a Directive<'a>,
}

/// Directive that sends requests on, in its parts.
pub(super) struct Pass<'a> {
    pub(super) directive: &'a Directive<'a>,
    /// Beginning such as `http://`, if there is one.
    pub(super) scheme: &'a str,
    /// Upstream, or host and port.
    pub(super) target: &'a str,
    /// Path, or variables that stand for one.
    pub(super) rest: &'a str,
}

impl<'a> Block<'a> {
    /// Returns all blocks of all sites.
    pub(super) fn all(config: &'a Directive<'a>) -> Vec<Self> {
        config.all("http").flat_map(|own| Self { outer: Vec::new(), own }.below()).collect()
    }

    fn below(&self) -> Vec<Self> {
        let handles = |it: &&Directive<'_>| {
            matches!(it.word(0), "server" | "location" | "if" | "limit_except")
                && it.word(1) != super::behind::CHECK_OF_SERVICE
                && !super::contract::is_internal(&it.words)
        };
        let inner =
            self.own.block.iter().filter(handles).map(|own| Self {
                outer: self.outer.iter().copied().chain([self.own]).collect(),
                own,
            });
        inner.flat_map(|it| [it.clone()].into_iter().chain(it.below())).collect()
    }

    /// Returns this block and those around it, from the inside.
    pub(super) fn outwards(&self) -> impl Iterator<Item = &'a Directive<'a>> {
        [self.own].into_iter().chain(self.outer.iter().rev().copied())
    }

    /// Returns the block `server`.
    pub(super) fn site(&self) -> &'a Directive<'a> {
        self.outer.get(1).copied().unwrap_or(self.own)
    }

    /// Returns the location of an `if`; for other blocks, the block itself.
    pub(super) fn location(&self) -> &'a Directive<'a> {
        self.outwards().find(|it| it.word(0) == "location").unwrap_or(self.own)
    }

    /// Returns the directives of a name that hold here, among those that `counts` accepts. A block that has one inherits none.
    pub(super) fn in_force(
        &self,
        name: &'static str,
        counts: impl Fn(&Directive<'_>) -> bool,
    ) -> Vec<&'a Directive<'a>> {
        let of = |block: &'a Directive<'a>| Vec::from_iter(block.all(name).filter(|it| counts(it)));
        self.outwards().map(of).find(|it| !it.is_empty()).unwrap_or_default()
    }

    /// Returns where the block sends its requests. An `if` does what its location does.
    pub(super) fn pass(&self) -> Option<Pass<'a>> {
        let of = |it: &'a Directive<'a>| it.block.iter().find(|it| PASSES.contains(&it.word(0)));
        let directive = of(self.own).or_else(|| of(self.location()))?;
        let word = directive.word(1);
        let (scheme, rest) = word.split_at(word.find("://").map_or(0, |at| at + 3));
        let end = rest.char_indices().skip(1).find(|(_, it)| matches!(it, '/' | '$'));
        let (target, rest) = rest.split_at(end.map_or(rest.len(), |(at, _)| at));
        Some(Pass { directive, scheme, target, rest })
    }

    /// Returns the blocks of this site in which a request can end that `error_page` or `X-Accel-Redirect` sends to `uri`.
    pub(super) fn ends_of(&self, uri: &str) -> Vec<Self> {
        let site = Self { outer: self.outer.iter().copied().take(1).collect(), own: self.site() };
        let all =
            Vec::from_iter(site.below().into_iter().filter(|it| it.own.word(0) == "location"));
        if uri.starts_with('$') {
            return all;
        }
        let path = uri.split('?').next().unwrap_or_default();
        let is_exact = |it: &&Self| match it.pattern() {
            ("=", own) => own == path,
            (_, own) => path.starts_with('@') && own == path,
        };
        if let Some(exact) = all.iter().find(is_exact) {
            return vec![exact.clone()];
        }
        let is_prefix =
            |it: &&Self| matches!(it.pattern(), ("" | "^~", prefix) if path.starts_with(prefix));
        let longest = all.iter().filter(is_prefix).max_by_key(|it| it.pattern().1.len());
        let matches = |it: &&Self| {
            let (kind, pattern) = it.pattern();
            let pattern = || RegexBuilder::new(pattern).case_insensitive(kind == "~*").build();
            kind.starts_with('~') && pattern().is_ok_and(|it| it.is_match(path))
        };
        let by_pattern =
            all.iter().find(matches).filter(|_| longest.is_none_or(|it| it.pattern().0 != "^~"));
        vec![by_pattern.or(longest).unwrap_or(&site).clone()]
    }

    /// Returns the modifier of a location, and its pattern.
    pub(super) fn pattern(&self) -> (&'a str, &'a str) {
        let first = self.own.word(1);
        let kind =
            ["=", "^~", "~*", "~"].into_iter().find(|it| first.starts_with(it)).unwrap_or("");
        (kind, if first == kind { self.own.word(2) } else { first.split_at(kind.len()).1 })
    }
}

impl Pass<'_> {
    /// Whether it leads to an upstream. A variable may do so if `is_named` says that the upstream is the value of one.
    pub(super) fn leads_to(&self, upstream: &str, is_named: bool) -> bool {
        self.target.eq_ignore_ascii_case(upstream) || (is_named && self.target.starts_with('$'))
    }
}
