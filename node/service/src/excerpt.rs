//! Extracts the lines of a program's output that explain a failure. Stack traces are collapsed, to
//! leave room for the error messages.

/// The excerpt is chosen from this many lines at the end of the output.
pub const INPUT_LINES_MAX: usize = 200;

/// Lines that Python prints around each stack trace.
const BOILERPLATE: [&str; 3] = [
    "Traceback (most recent call last):",
    "During handling of the above exception, another exception occurred:",
    "The above exception was the direct cause of the following exception:",
];

const FAILURE_KEYWORDS: [&str; 9] =
    ["error", "exception", "fatal", "panic", "cannot", "failed", "not found", "denied", "no such"];

/// Returns the last `max_lines` informative lines. Each stack trace is reduced to its innermost
/// frame.
pub fn extract(lines: impl IntoIterator<Item = String>, max_lines: usize) -> Vec<String> {
    let (mut kept_lines, mut trace_order) = (Vec::<String>::new(), None);
    for line in lines {
        let (text, is_indented) = (line.trim(), line.starts_with([' ', '\t']));
        let previous_order = trace_order;
        // A source line that Python quotes may look like a Ruby frame.
        trace_order = trace_order.filter(|_| is_indented).or(FrameOrder::detect(text, is_indented));
        match trace_order {
            _ if text.is_empty() || BOILERPLATE.contains(&text) => {}
            Some(FrameOrder::InnermostLast) if text.starts_with("File \"") => {
                kept_lines.pop_if(|_| previous_order == trace_order);
                kept_lines.push(line);
            }
            Some(_) if previous_order == trace_order => {}
            _ => kept_lines.push(line),
        }
    }
    kept_lines.split_off(kept_lines.len().saturating_sub(max_lines))
}

/// Like [`extract`], for the output during a request. The excerpt ends at the last exception, or else
/// at the last line that mentions a failure, because probes and supervisors may log after it.
pub fn extract_for_request(output: &str, max_lines: usize) -> Vec<String> {
    let mut lines = extract(output.lines().map(str::to_owned), INPUT_LINES_MAX);
    let exception_index = lines.iter().rposition(|it| begins_exception(it));
    let Some(failure_index) =
        exception_index.or_else(|| lines.iter().rposition(|it| mentions_failure(it)))
    else {
        return Vec::new();
    };
    let has_frame_after =
        lines.get(failure_index + 1).is_some_and(|it| it.starts_with([' ', '\t']));
    lines.truncate(failure_index + 1 + usize::from(has_frame_after));
    lines.split_off(lines.len().saturating_sub(max_lines))
}

/// Like [`extract_for_request`], but returns the last lines if none mentions a failure. Of equal lines,
/// only the last stays, because each probe may have caused the same error.
pub fn extract_for_start(output: &str, max_lines: usize) -> Vec<String> {
    let mut lines = extract_for_request(output, INPUT_LINES_MAX);
    if lines.is_empty() {
        lines = extract(output.lines().map(str::to_owned), INPUT_LINES_MAX);
    }
    let mut seen = std::collections::BTreeSet::new();
    let is_new = |line: &String| seen.insert(line.replace(|sign: char| sign.is_ascii_digit(), ""));
    let mut lines = Vec::from_iter(lines.into_iter().rev().filter(is_new).take(max_lines));
    lines.reverse();
    lines
}

/// Condenses a multi-line report into one line: its first line, and the last line that mentions a
/// failure.
pub fn summarize(report: &str) -> String {
    let (first_line, rest) = report.split_once('\n').unwrap_or((report, ""));
    match rest.lines().rfind(|line| !line.starts_with([' ', '\t']) && mentions_failure(line)) {
        Some(line) => format!("{first_line}: {line}"),
        None => first_line.to_owned(),
    }
}

/// Returns the error that occurs most often among the last ones, with its count. Digits are ignored,
/// because times and ids differ from line to line. Of equally frequent errors, the latest wins.
pub fn most_frequent_error(lines: &[String]) -> Option<(&str, usize)> {
    // A quiet service still has the errors of an earlier incident in its last lines.
    const ERRORS_MAX: usize = 20;
    // systemd reports each crash in several lines of its own, which name no cause.
    let is_from_systemd =
        |line: &str| line.contains(".service: ") || line.starts_with("Failed to start ");
    let shape = |line: &str| line.replace(|sign: char| sign.is_ascii_digit(), "");
    let errors = lines.iter().flat_map(|it| it.lines());
    let mut errors = Vec::from_iter(errors.filter(|it| {
        !it.starts_with([' ', '\t'])
            && !BOILERPLATE.contains(it)
            && !is_from_systemd(it)
            && mentions_failure(it)
    }));
    errors.drain(..errors.len().saturating_sub(ERRORS_MAX));
    let shapes = Vec::from_iter(errors.iter().map(|it| shape(it)));
    let counts = shapes.iter().map(|shape| shapes.iter().filter(|it| *it == shape).count());
    errors.into_iter().zip(counts).max_by_key(|(_, count)| *count)
}

/// Recognizes lines such as `KeyError: 'KEY'`.
fn begins_exception(line: &str) -> bool {
    let class = line.split_once(':').map_or("", |it| it.0).split(" [").next().unwrap_or_default();
    !class.contains(' ') && (class.ends_with("Error") || class.ends_with("Exception"))
}

fn mentions_failure(line: &str) -> bool {
    let line = line.to_lowercase();
    FAILURE_KEYWORDS.iter().any(|it| line.contains(it))
}

/// Order of the frames in a stack trace.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FrameOrder {
    /// Python, which also quotes a source line for each frame.
    InnermostLast,
    /// JavaScript, Java, .NET, Ruby and PHP.
    InnermostFirst,
}

impl FrameOrder {
    /// Returns `None` if the line is not a stack frame.
    fn detect(text: &str, is_indented: bool) -> Option<Self> {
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
        extract(text.lines().map(str::to_owned), 10).join("\n")
    }

    #[test]
    fn most_frequent_error_ignores_times_and_frames() {
        let lines = [
            "10:01 error: no column price",
            "  at failed()",
            "10:02 error: no column price",
            "  at failed()",
            "GET / 200",
            "fatal: once",
        ];
        assert_eq!(
            most_frequent_error(&lines.map(String::from)),
            Some(("10:02 error: no column price", 2))
        );
        let incidents = [
            "Error: old\n".repeat(50),
            "Error: new\nweb.service: Failed\nweb.service: Failed\n".repeat(11),
        ];
        assert_eq!(most_frequent_error(&incidents), Some(("Error: new", 11)));
        assert_eq!(most_frequent_error(&["GET / 200".to_owned()]), None);
    }

    #[test]
    fn nodejs_crash_excerpt_names_the_missing_package() {
        let frames = "    at resolve (node:internal/modules/esm/resolve:999:9)\n".repeat(12);
        let cause = "Error [ERR_MODULE_NOT_FOUND]: Cannot find package 'pino'";
        let output =
            excerpt(&format!("    ^\n\n{cause}\n{frames}  code: 'X'\n}}\n\nNode.js v18.19.0"));
        assert!(output.contains(cause) && output.matches(" at ").count() == 1, "{output}");
        assert_eq!(summarize(&format!("exit code 1\n{output}")), format!("exit code 1: {cause}"));
    }

    #[test]
    fn first_of_chained_python_exceptions_is_kept() {
        let stack = |last| {
            let frames = "  File \"a.py\", line 1, in f\n    g()\n    ^^^\n".repeat(9);
            format!(
                "{}\n{frames}  File \"{last}.py\", line 2, in g\n    from x import y\n",
                BOILERPLATE[0]
            )
        };
        let output = excerpt(&format!(
            "{}ImportError: no pq wrapper\n- libpq library not found\n\n{}\n\n{}ImproperlyConfigured: no psycopg",
            stack("pq"),
            BOILERPLATE[1],
            stack("base")
        ));
        assert!(output.contains("libpq library not found") && !output.contains("a.py"), "{output}");
        assert!(
            output.ends_with("base.py\", line 2, in g\nImproperlyConfigured: no psycopg"),
            "{output}"
        );
    }

    #[test]
    fn request_excerpt_omits_later_probe_lines() {
        assert_eq!(extract_for_request("KeyError: 'KEY'\nGET /ready 200", 6), ["KeyError: 'KEY'"]);
        assert!(extract_for_request("GET /ready 200", 6).is_empty());
        let repeated = "db.QueryError: no table 1\nGET / 500\ndb.QueryError: no table 2\n(More on this error: …)";
        assert_eq!(extract_for_start(repeated, 6), ["GET / 500", "db.QueryError: no table 2"]);
        assert_eq!(extract_for_start("listening at 3000", 6), ["listening at 3000"]);
    }
}
