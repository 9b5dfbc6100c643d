//! Parses the directives of a `.htaccess` file that decide whether Apache serves a file.

use regex_lite::{Regex, RegexBuilder};

/// Directives that need no counterpart in baton's nginx site.
const IGNORED_DIRECTIVES: [&str; 12] = [
    "adddefaultcharset",
    "addoutputfilterbytype",
    "addtype",
    "authname",
    "authtype",
    "authuserfile",
    "directoryindex",
    "indexignore",
    "options",
    "rewritebase",
    "rewriteengine",
    "satisfy",
];

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct HtaccessLine {
    /// Starts at 1.
    pub number: usize,
    pub text: String,
}

/// Directives of one file.
#[derive(Default)]
pub(super) struct Htaccess {
    /// Access rules for the whole directory.
    pub access: AccessRules,
    /// `<Files>` and `<FilesMatch>` sections.
    pub sections: Vec<Section>,
    /// `RewriteRule`s in their order. A file with `RewriteEngine` replaces the rules of the
    /// directories above it.
    pub rewrites: Option<Vec<Rewrite>>,
    /// `Redirect` and `RedirectMatch` with an error status. Their patterns match the URL path.
    pub error_redirects: Vec<(HtaccessLine, Option<Regex>)>,
    /// Denials that depend on the client or the method.
    pub conditional_denials: Vec<HtaccessLine>,
    /// Directives that protect no file.
    pub other_directives: Vec<HtaccessLine>,
}

/// `<Files>` or `<FilesMatch>` section.
pub(super) struct Section {
    pub line: HtaccessLine,
    /// `None` if the pattern uses syntax that only PCRE supports.
    pub pattern: Option<Regex>,
    pub access: AccessRules,
}

/// Access control directives, in the syntax of Apache 2.2 or 2.4.
#[derive(Default)]
pub(super) struct AccessRules {
    /// `Order allow,deny`, which denies by default.
    denies_by_default: Option<HtaccessLine>,
    denies_all: Option<HtaccessLine>,
    allows_all: bool,
    /// Directive that requires a password or a client address.
    pub restriction: Option<HtaccessLine>,
}

/// `RewriteRule` with its conditions.
pub(super) struct Rewrite {
    pub line: HtaccessLine,
    pub pattern: Pattern,
    /// All of the inner lists must hold. An inner list holds if any of its conditions does
    /// (`[OR]`).
    pub conditions: Vec<Vec<Condition>>,
    pub action: Action,
}

/// Regular expression that `!` may negate.
pub(super) struct Pattern {
    /// `None` if the pattern uses syntax that only PCRE supports.
    pub regex: Option<Regex>,
    pub is_negated: bool,
    pub text: String,
}

/// `RewriteCond`, evaluated on the assumption that the requested file exists.
pub(super) enum Condition {
    /// File test such as `-f`, whose result follows from that assumption.
    Fixed(bool),
    /// Pattern that is matched against the URL path.
    Url(Pattern),
    /// Pattern that is matched against a capture group of the rule's pattern, such as `$1`.
    Capture(usize, Pattern),
    /// The result depends on more than the path.
    Unknown,
}

/// Effect of a `RewriteRule`.
#[derive(PartialEq, Eq)]
pub(super) enum Action {
    /// The next rule gets the request.
    Continue,
    /// Apache sends the file.
    Stop,
    /// Apache responds with an error.
    Refuse,
    /// This script, page or URL is served instead of the file.
    Replace(String),
    /// The request goes to a path that consists of this prefix and a variable part, as in
    /// `/new/$1`.
    Move(String),
}

impl AccessRules {
    /// Returns `Some(Err(..))` with the line that denies access, `Some(Ok(()))` if access is
    /// granted, and `None` if no directive decides.
    pub fn decision(&self) -> Option<Result<(), &HtaccessLine>> {
        match (&self.denies_all, &self.denies_by_default, self.allows_all) {
            (Some(line), Some(_), _) | (Some(line), None, false) => Some(Err(line)),
            (None, Some(line), false) => Some(Err(line)),
            (_, _, allows_all) => {
                self.restriction.as_ref().map(Err).or(allows_all.then_some(Ok(())))
            }
        }
    }
}

impl Pattern {
    fn new(text: &str, ignores_case: bool) -> Self {
        let without_negation = text.strip_prefix('!');
        let expression = without_negation.unwrap_or(text);
        Self {
            regex: regex(expression, ignores_case),
            is_negated: without_negation.is_some(),
            text: expression.to_owned(),
        }
    }

    /// Returns `None` if the pattern's syntax is unsupported.
    pub fn matches(&self, text: &str) -> Option<bool> {
        Some(self.regex.as_ref()?.is_match(text) != self.is_negated)
    }
}

fn regex(text: &str, ignores_case: bool) -> Option<Regex> {
    RegexBuilder::new(text).case_insensitive(ignores_case).build().ok()
}

/// Splits a line at white space outside of quotes.
fn split_arguments(line: &str) -> Vec<&str> {
    let (mut parsed_arguments, mut rest) = (Vec::new(), line.trim());
    while !rest.is_empty() {
        let quoted =
            ['"', '\''].into_iter().find_map(|quote| rest.strip_prefix(quote)?.split_once(quote));
        let (argument, after) =
            quoted.or_else(|| rest.split_once(char::is_whitespace)).unwrap_or((rest, ""));
        parsed_arguments.push(argument);
        rest = after.trim_start();
    }
    parsed_arguments
}

/// Returns the flags of a rule or a condition, in upper case.
fn parse_flags(arguments: &[&str]) -> Vec<String> {
    let text = arguments.concat().to_ascii_uppercase();
    text.trim_matches(['[', ']']).split(',').map(str::to_owned).collect()
}

fn has_flag(flags: &[String], names: &[&str]) -> bool {
    flags.iter().any(|flag| names.contains(&flag.as_str()))
}

fn is_error(status: &str) -> bool {
    status.eq_ignore_ascii_case("gone") || status.parse::<u16>().is_ok_and(|code| code >= 400)
}

impl Condition {
    fn new(subject: &str, pattern: &str, flags: &[String]) -> Self {
        let expression = Pattern::new(pattern, has_flag(flags, &["NC", "NOCASE"]));
        let is_file = matches!(
            subject,
            "%{REQUEST_FILENAME}" | "%{SCRIPT_FILENAME}" | "%{DOCUMENT_ROOT}%{REQUEST_URI}"
        );
        match (
            expression.text.as_str(),
            subject.strip_prefix('$').and_then(|group| group.parse().ok()),
        ) {
            ("-f" | "-s" | "-F", _) if is_file => Self::Fixed(!expression.is_negated),
            ("-d" | "-l" | "-L" | "-h", _) if is_file => Self::Fixed(expression.is_negated),
            (text, _) if text.starts_with(['-', '=', '<', '>']) => Self::Unknown,
            (_, Some(group)) => Self::Capture(group, expression),
            _ if is_file || subject == "%{REQUEST_URI}" => Self::Url(expression),
            _ => Self::Unknown,
        }
    }
}

impl Action {
    fn new(target: &str, flags: &[String]) -> Self {
        let mut statuses = flags
            .iter()
            .filter_map(|flag| flag.strip_prefix("R=").or(flag.strip_prefix("REDIRECT=")));
        let path = target.split('?').next().unwrap_or_default();
        // Whatever follows the script's name is only its `PATH_INFO`.
        let path = path.split_inclusive(".php").next().unwrap_or_default();
        if has_flag(flags, &["F", "FORBIDDEN", "G", "GONE"]) || statuses.any(is_error) {
            Self::Refuse
        } else if target == "-" || target == "$0" {
            if has_flag(flags, &["L", "LAST", "END"]) { Self::Stop } else { Self::Continue }
        } else if let path = path.replace("%{ENV:BASE}", "")
            && !path.contains(['$', '%'])
        {
            Self::Replace(path)
        } else {
            Self::Move(path.split(['$', '%']).next().unwrap_or_default().to_owned())
        }
    }
}

/// Kind of an open section.
#[derive(PartialEq, Eq)]
enum Nesting {
    Plain,
    Files,
    /// The directives apply only to some requests.
    Conditional,
    /// The directives are for an Apache without `mod_rewrite`.
    Unused,
}

/// Returns the lines without comments. A trailing backslash joins a line to the next.
fn logical_lines(text: &str) -> Vec<HtaccessLine> {
    let (mut joined_lines, mut continues) = (Vec::<HtaccessLine>::new(), false);
    for (index, text) in text.lines().map(str::trim).enumerate() {
        let stripped = text.strip_suffix('\\');
        match joined_lines.last_mut().filter(|_| continues) {
            Some(line) => line.text += stripped.unwrap_or(text),
            None => joined_lines.push(HtaccessLine {
                number: index + 1,
                text: stripped.unwrap_or(text).to_owned(),
            }),
        }
        continues = stripped.is_some();
    }
    joined_lines.retain(|line| !line.text.is_empty() && !line.text.starts_with('#'));
    joined_lines
}

impl Htaccess {
    pub fn parse(text: &str) -> Self {
        let (mut file, mut open_sections) = (Self::default(), Vec::new());
        let (mut conditions, mut is_alternative) = (Vec::<Vec<Condition>>::new(), false);
        for line in logical_lines(text) {
            let text = line.text.clone();
            if text.starts_with("</") {
                open_sections.pop();
                continue;
            }
            if let Some(tag) = text.strip_prefix('<') {
                open_sections
                    .push(file.open_section(line, &split_arguments(tag.trim_end_matches('>'))));
                continue;
            }
            let words = split_arguments(&text);
            let Some((name, args)) =
                words.split_first().filter(|_| !open_sections.contains(&Nesting::Unused))
            else {
                continue;
            };
            match (name.to_ascii_lowercase().as_str(), args) {
                ("order" | "allow" | "deny" | "require", _) => {
                    file.add_access(line, &open_sections)
                }
                ("rewritecond", [subject, pattern, flag_args @ ..]) => {
                    let flags = parse_flags(flag_args);
                    let condition = Condition::new(subject, pattern, &flags);
                    match conditions.last_mut().filter(|_| is_alternative) {
                        Some(alternatives) => alternatives.push(condition),
                        None => conditions.push(vec![condition]),
                    }
                    is_alternative = has_flag(&flags, &["OR", "ORNEXT"]);
                }
                ("rewriterule", [pattern, target, flag_args @ ..]) => {
                    let (flags, mut conditions) =
                        (parse_flags(flag_args), std::mem::take(&mut conditions));
                    conditions.extend(
                        open_sections
                            .contains(&Nesting::Conditional)
                            .then(|| vec![Condition::Unknown]),
                    );
                    let pattern = Pattern::new(pattern, has_flag(&flags, &["NC", "NOCASE"]));
                    let action = Action::new(target, &flags);
                    file.rewrites.get_or_insert_default().push(Rewrite {
                        line,
                        pattern,
                        conditions,
                        action,
                    });
                }
                ("rewriteengine", _) => _ = file.rewrites.get_or_insert_default(),
                ("redirectmatch", [status, pattern, ..]) if is_error(status) => {
                    file.error_redirects.push((line, regex(pattern, false)));
                }
                ("redirect", [status, path, ..]) if is_error(status) => {
                    let pattern =
                        format!("^{}(/|$)", regex_lite::escape(path.trim_end_matches('/')));
                    file.error_redirects.push((line, regex(&pattern, false)));
                }
                (name, _) if IGNORED_DIRECTIVES.contains(&name) => {}
                _ => file.other_directives.push(line),
            }
        }
        file
    }

    fn open_section(&mut self, line: HtaccessLine, tag: &[&str]) -> Nesting {
        let Some((name, args)) = tag.split_first() else { return Nesting::Plain };
        let has_get = args.iter().any(|method| method.eq_ignore_ascii_case("GET"));
        let pattern = match (name.to_ascii_lowercase().as_str(), args) {
            ("filesmatch", [pattern]) | ("files", ["~", pattern]) => regex(pattern, false),
            ("files", [name]) => {
                let pattern = regex_lite::escape(name).replace(r"\*", ".*").replace(r"\?", ".");
                regex(&format!("^{pattern}$"), false)
            }
            ("files" | "filesmatch", _) => None,
            ("limit", _) if !has_get => return Nesting::Conditional,
            ("limitexcept", _) if has_get => return Nesting::Conditional,
            ("if" | "elseif" | "else", _) => return Nesting::Conditional,
            ("ifmodule", [module]) if module.starts_with('!') && module.contains("rewrite") => {
                return Nesting::Unused;
            }
            _ => return Nesting::Plain,
        };
        self.sections.push(Section { line, pattern, access: AccessRules::default() });
        Nesting::Files
    }

    fn add_access(&mut self, line: HtaccessLine, open_sections: &[Nesting]) {
        let lowercase_text = line.text.to_ascii_lowercase().replace(", ", ",");
        let words = Vec::from_iter(lowercase_text.split_whitespace());
        let grants_all =
            matches!(words.as_slice(), ["allow", "from", "all"] | ["require", "all", "granted"]);
        let access =
            match self.sections.last_mut().filter(|_| open_sections.contains(&Nesting::Files)) {
                Some(section) => &mut section.access,
                None => &mut self.access,
            };
        match words.as_slice() {
            ["order" | "allow", ..] if open_sections.contains(&Nesting::Conditional) => {}
            _ if open_sections.contains(&Nesting::Conditional) => {
                self.conditional_denials.extend((!grants_all).then_some(line))
            }
            _ if grants_all => access.allows_all = true,
            ["order", "allow,deny"] => access.denies_by_default = Some(line),
            ["order", ..] => {}
            ["deny", "from", "all"] | ["require", "all", "denied"] => {
                access.denies_all = Some(line)
            }
            ["deny", ..] | ["require", "not", ..] => self.conditional_denials.push(line),
            // Other clients are admitted too, unless another line denies them.
            ["allow", ..] if access.denies_all.is_none() && access.denies_by_default.is_none() => {
                self.conditional_denials.push(line)
            }
            _ => access.restriction = Some(line),
        }
    }
}
