//! Adds the lines that a backend needs for canaries and second slots (a server's second port, on
//! which a new release runs beside the old one). They make weights survive a restart of HAProxy,
//! and keep each user on one release.

use baton_rollout::cluster::policy::RolloutStrategy;
use baton_rollout::slot::Slot;

use super::settings::inherited_defaults;
use super::syntax::{backend_range, keyword};
use baton_api::view::BalancerView;

/// Comment that marks these lines, so that baton can replace them even in a custom backend.
pub const MARKER: &str = " # added by baton";

/// Keywords that show that a backend already has sticky sessions.
const STICKY_KEYWORDS: [&str; 3] = ["cookie", "stick", "use-server"];

/// Returns `config` with the marked lines of the backend `name` replaced by those that its group
/// needs.
pub fn update_lines(config: &str, name: &str, view: &BalancerView, with_cookie: bool) -> String {
    let mut lines: Vec<_> = config.lines().collect();
    let Some(section) = backend_range(&lines, name) else { return config.to_owned() };
    let original_lines = lines.clone();
    let mut backend: Vec<_> =
        lines.drain(section.clone()).filter(|it| !it.ends_with(MARKER)).collect();
    let mut needed_lines = Vec::new();
    let has_canaries = view.strategy == RolloutStrategy::Canary;
    if has_canaries || view.servers.iter().any(|server| server.slot == Slot::Second) {
        let defaults = inherited_defaults(&original_lines, section.start);
        let effective_lines: Vec<_> = defaults.iter().chain(&backend).collect();
        let mode = effective_lines
            .iter()
            .rfind(|it| keyword(it) == "mode")
            .and_then(|it| it.split_whitespace().nth(1));
        let keywords: Vec<_> = effective_lines.iter().map(|it| keyword(it)).collect();
        if !keywords.contains(&"load-server-state-from-file") {
            needed_lines.push("load-server-state-from-file local".to_owned());
            needed_lines.push(format!("server-state-file-name {}", view.state_file.display()));
        }
        if has_canaries
            && with_cookie
            && mode != Some("tcp")
            && !STICKY_KEYWORDS.iter().any(|word| keywords.contains(word))
        {
            needed_lines.extend(cookie_rules(view));
        }
    }
    let marked_lines: Vec<_> =
        needed_lines.iter().map(|line| format!("    {line}{MARKER}")).collect();
    let after_last_server =
        backend.iter().rposition(|it| keyword(it) == "server").map_or(backend.len(), |at| at + 1);
    backend.splice(after_last_server..after_last_server, marked_lines.iter().map(String::as_str));
    lines.splice(section.start..section.start, backend);
    lines.join("\n") + "\n"
}

/// Returns rules that keep each user on one server.
///
/// HAProxy's built-in `cookie` names only the server. When that server becomes a canary, all its
/// earlier users would return to it: half of all users in a group of two. So this cookie also
/// records whether the server was a canary, which HAProxy infers from the weight. The server's
/// other users are rebalanced, and so are the users of a draining server.
fn cookie_rules(view: &BalancerView) -> Vec<String> {
    let cookie = format!("baton-{}", view.group);
    let mut rules = vec![
        format!("http-request set-var(txn.baton_sent) req.cook({cookie})"),
        "http-response set-var(txn.baton) srv_name".to_owned(),
    ];
    for name in view.servers.iter().map(|server| &server.name) {
        let (cookie_equals, weight) =
            ("var(txn.baton_sent) -m str", format!("srv_uweight({name})"));
        rules.extend([
            format!(
                "use-server {name} if {{ {cookie_equals} {name} }} {{ {weight} ge 100 }} || {{ {cookie_equals} {name}:canary }} {{ {weight} gt 0 }}"
            ),
            format!(
                "http-response set-var(txn.baton) str({name}:canary) if {{ srv_name -m str {name} }} {{ {weight} 1:99 }}"
            ),
        ]);
    }
    rules.extend([
        // No cookie is set if the user already has it, if no server responded, or if the response
        // is meant for shared caches.
        "acl baton_skip var(txn.baton_sent),strcmp(txn.baton) -m int eq 0".to_owned(),
        "acl baton_served var(txn.baton) -m found".to_owned(),
        "acl baton_skip res.hdr(cache-control) -m beg -i public s-maxage".to_owned(),
        format!(
            "http-response add-header Set-Cookie \"{cookie}=%[var(txn.baton)]; Path=/; HttpOnly\" if baton_served !baton_skip"
        ),
        // A shared cache would hand the same cookie to everybody.
        "http-response add-header Cache-Control private if baton_served !baton_skip".to_owned(),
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
    fn custom_settings_take_precedence() {
        let own = CONFIG.replace("mode http", "load-server-state-from-file global");
        assert_eq!(update_lines(&own, "api", &view(RolloutStrategy::Canary), true), own);
        assert_eq!(update_lines(&own, "shop", &view(RolloutStrategy::Canary), false), own);
    }
}
