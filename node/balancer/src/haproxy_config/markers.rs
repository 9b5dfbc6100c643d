//! Replaces a generated backend in a configuration file. It lies between two marker comments, and
//! nothing outside them changes.

use super::syntax::backend_name;

fn marker_lines(name: &str) -> [String; 2] {
    ["begin", "end"].map(|word| format!("# baton: {word} of backend {name}"))
}

/// Returns the lines of a backend that come before its end marker.
pub fn lines_before_end<'a>(lines: &[&'a str], name: &str) -> Vec<&'a str> {
    let [_, end] = marker_lines(name);
    lines.iter().copied().take_while(|line| line.trim() != end).collect()
}

/// Returns the file with `text` between the markers of this backend. Replaces the old part, or
/// appends a new one.
///
/// # Errors
/// Fails if a marker is missing or misplaced, or if the file has a backend of this name outside the
/// markers.
pub fn upsert(file_text: &str, name: &str, text: &str) -> Result<String, String> {
    let [begin, end] = marker_lines(name);
    let lines: Vec<_> = file_text.lines().collect();
    let position = |mark: &str| lines.iter().position(|line| line.trim() == mark);
    let (head, tail) = match (position(&begin), position(&end)) {
        (Some(first), Some(last)) if first < last => lines.split_at(first),
        (None, None) => (lines.as_slice(), [].as_slice()),
        _ => {
            return Err(format!(
                "the file must contain both \"{begin}\" and \"{end}\", in this order"
            ));
        }
    };
    let tail = tail.iter().skip_while(|line| line.trim() != end).skip(1).copied();
    let unmarked_lines: Vec<_> = head.iter().copied().chain(tail.clone()).collect();
    if unmarked_lines.iter().any(|line| backend_name(line) == Some(name)) {
        return Err(format!(
            "there is a backend {name} that baton has not written: remove it, or put it between the \
             lines \"{begin}\" and \"{end}\""
        ));
    }
    let marked_lines = [begin.as_str()].into_iter().chain(text.lines()).chain([end.as_str()]);
    let new_lines: Vec<_> = head.iter().copied().chain(marked_lines).chain(tail).collect();
    Ok(new_lines.join("\n") + "\n")
}

#[cfg(test)]
mod tests {
    use super::super::files::diff;
    use super::*;

    const FILE: &str = "global\n  maxconn 10\nfrontend f\n  default_backend web\n";

    #[test]
    fn backend_is_appended_and_later_replaced_in_place() {
        let first = upsert(FILE, "web", "backend web\n  server a\n").unwrap();
        assert!(first.starts_with(FILE), "{first}");
        let more = format!("{first}listen stats\n");
        let second = upsert(&more, "web", "backend web\n  server b\n").unwrap();
        assert_eq!(second, more.replace("server a", "server b"));
        assert_eq!(upsert(&second, "web", "backend web\n  server b\n").unwrap(), second);
        assert_eq!(diff(&more, &second), "-  server a\n+  server b");
        assert_eq!(diff(&second, &second), "");
    }

    #[test]
    fn custom_backend_is_never_overwritten() {
        let custom = format!("{FILE}backend web\n  server c\n");
        assert!(upsert(&custom, "web", "backend web\n").unwrap_err().contains("not written"));
        for head in ["backend web # ours", "listen web", "backend \"web\""] {
            assert!(upsert(&format!("{FILE}{head}\n"), "web", "backend web\n").is_err(), "{head}");
        }
        assert!(upsert(&custom, "shop", "backend shop\n").unwrap().starts_with(&custom));
        let torn = format!("{FILE}# baton: begin of backend web\n");
        assert!(upsert(&torn, "web", "backend web\n").is_err());
    }
}
