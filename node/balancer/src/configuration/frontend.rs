//! Frontends of HAProxy that lead to a backend.

use std::path::Path;

use baton_rollout::agent::visit::BalancerSite;

use super::syntax::{has_open_target, is_used, keyword, sections, target, words};
use crate::entrance::{self, Entrance, Found, Trace};

/// Returns the entrance to a backend in the text of a `file`.
pub(crate) fn entrance(config: &str, backend: &str, file: &Path) -> Found {
    if !is_used(config, backend) && !has_open_target(config) {
        return Found::Missing(format!(
            "no frontend in {} leads to the backend {backend}. Write `default_backend {backend}` into one, and reload HAProxy",
            file.display()
        ));
    }
    let lines = Vec::from_iter(config.lines());
    let all = sections(&lines).into_iter().filter_map(|it| lines.get(it)).flat_map(|section| {
        let mut rules = section.iter().filter(|it| target(it) == Some(backend));
        let host = rules.find_map(|line| host_of(line, section));
        let binds = section.iter().filter(|it| keyword(it) == "bind");
        binds.filter(|it| words(it).all(|word| word != "accept-proxy")).filter_map(move |bind| {
            let address = entrance::local_address(words(bind).nth(1)?.split(',').next()?)?;
            let site = BalancerSite {
                headers: Default::default(),
                host: host.clone()?,
                is_https: words(bind).any(|it| it == "ssl"),
                front_page: None,
            };
            Some(Entrance { address, site, path: "/".to_owned(), trace: Trace::Counted })
        })
    });
    entrance::best(all).map_or(Found::Unknown, Found::At)
}

/// Returns the name, if any, that a request needs to pass a rule; `None` if the rule asks for something else.
fn host_of(rule: &str, section: &[&str]) -> Option<Option<String>> {
    let condition = match Vec::from_iter(words(rule).skip(2)).as_slice() {
        _ if keyword(rule) != "use_backend" => return Some(None),
        [] => return Some(None),
        ["if", "{", test @ .., "}"] if !test.contains(&"}") => test.to_vec(),
        ["if", name] => {
            let acl =
                section.iter().find(|it| keyword(it) == "acl" && words(it).nth(1) == Some(name));
            words(acl?).skip(2).collect()
        }
        _ => return None,
    };
    let (fetch, values) = condition.split_first()?;
    let is_host = ["hdr(host)", "hdr_dom(host)"]
        .contains(&fetch.trim_start_matches("req.").to_lowercase().as_str());
    let name =
        values.iter().find(|it| **it != "-i").filter(|it| is_host && !it.starts_with('-'))?;
    entrance::plain_name(name).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_entrance_is_the_one_that_users_take() {
        let found = |text: &str| match entrance(text, "web", Path::new("h.cfg")) {
            Found::At(it) => format!("{} {:?} {}", it.address, it.site.host, it.site.is_https),
            other => format!("{other:?}"),
        };
        assert_eq!(found("listen web\n bind :8080\n"), "127.0.0.1:8080 None false");
        let site =
            "frontend a\n bind *:80\n bind :443 ssl crt x\n acl shop hdr(Host) -i shop.example\n";
        assert_eq!(
            found(&format!("{site} use_backend web if shop")),
            "127.0.0.1:443 Some(\"shop.example\") true"
        );
        assert_eq!(found(&format!("{site} use_backend web if {{ path_beg /a }}")), "Unknown");
        assert!(found(site).starts_with("Missing"));
    }
}
