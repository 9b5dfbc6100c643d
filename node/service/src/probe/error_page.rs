//! Extracts the visible text of an error page, for a one-line message.

const INVISIBLE_ELEMENTS: [&str; 2] = ["style", "script"];

/// Returns the text of an HTML page without its markup, or the first line of any other body. The
/// page may be truncated.
pub(super) fn visible_text(page: &str) -> String {
    if !page.trim_start().starts_with('<') {
        return page
            .lines()
            .map(str::trim)
            .find(|it| !it.is_empty())
            .unwrap_or_default()
            .to_owned();
    }
    let (mut parts, mut open_invisible_element): (Vec<String>, _) = (Vec::new(), None);
    for (tag, text_after_tag) in page.split('<').filter_map(|part| part.split_once('>')) {
        let name = tag.split_whitespace().next().unwrap_or_default().to_ascii_lowercase();
        open_invisible_element = match open_invisible_element {
            Some(open) if name.strip_prefix('/') != Some(open) => Some(open),
            _ => INVISIBLE_ELEMENTS.into_iter().find(|it| *it == name),
        };
        let part = text_after_tag.split_whitespace().collect::<Vec<_>>().join(" ");
        // The heading usually repeats the title.
        if open_invisible_element.is_none() && !part.is_empty() && parts.last() != Some(&part) {
            parts.push(part);
        }
    }
    html_escape::decode_html_entities(&parts.join(" "))
        .replace(|c: char| c.is_control() || c.is_whitespace(), " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_reduced_to_its_visible_text() {
        let page = "<!doctype html><html><head><title>HTTP Status 500</title><style type=\"text/css\">a > b {color: red}\
            </style><SCRIPT>if (a<b && c>d) go()</SCRIPT></head><body><h1>HTTP Status 500</h1>\n<p><b>Message</b>  no\n \
            &quot;shop&quot; &amp;lt;</p><a hre";
        assert_eq!(visible_text(page), "HTTP Status 500 Message no \"shop\" &lt;");
        assert_eq!(
            visible_text("<p>WordPress &rsaquo; it&#8217;s&#10;down"),
            "WordPress › it’s down"
        );
        assert_eq!(visible_text("\n1 < 2\nmore"), "1 < 2");
    }
}
