//! Parser for nginx's configuration. It reports no errors, because nginx has already accepted the
//! text.

use std::ops::Range;
use std::path::{Path, PathBuf};

/// Limit on the nesting of blocks and includes.
const DEPTH_MAX: usize = 32;

/// Limit on the length of a directive that is quoted in a message.
const QUOTED_CHARS_MAX: usize = 200;

/// The path and content of each nginx config file, starting with the main file.
pub type ConfigFiles = Vec<(PathBuf, String)>;

/// A directive and its block. The directives of an included file are inserted after the `include`.
#[derive(Clone, Debug, derive_more::Display)]
#[display("`{:.*}` ({}:{line})", QUOTED_CHARS_MAX, self.text(), file.display())]
pub struct Directive<'a> {
    pub file: &'a Path,
    /// Line number on which the directive starts.
    pub line: usize,
    /// Bytes from the first word to the `;` or `{`.
    pub span: Range<usize>,
    /// The name and the arguments, as written.
    pub words: Vec<&'a str>,
    /// Directives between its braces.
    pub block: Vec<Self>,
}

impl<'a> Directive<'a> {
    /// Returns the word at an index without its quotes, or an empty string. Index 0 is the
    /// directive's name.
    pub fn word(&self, index: usize) -> &'a str {
        self.words.get(index).map_or("", |word| word.trim_matches(['"', '\'']))
    }

    /// Returns the direct children with this name.
    pub fn children_named(&self, name: &'static str) -> impl Iterator<Item = &Self> {
        self.block.iter().filter(move |it| it.word(0) == name)
    }

    /// Returns the `include` in this block that includes `file`, directly or through another file.
    pub fn find_include(&self, file: &Path) -> Option<&Self> {
        let mut includes = self.children_named("include");
        let direct_include = includes.find(|it| file.ends_with(it.word(1)));
        // An `include` with a glob is recognized by the file's directives that follow it.
        let first_directive_index = || self.block.iter().position(|it| it.file == file);
        direct_include.or_else(|| self.block.get(first_directive_index()?.checked_sub(1)?))
    }

    /// Returns whether the block includes this file.
    pub fn includes(&self, file: &Path) -> bool {
        self.find_include(file).is_some()
    }

    /// Returns the directive as one line.
    pub fn text(&self) -> String {
        let end = if self.block.is_empty() { ";" } else { " {" };
        self.words.join(" ").replace(char::is_control, " ") + end
    }

    pub fn descendants(&self) -> Vec<&Self> {
        self.block.iter().flat_map(|it| [it].into_iter().chain(it.descendants())).collect()
    }
}

/// Formats the directive with its location, as "`listen 80;` (/etc/nginx/nginx.conf:7)".
pub fn parse(config_files: &ConfigFiles) -> Directive<'_> {
    let (file, text) =
        config_files.first().map_or((Path::new(""), ""), |(file, text)| (file, text));
    let block = Parser { config_files, file, text, offset: 0, line_cursor: (0, 1) }.block(0);
    Directive { file, line: 0, span: 0..0, words: Vec::new(), block }
}

struct Parser<'a> {
    config_files: &'a ConfigFiles,
    file: &'a Path,
    text: &'a str,
    offset: usize,
    /// The offset up to which lines have been counted, and the line number there.
    line_cursor: (usize, usize),
}

impl<'a> Parser<'a> {
    fn block(&mut self, depth: usize) -> Vec<Directive<'a>> {
        let (mut directives, mut words, mut start) = (Vec::new(), Vec::new(), 0);
        while let Some(token) = self.next_token().filter(|it| *it != "}") {
            if words.is_empty() {
                start = self.offset - token.len();
            }
            if token != ";" && token != "{" {
                words.push(token);
                continue;
            }
            let (line, span, can_nest) =
                (self.line_at(start), start..self.offset, depth < DEPTH_MAX);
            let block = if token == "{" && can_nest { self.block(depth + 1) } else { Vec::new() };
            let directive =
                Directive { file: self.file, line, span, words: std::mem::take(&mut words), block };
            let pattern = (directive.word(0) == "include" && can_nest).then(|| directive.word(1));
            directives.push(directive);
            directives
                .extend(pattern.into_iter().flat_map(|it| self.parse_included(it, depth + 1)));
        }
        directives
    }

    fn line_at(&mut self, offset: usize) -> usize {
        let (from, line) = self.line_cursor;
        let new_text = self.text.get(from..offset).unwrap_or_default();
        self.line_cursor = (offset.max(from), line + new_text.matches('\n').count());
        self.line_cursor.1
    }

    fn parse_included(&self, pattern: &str, depth: usize) -> Vec<Directive<'a>> {
        let (config_files, config_dir) =
            (self.config_files, self.config_files.first().and_then(|(file, _)| file.parent()));
        let pattern = config_dir.unwrap_or(Path::new("")).join(pattern);
        let glob =
            globset::GlobBuilder::new(&pattern.to_string_lossy()).literal_separator(true).build();
        let glob = glob.ok().map(|it| it.compile_matcher());
        let is_match =
            |file: &Path| file == pattern || glob.as_ref().is_some_and(|it| it.is_match(file));
        let files = config_files.iter().filter(|(file, _)| is_match(file) && file != self.file);
        files
            .flat_map(|(file, text)| {
                Self { config_files, file, text, offset: 0, line_cursor: (0, 1) }.block(depth)
            })
            .collect()
    }

    /// Returns the next word, or one of `;`, `{` and `}`.
    fn next_token(&mut self) -> Option<&'a str> {
        let mut rest = self.text.get(self.offset..)?.trim_ascii_start();
        while rest.starts_with('#') {
            rest = rest.split_once('\n')?.1.trim_ascii_start();
        }
        let token = rest.get(..token_length(rest.as_bytes())?)?;
        self.offset = self.text.len() - rest.len() + token.len();
        Some(token)
    }
}

fn token_length(text: &[u8]) -> Option<usize> {
    let first = *text.first()?;
    if b";{}".contains(&first) {
        return Some(1);
    }
    let quote = b"\"'".contains(&first).then_some(first);
    let (mut position, mut previous_byte) = (usize::from(quote.is_some()), 0);
    while let Some(byte) = text.get(position).copied() {
        match (byte, quote) {
            (b'\\', _) => position += 1,
            (_, Some(quote)) if byte == quote => return Some(position + 1),
            // The brace of `${name}` belongs to the word.
            (b'{', None) if previous_byte == b'$' => {}
            (b';' | b'{' | b' ' | b'\t' | b'\r' | b'\n', None) => break,
            _ => {}
        }
        (position, previous_byte) = (position + 1, byte);
    }
    Some(position.min(text.len()))
}
