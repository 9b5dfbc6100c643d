//! Lines of a program's output that say why it has failed. The frames of a stack give way to the messages between them.

/// Last lines of the output among which the excerpt is chosen.
pub const READ_MAX: usize = 200;

/// Lines that Python writes around each stack.
const FILLERS: [&str; 3] = [
    "Traceback (most recent call last):",
    "During handling of the above exception, another exception occurred:",
    "The above exception was the direct cause of the following exception:",
];

/// Words by which a line tells of a failure.
const SIGNS: [&str; 9] =
    ["error", "exception", "fatal", "panic", "cannot", "failed", "not found", "denied", "no such"];

/// Returns the last `most` lines that tell something. Of each stack, only the frame stays in which the failure has happened.
pub fn of(lines: impl IntoIterator<Item = String>, most: usize) -> Vec<String> {
    let (mut kept, mut stack) = (Vec::<String>::new(), None);
    for line in lines {
        let (text, is_indented) = (line.trim(), line.starts_with([' ', '\t']));
        let before = stack;
        // A line that Python quotes may look like a frame of Ruby.
        stack = stack.filter(|_| is_indented).or(Stack::of(text, is_indented));
        match stack {
            _ if text.is_empty() || FILLERS.contains(&text) => {}
            Some(Stack::InnermostLast) if text.starts_with("File \"") => {
                kept.pop_if(|_| before == stack);
                kept.push(line);
            }
            Some(_) if before == stack => {}
            _ => kept.push(line),
        }
    }
    kept.split_off(kept.len().saturating_sub(most))
}

/// Like [`of`], for the output during a request. It ends with the last line about a failure, because probes may log after that.
pub fn of_request(output: &str, most: usize) -> Vec<String> {
    let mut lines = of(output.lines().map(str::to_owned), READ_MAX);
    let Some(last) = lines.iter().rposition(|it| tells_of_failure(it)) else { return Vec::new() };
    let frame = lines.get(last + 1).is_some_and(|it| it.starts_with([' ', '\t']));
    lines.truncate(last + 1 + usize::from(frame));
    lines.split_off(lines.len().saturating_sub(most))
}

/// Returns a report of several lines in one: its first line, and the last one that tells of a failure.
pub fn gist(report: &str) -> String {
    let (first, rest) = report.split_once('\n').unwrap_or((report, ""));
    match rest.lines().rfind(|it| !it.starts_with([' ', '\t']) && tells_of_failure(it)) {
        Some(line) => format!("{first}: {line}"),
        None => first.to_owned(),
    }
}

fn tells_of_failure(line: &str) -> bool {
    let line = line.to_lowercase();
    SIGNS.iter().any(|it| line.contains(it))
}

/// Order of the frames in a stack.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stack {
    /// Order of Python, which also quotes a line of each frame.
    InnermostLast,
    /// Order of JavaScript, Java, .NET, Ruby and PHP.
    InnermostFirst,
}

impl Stack {
    /// Recognizes a frame.
    fn of(text: &str, is_indented: bool) -> Option<Self> {
        let is_numbered = text.strip_prefix('#').is_some_and(|it| it.starts_with(char::is_numeric));
        match text.split(' ').next() {
            Some("File") if is_indented && text.contains("\", line ") => Some(Self::InnermostLast),
            Some("at" | "from") if is_indented => Some(Self::InnermostFirst),
            _ => is_numbered.then_some(Self::InnermostFirst),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn excerpt(text: &str) -> String {
        of(text.lines().map(str::to_owned), 10).join("\n")
    }

    #[test]
    fn a_crash_of_node_names_the_missing_package() {
        let frames = "    at resolve (node:internal/modules/esm/resolve:999:9)\n".repeat(12);
        let cause = "Error [ERR_MODULE_NOT_FOUND]: Cannot find package 'pino'";
        let said =
            excerpt(&format!("    ^\n\n{cause}\n{frames}  code: 'X'\n}}\n\nNode.js v18.19.0"));
        assert!(said.contains(cause) && said.matches(" at ").count() == 1, "{said}");
        assert_eq!(gist(&format!("exit code 1\n{said}")), format!("exit code 1: {cause}"));
    }

    #[test]
    fn the_first_of_several_exceptions_of_python_stays() {
        let stack = |last| {
            let frames = "  File \"a.py\", line 1, in f\n    g()\n    ^^^\n".repeat(9);
            format!(
                "{}\n{frames}  File \"{last}.py\", line 2, in g\n    from x import y\n",
                FILLERS[0]
            )
        };
        let said = excerpt(&format!(
            "{}ImportError: no pq wrapper\n- libpq library not found\n\n{}\n\n{}ImproperlyConfigured: no psycopg",
            stack("pq"),
            FILLERS[1],
            stack("base")
        ));
        assert!(said.contains("libpq library not found") && !said.contains("a.py"), "{said}");
        assert!(
            said.ends_with("base.py\", line 2, in g\nImproperlyConfigured: no psycopg"),
            "{said}"
        );
    }

    #[test]
    fn lines_of_probes_do_not_follow_the_error_of_a_request() {
        assert_eq!(of_request("KeyError: 'KEY'\nGET /ready 200", 6), ["KeyError: 'KEY'"]);
        assert!(of_request("GET /ready 200", 6).is_empty());
    }
}
