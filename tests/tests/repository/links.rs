//! Checks the links between the manual's pages in the repository. `./manual` checks the links of
//! the generated site.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::{ROOT, files};

/// Returns the text outside of code blocks.
fn prose(page: &str) -> String {
    page.split("```").step_by(2).collect()
}

/// Returns the file and the heading of each link that stays in the repository.
fn links(path: &str, page: &str) -> Vec<(PathBuf, String)> {
    let (page, page_path) = (prose(page), Path::new(ROOT).join(path));
    let targets = page.split("](").skip(1).filter_map(|it| Some(it.split_once(')')?.0));
    let resolved = targets.filter(|it| !it.contains("://")).map(|target| {
        let (file, heading) = target.split_once('#').unwrap_or((target, ""));
        let file = if file.is_empty() { page_path.clone() } else { page_path.with_file_name(file) };
        (file.canonicalize().unwrap_or(file), heading.to_owned())
    });
    resolved.collect()
}

fn has_heading(page: &str, anchor: &str) -> bool {
    let is_kept = |character: &char| character.is_alphanumeric() || " -_".contains(*character);
    let slug = |line: &str| {
        String::from_iter(line.trim().to_lowercase().chars().filter(is_kept))
            .trim()
            .replace(' ', "-")
    };
    page.contains(&format!("name=\"{anchor}\""))
        || prose(page)
            .lines()
            .any(|text_line| text_line.starts_with('#') && slug(text_line) == anchor)
}

#[test]
fn each_link_leads_to_a_file_and_its_heading() {
    let mut broken = Vec::new();
    // Puppet's own tool writes its reference.
    for (path, page) in files(".md").into_iter().filter(|(path, _)| !path.ends_with("REFERENCE.md"))
    {
        for (file, heading) in links(&path, &page) {
            let has_it =
                || std::fs::read_to_string(&file).is_ok_and(|it| has_heading(&it, &heading));
            if !file.exists() || !(heading.is_empty() || has_it()) {
                broken.push(format!("{path}: {}#{heading}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn the_site_has_each_page() {
    let summary = "docs/SUMMARY.md";
    let listed = BTreeSet::from_iter(
        links(summary, &crate::subjects::read_file(summary)).into_iter().map(|(file, _)| file),
    );
    for (path, _) in files(".md").into_iter().filter(|(path, _)| path != summary) {
        assert!(
            listed.contains(&Path::new(ROOT).join(&path).canonicalize().unwrap()),
            "add {path} to {summary}"
        );
    }
}
