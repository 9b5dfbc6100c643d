//! Finds the assets that a browser fetches to display an HTML page.

use baton_traffic::visit::ResourceKind;
use html5gum::{DefaultEmitter, Token, Tokenizer};
use url::Url;

/// Returns the style sheets, scripts and images of the page at `address`, in document order. The
/// page may be truncated.
pub(super) fn assets(page: &[u8], address: &Url) -> impl Iterator<Item = (ResourceKind, Url)> {
    let mut emitter = DefaultEmitter::default();
    // Otherwise tags in the text of a script would count.
    emitter.naively_switch_states(true);
    let (mut base, mut template_depth) = (address.clone(), 0_u32);
    Tokenizer::new_with_emitter(page, emitter).flatten().filter_map(move |token| {
        // A browser fetches nothing inside a `<template>`.
        match &token {
            Token::StartTag(tag) if tag.name.as_slice() == b"template" => template_depth += 1,
            Token::EndTag(tag) if tag.name.as_slice() == b"template" => {
                template_depth = template_depth.saturating_sub(1)
            }
            _ => {}
        }
        let (Token::StartTag(tag), 0) = (token, template_depth) else { return None };
        let value = |name: &str| {
            let text = String::from_utf8_lossy(tag.attributes.get(name.as_bytes())?);
            Some(text.trim().to_owned()).filter(|it| !it.is_empty())
        };
        let is_style = || {
            let rel = value("rel").unwrap_or_default();
            rel.split_whitespace().any(|it| it.eq_ignore_ascii_case("stylesheet"))
        };
        let (kind, attribute) = match tag.name.as_slice() {
            b"base" => {
                base = base.join(&value("href")?).ok()?;
                return None;
            }
            b"link" if is_style() => (ResourceKind::Style, "href"),
            b"script" => (ResourceKind::Script, "src"),
            b"img" => (ResourceKind::Image, "src"),
            _ => return None,
        };
        Some((kind, base.join(&value(attribute)?).ok()?))
    })
}
