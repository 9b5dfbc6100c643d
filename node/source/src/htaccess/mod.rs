//! Paths that a project closes for Apache. nginx reads no `.htaccess`, so `baton new` proposes them for `closed`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use baton_files::saved;
use baton_protocol::baton_toml::site::{check_closed, closes};
use regex_lite::{Regex, RegexBuilder};

/// Bytes of a `.htaccess` that are read, and the number of such files.
const FILE_BYTES_MAX: u64 = 64 * 1024;
const FILES_MAX: usize = 500;

/// Name that stands for any file of a directory. Applications make their private files while they run.
const ANY_FILE: &str = "a1.dat";

/// Rule of a `.htaccess` that refuses requests.
enum Refusal {
    /// The whole directory.
    All,
    /// Each path below the directory that fits.
    Path(Regex),
    /// Each file whose name fits.
    Name(Regex),
}

/// Returns the regular expression of a rule; `None` if it has a form that only PCRE knows.
fn expression(text: &str, ignores_case: bool) -> Option<Regex> {
    RegexBuilder::new(text.trim_matches('"')).case_insensitive(ignores_case).build().ok()
}

/// Returns the rules that hold without a condition. One that baton cannot read is left out.
fn refusals(text: &str) -> Vec<Refusal> {
    let (mut all, mut is_conditional, mut allows) = (Vec::new(), false, false);
    // Inside such a section, a refusal is about some files or methods alone.
    let mut section: Option<Option<Regex>> = None;
    for line in text.lines().map(str::trim) {
        let lower = line.to_ascii_lowercase();
        let words = Vec::from_iter(line.trim_end_matches('>').split_whitespace());
        let flags = words.last().map(|flags| flags.to_ascii_uppercase()).unwrap_or_default();
        let has_flag =
            |flag: &str| flags.trim_matches(['[', ']']).split(',').any(|own| own == flag);
        match (Vec::from_iter(lower.split_whitespace()).as_slice(), words.as_slice()) {
            (["<filesmatch", ..], [_, pattern]) | (["<files", "~", ..], [_, _, pattern]) => {
                section = Some(expression(pattern, false));
            }
            (["<files", ..], [_, name]) => {
                let pattern = regex_lite::escape(name.trim_matches('"')).replace(r"\*", ".*");
                section = Some(expression(&format!("^{pattern}$"), false));
            }
            (["<files" | "<filesmatch" | "<limit" | "<limitexcept" | "<if", ..], _) => {
                section = Some(None)
            }
            (["</files>" | "</filesmatch>" | "</limit>" | "</limitexcept>" | "</if>"], _) => {
                section = None
            }
            (["deny", "from", "all"] | ["require", "all", "denied"], _) => match &section {
                None => all.push(Refusal::All),
                Some(name) => all.extend(name.clone().map(Refusal::Name)),
            },
            (["allow", "from", "all"] | ["require", "all", "granted"], _) => {
                allows |= section.is_some()
            }
            (["rewritecond", ..], _) => is_conditional = true,
            (["rewriterule", ..], [_, pattern, ..]) => {
                let refuses = ["F", "R=403", "R=404"].into_iter().any(has_flag);
                if refuses && !std::mem::take(&mut is_conditional) {
                    all.extend(expression(pattern, has_flag("NC")).map(Refusal::Path));
                }
                is_conditional = false;
            }
            _ => {}
        }
    }
    // Such a file opens some kinds of files again, such as the images of a theme. Closing its directory would break the site.
    all.retain(|refusal| !allows || matches!(refusal, Refusal::Path(_)));
    all
}

/// Returns the paths that the `.htaccess` files among `files` close: a directory as a whole if that holds for each of its files.
/// All paths begin at `directory`. Blocks.
pub fn denied(directory: &Path, files: &[PathBuf]) -> Vec<String> {
    let mut closed = BTreeSet::new();
    for file in files.iter().filter(|file| file.ends_with(".htaccess")).take(FILES_MAX) {
        let parent = file.parent().unwrap_or(file);
        let rules =
            refusals(&saved::read(&directory.join(file), FILE_BYTES_MAX).unwrap_or_default());
        let is_refused = |path: &Path| {
            let (text, name) =
                (path.to_string_lossy(), path.file_name().unwrap_or_default().to_string_lossy());
            rules.iter().any(|rule| match rule {
                Refusal::All => true,
                Refusal::Path(pattern) => pattern.is_match(&text),
                Refusal::Name(pattern) => pattern.is_match(&name),
            })
        };
        let below = files
            .iter()
            .filter(|_| !rules.is_empty())
            .filter_map(|path| path.strip_prefix(parent).ok());
        for path in below {
            let is_whole = |ancestor: &&Path| is_refused(&ancestor.join(ANY_FILE));
            let outermost = path.ancestors().skip(1).filter(is_whole).last();
            let is_hidden = path.iter().any(|name| name.as_encoded_bytes().starts_with(b"."));
            let refused = outermost.or_else(|| (!is_hidden && is_refused(path)).then_some(path));
            closed.extend(refused.and_then(|path| {
                Some(parent.join(path).to_str()?.trim_end_matches('/').to_owned())
            }));
        }
    }
    // A project that closes its own top has a root further down. The site closes hidden names by itself.
    closed
        .retain(|path| !path.starts_with('.') && check_closed(std::slice::from_ref(path)).is_ok());
    let is_inner = |path: &String| closed.iter().any(|other| other != path && closes(other, path));
    closed.iter().filter(|path| !is_inner(path)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn denied_by(files: &[(&str, &str)]) -> Vec<String> {
        let directory = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = directory.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        denied(directory.path(), &Vec::from_iter(files.iter().map(|(path, _)| PathBuf::from(path))))
    }

    #[test]
    fn directories_rewrite_rules_and_names_are_found() {
        let top = "RewriteRule ^/?(\\.git|bin|vendor)/ - [F]\nRewriteCond %{HTTP_HOST} x\nRewriteRule ^js - [F]\n\
                   <FilesMatch \"\\.ya?ml$\">\n Require all denied\n</FilesMatch>\n<Limit PUT>\nDeny from all\n</Limit>";
        let files = [
            (".htaccess", top),
            ("temp/.htaccess", "<IfModule mod_authz_core.c>\r\nRequire all denied\r\n</IfModule>"),
            ("temp/inner/.htaccess", "Deny from all"),
            ("bin/update.sh", ""),
            ("vendor/a/b.php", ""),
            ("js/app.js", ""),
            ("js/build.yml", ""),
            ("index.php", ""),
        ];
        assert_eq!(denied_by(&files), ["bin", "js/build.yml", "temp", "vendor"]);
    }

    #[test]
    fn a_directory_that_opens_some_files_again_stays_open() {
        let text =
            "Require all denied\n<FilesMatch \"\\.png$\">\nRequire all granted\n</FilesMatch>";
        assert!(denied_by(&[("theme/.htaccess", text), ("theme/a.png", "")]).is_empty());
    }
}
