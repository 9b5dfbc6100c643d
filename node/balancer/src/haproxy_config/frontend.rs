//! Finds the HAProxy frontend through which users reach a backend.

use std::path::Path;

use baton_traffic::visit::BalancerSite;

use super::syntax::{has_dynamic_target, is_used, keyword, sections, target_backend, words};
use crate::site_frontend::{self, FrontendLookup, SiteFrontend, VisitTracking};

/// Returns the preferred frontend for `backend`. `config` is the text of `file`.
pub(crate) fn find(config: &str, backend: &str, file: &Path) -> FrontendLookup {
    if !is_used(config, backend) && !has_dynamic_target(config) {
        return FrontendLookup::Missing(format!(
            "no frontend in {} leads to the backend {backend}. Write `default_backend {backend}` into one, and reload HAProxy",
            file.display()
        ));
    }
    let lines = Vec::from_iter(config.lines());
    let frontends =
        sections(&lines).into_iter().filter_map(|it| lines.get(it)).flat_map(|section| {
            let mut rules = section.iter().filter(|it| target_backend(it) == Some(backend));
            let host = rules.find_map(|line| required_host(line, section));
            let binds = section.iter().filter(|it| keyword(it) == "bind");
            // A port with `accept-proxy` expects the PROXY protocol, and so takes no plain
            // requests.
            binds.filter(|line| words(line).all(|word| word != "accept-proxy")).filter_map(
                move |bind| {
                    let address =
                        site_frontend::local_address(words(bind).nth(1)?.split(',').next()?)?;
                    let site = BalancerSite {
                        headers: Default::default(),
                        host: host.clone()?,
                        is_https: words(bind).any(|it| it == "ssl"),
                        front_page: None,
                    };
                    Some(SiteFrontend {
                        address,
                        site,
                        path: "/".to_owned(),
                        tracking: VisitTracking::Counted,
                    })
                },
            )
        });
    site_frontend::preferred_frontend(frontends)
        .map_or(FrontendLookup::Unknown, FrontendLookup::Found)
}

/// Returns the host name that a rule requires. `Some(None)` means that the rule has no condition,
/// and `None` that it tests something else.
fn required_host(rule: &str, section: &[&str]) -> Option<Option<String>> {
    let condition = match Vec::from_iter(words(rule).skip(2)).as_slice() {
        _ if keyword(rule) != "use_backend" => return Some(None),
        [] => return Some(None),
        ["if", "{", test @ .., "}"] if !test.contains(&"}") => test.to_vec(),
        ["if", name] => {
            let acl = section
                .iter()
                .find(|line| keyword(line) == "acl" && words(line).nth(1) == Some(name));
            words(acl?).skip(2).collect()
        }
        _ => return None,
    };
    let (fetch, values) = condition.split_first()?;
    let is_host = ["hdr(host)", "hdr_dom(host)"]
        .contains(&fetch.trim_start_matches("req.").to_lowercase().as_str());
    let name =
        values.iter().find(|it| **it != "-i").filter(|it| is_host && !it.starts_with('-'))?;
    site_frontend::literal_host_name(name).map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frontend_that_users_take_is_found() {
        let found = |text: &str| match find(text, "web", Path::new("h.cfg")) {
            FrontendLookup::Found(it) => {
                format!("{} {:?} {}", it.address, it.site.host, it.site.is_https)
            }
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
