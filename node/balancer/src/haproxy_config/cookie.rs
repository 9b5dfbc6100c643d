//! Adds the lines that bind users by a cookie, and that make weights survive a restart of HAProxy.
//! Canaries need those weights, and so does a second slot (a server's second port, on which a new
//! release runs beside the old one).

use baton_base::slot::Slot;
use baton_document::policy::RolloutStrategy;
use baton_host::nginx::ASSET_EXTENSIONS;

use super::settings::inherited_defaults;
use super::syntax::{backend_range, keyword};
use crate::cookie::{self, CANARY_MARK, NOT_REUSED, SHARED, STORED};
use crate::haproxy_cookie::unbound_list_id;
use baton_api::view::BalancerView;

/// Comment that marks these lines, so that baton can replace them even in a custom backend.
pub const MARKER: &str = " # added by baton";

/// Keywords that show that a backend already has sticky sessions.
const STICKY_KEYWORDS: [&str; 3] = ["cookie", "stick", "use-server"];

/// First version of HAProxy with `srv_uweight`.
const COOKIE_VERSION_MIN: [u32; 2] = [2, 3];

/// Returns `config` with the marked lines of the backend `name` replaced by those that its group
/// needs.
pub fn update_lines(config: &str, name: &str, view: &BalancerView, with_cookie: bool) -> String {
    let mut lines: Vec<_> = config.lines().collect();
    remove_cookie_rules(&mut lines, view);
    let Some(section) = backend_range(&lines, name) else { return config.to_owned() };
    let original_lines = lines.clone();
    let mut backend: Vec<_> =
        lines.drain(section.clone()).filter(|it| !it.ends_with(MARKER)).collect();
    let mut needed_lines = Vec::new();
    let has_canaries = view.strategy == RolloutStrategy::Canary;
    let defaults = inherited_defaults(&original_lines, section.start);
    let effective_lines: Vec<_> = defaults.iter().chain(&backend).collect();
    let has = |name: &str| effective_lines.iter().any(|line| keyword(line) == name);
    let value_of = |name: &str| {
        effective_lines.iter().rfind(|line| keyword(line) == name)?.split_whitespace().nth(1)
    };
    if (has_canaries || view.servers.iter().any(|server| server.slot == Slot::Second))
        && !has("load-server-state-from-file")
    {
        needed_lines.push("load-server-state-from-file local".to_owned());
        needed_lines.push(format!("server-state-file-name {}", view.state_file.display()));
    }
    let is_cookie_useful = match has_canaries {
        true => value_of("mode") != Some("tcp"),
        // Only a node that reads HAProxy can turn the cookie off between rollouts.
        false => {
            view.read_here
                && value_of("mode") == Some("http")
                && value_of("balance").is_none_or(|method| method == "roundrobin")
                && crate::binary::is_haproxy_at_least(COOKIE_VERSION_MIN)
        }
    };
    if with_cookie && is_cookie_useful && !STICKY_KEYWORDS.into_iter().any(has) {
        needed_lines.extend(cookie_rules(view));
    }
    let marked_lines: Vec<_> =
        needed_lines.iter().map(|line| format!("    {line}{MARKER}")).collect();
    let after_last_server =
        backend.iter().rposition(|it| keyword(it) == "server").map_or(backend.len(), |at| at + 1);
    backend.splice(after_last_server..after_last_server, marked_lines.iter().map(String::as_str));
    lines.splice(section.start..section.start, backend);
    lines.join("\n") + "\n"
}

/// Removes the group's rules, in whichever backend they are. An admin may have renamed or copied
/// that backend, and HAProxy refuses two lists with the same number.
fn remove_cookie_rules(lines: &mut Vec<&str>, view: &BalancerView) {
    let list = format!(" -u {} ", unbound_list_id(&view.group));
    let is_rule = |line: &str| line.ends_with(MARKER) && !keyword(line).contains("server-state");
    let runs = lines.chunk_by(|line, next| is_rule(line) == is_rule(next));
    let kept = runs.filter(|run| !run.iter().any(|line| is_rule(line) && line.contains(&list)));
    *lines = kept.flatten().copied().collect();
}

/// Returns rules that keep each user on one server, while that server has a weight.
///
/// HAProxy's built-in `cookie` cannot be turned off at run time, and knows no canaries. With these
/// rules, a server in the list `baton_unbound` deletes the cookie. The node fills that list (see
/// [`crate::haproxy_cookie`]), so users are bound while it is absent.
fn cookie_rules(view: &BalancerView) -> Vec<String> {
    let cookie = cookie::name(&view.group);
    let mut rules = vec![
        format!("http-request set-var(txn.baton_sent) req.cook({cookie})"),
        format!(
            "http-request set-var(txn.baton_file) bool(1) if {{ path_reg -i [.]({ASSET_EXTENSIONS})$ }}"
        ),
        "http-response set-var(txn.baton) srv_name".to_owned(),
    ];
    for name in view.servers.iter().map(|server| &server.name) {
        let (cookie_equals, weight) =
            ("var(txn.baton_sent) -m str", format!("srv_uweight({name})"));
        rules.extend([
            format!(
                "use-server {name} if {{ {cookie_equals} {name} }} {{ {weight} ge 100 }} || {{ {cookie_equals} {name}{CANARY_MARK} }} {{ {weight} gt 0 }}"
            ),
            format!(
                "http-response set-var(txn.baton) str({name}{CANARY_MARK}) if {{ srv_name -m str {name} }} {{ {weight} 1:99 }}"
            ),
        ]);
    }
    let (stored, not_reused) = (STORED.join(" "), NOT_REUSED.join(" "));
    let sets = "{ var(txn.baton) -m found } !baton_cached !baton_unbound !baton_same";
    rules.extend([
        format!("acl baton_unbound srv_name -u {} -m str", unbound_list_id(&view.group)),
        "acl baton_same var(txn.baton_sent),strcmp(txn.baton) -m int eq 0".to_owned(),
        format!("acl baton_stored res.hdr(cache-control) -m beg -i {stored}"),
        "acl baton_stored res.fhdr(expires) -m end GMT".to_owned(),
        "acl baton_stored var(txn.baton_file) -m found".to_owned(),
        format!(
            "http-response set-var(txn.baton_cached) bool(1) if baton_stored !{{ res.hdr(cache-control) -m beg -i {not_reused} }} || \
             {{ res.hdr(cache-control) -m beg -i {SHARED} }}"
        ),
        "acl baton_cached var(txn.baton_cached) -m found".to_owned(),
        format!("http-response add-header Set-Cookie \"{cookie}=%[var(txn.baton)]; Path=/; HttpOnly\" if {sets}"),
        format!("http-response add-header Cache-Control private if {sets}"),
        format!(
            "http-response add-header Set-Cookie \"{cookie}=; Path=/; Max-Age=0\" if baton_unbound !baton_cached {{ var(txn.baton_sent) -m len gt 0 }}"
        ),
    ]);
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = "defaults\n  mode http\nbackend api\n  cookie A\nbackend shop\n  server web1 a:80\n\n# stats\nlisten stats\n";

    fn view(strategy: RolloutStrategy) -> BalancerView {
        BalancerView { group: "web".to_owned(), strategy, ..BalancerView::default() }
    }

    #[test]
    fn lines_are_added_and_removed_with_the_strategy() {
        let with = update_lines(CONFIG, "shop", &view(RolloutStrategy::Canary), true);
        assert!(
            with.contains("a:80\n    load-server-state") && with.contains("Set-Cookie"),
            "{with}"
        );
        assert_eq!(update_lines(&with, "shop", &view(RolloutStrategy::Canary), true), with);
        assert_eq!(update_lines(&with, "shop", &view(RolloutStrategy::Rolling), true), CONFIG);
    }

    #[test]
    fn renamed_backend_loses_the_cookie_to_the_new_one() {
        let view = view(RolloutStrategy::Canary);
        let old = update_lines(CONFIG, "shop", &view, true).replace("backend shop", "backend old");
        let both = update_lines(&format!("{old}backend shop\n"), "shop", &view, true);
        let (old, new) = both.split_once("backend shop").unwrap();
        assert!(old.contains("load-server-state") && !old.contains("baton_unbound"), "{both}");
        assert!(new.contains("acl baton_unbound"), "{both}");
    }

    #[test]
    fn custom_settings_take_precedence() {
        let own = CONFIG.replace("mode http", "load-server-state-from-file global");
        assert_eq!(update_lines(&own, "api", &view(RolloutStrategy::Canary), true), own);
        assert_eq!(update_lines(&own, "shop", &view(RolloutStrategy::Canary), false), own);
    }
}
