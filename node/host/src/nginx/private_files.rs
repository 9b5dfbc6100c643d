//! Renders the rule by which a site refuses [private files](baton_spec::private_files).

use std::fmt::Write as _;

use baton_spec::private_files::{ARCHIVES, PUBLIC, SECRETS, SERVER_PAGES, WELL_KNOWN};

use super::site_rules::path_regex;
use crate::site::SiteKind;

/// Variable that holds the request's path while that is taken for a private file.
const VARIABLE: &str = "$baton_private";

/// nginx reads no word above 4 KiB.
const REGEX_BYTES_MAX: usize = 3500;

/// Returns whether the text of a rules file has this rule.
pub fn is_in(rules: &str) -> bool {
    rules.contains(VARIABLE)
}

/// Returns the directives. Archives stay public in the paths of `uploads`. `open` has the entries of
/// each release, by its name in `$baton_release`.
pub fn directives(kind: SiteKind, uploads: &[String], open: &[(&str, &[String])]) -> String {
    let suspect = |patterns: &str| {
        let regex = names_regex(patterns);
        format!(
            "if ($baton_name ~* \"{regex}\") {{ set {VARIABLE} $baton_release$baton_prefix$uri; }}\n"
        )
    };
    // Most requests are for pages and their assets, and skip the long patterns.
    let scripts = if kind == SiteKind::Php { "|(?-i:\\.php$)" } else { "" };
    let mut text = format!(
        "set {VARIABLE} '';\nset $baton_name $uri;\n\
         if ($uri ~* \"{}|/\\{WELL_KNOWN}/{scripts}\") {{ set $baton_name ''; }}\n",
        names_regex(PUBLIC)
    );
    text += &suspect(ARCHIVES);
    text += &exceptions("[a-z]+", uploads);
    text += &suspect(&format!("{SERVER_PAGES} {SECRETS}"));
    text.extend(open.iter().map(|(release, entries)| exceptions(release, entries)));
    // An application may answer a path such as /export.zip, for which there is no file.
    let _ = writeln!(
        text,
        "if ({VARIABLE}) {{ set {VARIABLE} $request_filename; }}\nif (-f {VARIABLE}) {{ return 403; }}"
    );
    text
}

fn names_regex(patterns: &str) -> String {
    let regex = |pattern: &str| match pattern.strip_prefix('*') {
        Some(ending) => path_regex(ending),
        None => format!("/{}", path_regex(pattern)),
    };
    format!("(?:{})$", Vec::from_iter(patterns.split(' ').map(regex)).join("|"))
}

fn exceptions(release: &str, entries: &[String]) -> String {
    let mut regexes = Vec::<String>::new();
    for entry in entries.iter().map(|it| path_regex(it)).filter(|it| it.len() < REGEX_BYTES_MAX) {
        match regexes.last_mut().filter(|last| last.len() + entry.len() < REGEX_BYTES_MAX) {
            Some(last) => _ = write!(last, "|{entry}"),
            None => regexes.push(entry),
        }
    }
    let line = |regex| {
        format!("if ({VARIABLE} ~* \"^{release}/(?:{regex})(?:/|$)\") {{ set {VARIABLE} ''; }}\n")
    };
    regexes.iter().map(line).collect()
}
