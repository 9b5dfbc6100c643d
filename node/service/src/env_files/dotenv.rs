//! Parses a file of variables, either in the syntax that dotenv libraries share, or the way a
//! service gets its `env_file`.
//!
//! Each dotenv library expands `$NAME` in its own way. That would corrupt a password that contains
//! `$`, so nothing is expanded here.

use std::collections::BTreeMap;

use baton_rollout::settings::revision::check_name;

use super::parser::{parse_entries, without_export};

const BLANKS: [char; 2] = [' ', '\t'];

/// Content of a file. Its errors and warnings give line numbers, but never values.
#[derive(Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct ParsedVariables {
    pub values: BTreeMap<String, String>,
    /// Warnings about lines that may not mean what their author intended.
    pub warnings: Vec<String>,
}

impl ParsedVariables {
    fn add(&mut self, line: usize, name: &str, value: String) -> Result<(), String> {
        check_name(name).map_err(|reason| format!("line {line}: {reason}"))?;
        if value.contains(baton_files::text_file::is_escaped_byte) {
            return Err(format!("line {line}: the value of {name} is not in UTF-8"));
        }
        if self.values.insert(name.to_owned(), value).is_some() {
            self.warnings.push(format!("line {line} sets {name} again, and counts"));
        }
        Ok(())
    }

    /// Returns whether `value` contains `$NAME`, where the name is upper case or was set on an
    /// earlier line. Passwords and hashes have other text after a `$`.
    fn has_reference(&self, value: &str) -> bool {
        let names = value.split('$').skip(1).filter_map(|part| {
            part.split(|it: char| !it.is_ascii_alphanumeric() && it != '_').next()
        });
        names
            .filter(|it| check_name(it).is_ok())
            .any(|name| self.values.contains_key(name) || !name.contains(char::is_lowercase))
    }

    /// Parses the dotenv syntax. Fails at the first invalid line.
    pub fn from_dotenv(text: &str) -> Result<Self, String> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        let (mut parsed, mut rest, mut line) = (Self::default(), text.as_str(), 1);
        while !rest.is_empty() {
            let (first_line, mut next_lines) = rest.split_once('\n').unwrap_or((rest, ""));
            if !first_line.trim().is_empty() && !first_line.trim_start().starts_with('#') {
                let (name, _) = first_line
                    .split_once('=')
                    .ok_or_else(|| format!("line {line} is not NAME=value"))?;
                let raw = rest.get(name.len() + 1..).unwrap_or_default();
                let (name, value) = (without_export(name.trim()), parse_value(raw));
                let (value, remaining_lines) =
                    value.map_err(|reason| format!("line {line}: {reason}"))?;
                let is_literal = raw.trim_start().starts_with('\'')
                    || (first_line.contains("\\${") && !value.contains("\\${"));
                if value.contains("${") && !is_literal {
                    parsed
                        .warnings
                        .push(format!("line {line}: ${{…}} in {name} stays as it is written"));
                } else if !is_literal && !first_line.contains("\\$") && parsed.has_reference(&value)
                {
                    parsed
                        .warnings
                        .push(format!("line {line}: $… in {name} stays as it is written"));
                }
                if raw.trim_start().starts_with('`') {
                    parsed.warnings.push(format!("line {line}: the backticks around {name} count as quotes, and no command is run"));
                }
                parsed.add(line, name, value)?;
                next_lines = remaining_lines;
            }
            line +=
                rest.get(..rest.len() - next_lines.len()).unwrap_or_default().matches('\n').count();
            rest = next_lines;
        }
        Ok(parsed)
    }

    /// Parses a file as systemd does. Fails at the first invalid line.
    pub fn from_systemd(text: &str) -> Result<Self, String> {
        let mut parsed = Self::default();
        for entry in parse_entries(text) {
            let value = entry
                .value
                .filter(|it| !it.has_open_quote)
                .ok_or_else(|| format!("line {} is not NAME=value", entry.line))?;
            parsed.add(entry.line, entry.name, value.text)?;
        }
        Ok(parsed)
    }

    /// Parses a file as a container engine does, where quotes are part of the value. Fails at the
    /// first invalid line.
    pub fn from_engine(text: &str) -> Result<Self, String> {
        let mut parsed = Self::default();
        let lines = (1..).zip(text.lines().map(|it| it.trim_start_matches(BLANKS)));
        for (line, text) in lines.filter(|(_, it)| !it.is_empty() && !it.starts_with('#')) {
            let (name, value) =
                text.split_once('=').ok_or_else(|| format!("line {line} is not NAME=value"))?;
            parsed.add(line, without_export(name), value.to_owned())?;
        }
        Ok(parsed)
    }
}

/// Parses the value at the start of `raw`, and returns it with the remaining lines.
fn parse_value(raw: &str) -> Result<(String, &str), &'static str> {
    let start = raw.trim_start_matches(|it: char| it.is_whitespace() && it != '\n');
    let Some(quote) =
        start.chars().next().filter(|character| matches!(character, '"' | '\'' | '`'))
    else {
        let (text, remaining_lines) = raw.split_once('\n').unwrap_or((raw, ""));
        let comment = [" #", "\t#"].iter().filter_map(|it| text.find(it)).min();
        return Ok((
            text.get(..comment.unwrap_or(text.len())).unwrap_or(text).trim().to_owned(),
            remaining_lines,
        ));
    };
    let (mut text, mut chars) = (String::new(), start.get(1..).unwrap_or_default().chars());
    loop {
        match chars.next().ok_or("a quote is not closed")? {
            character if character == quote => break,
            '\\' if quote == '"' => match chars.next().ok_or("a quote is not closed")? {
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                character @ ('"' | '\\' | '$') => text.push(character),
                other => text.extend(['\\', other]),
            },
            character => text.push(character),
        }
    }
    let (line_tail, remaining_lines) =
        chars.as_str().split_once('\n').unwrap_or((chars.as_str(), ""));
    let ends_at_quote = line_tail.trim().is_empty() || line_tail.trim_start().starts_with('#');
    ends_at_quote.then_some((text, remaining_lines)).ok_or("text follows the closing quote")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_parse_to_the_intended_value() {
        for (text, value) in [
            ("A=b", "b"),
            ("# note\r\n\r\n export A = b c # note\r\n", "b c"),
            ("A=django-insecure-#$x\\n'=", "django-insecure-#$x\\n'="),
            ("A= # empty", ""),
            ("A=\u{a0}b\u{a0}", "b"),
            ("A=$2y$10$abcDEF", "$2y$10$abcDEF"),
            ("A='a\\n\"${B}\"' # note", "a\\n\"${B}\""),
            ("A=\"a\\n\\\"b\\\" \\d #\"", "a\n\"b\" \\d #"),
            ("A=\"first\r\nB=second\"\r\n", "first\nB=second"),
        ] {
            let expected = ParsedVariables {
                values: [("A".to_owned(), value.to_owned())].into(),
                warnings: Vec::new(),
            };
            assert_eq!(ParsedVariables::from_dotenv(text), Ok(expected), "{text:?}");
        }
        assert_eq!(ParsedVariables::from_dotenv("A=1\nA=${B}").unwrap().warnings.len(), 2);
        assert_eq!(
            ParsedVariables::from_dotenv("b=1\nA=$B/x\nC=$b\nD='$B'").unwrap().warnings.len(),
            2
        );
        let in_backticks = ParsedVariables::from_dotenv("A=`it's \"b\" # c\nd` # note").unwrap();
        assert_eq!(
            (in_backticks.values["A"].as_str(), in_backticks.warnings.len()),
            ("it's \"b\" # c\nd", 1)
        );
        assert_eq!(ParsedVariables::from_systemd("export A=b # c").unwrap().values["A"], "b # c");
        assert_eq!(ParsedVariables::from_engine("A='b'\r\n").unwrap().values["A"], "'b'");
    }

    #[test]
    fn error_gives_the_line_number_but_not_its_content() {
        for wrong in ["hunter2", "B='hunter2", "B=\"a\"hunter2", "hunter2 x=1", "=hunter2"] {
            let reason = ParsedVariables::from_dotenv(&format!("A='1\n2'\n{wrong}\n")).unwrap_err();
            assert!(reason.starts_with("line 3") && !reason.contains("hunter2"), "{reason}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_makes_a_reader_panic(text in "[A=\"'\\\\ #\n\r$ä]{0,24}") {
            for read in [ParsedVariables::from_dotenv, ParsedVariables::from_systemd, ParsedVariables::from_engine] {
                let parsed = read(&text).unwrap_or_default();
                proptest::prop_assert!(parsed.values.keys().all(|it| check_name(it).is_ok()));
            }
        }
    }
}
