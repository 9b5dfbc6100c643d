//! Tests of provisioning plans, on a model of a server.

mod model;
mod undo;

use std::path::Path;

use baton_api::settings::SettingsView;
use baton_base::secret::Secret;
use baton_document::GroupDocument;
use baton_traffic::site::snippets::ConfigSnippets;
use serde_json::json;

use super::change::DEFAULT_SITE;
use super::{GroupBlueprint, GroupRole, ProvisionRequest};
use model::ModelMachine;

const SERVER: GroupRole = GroupRole { serves: true, has_domains: false, builds: false };
const BALANCER: GroupRole = GroupRole { serves: false, has_domains: true, builds: false };
const BOTH: GroupRole = GroupRole { has_domains: true, ..SERVER };

const PHP: &str = "kind = 'php'\nport = 8000";
const DOMAIN: &str = "port = 8000\ndomains = 'shop.example'";
const DEFAULT_SERVER: &str = "port = 8000\n[site]\ndefault_server = true";
const SITE_FILE: &str = "/etc/nginx/conf.d/baton-site@web.conf";

fn blueprint(document: &str) -> GroupBlueprint {
    let document = GroupDocument::from_toml(&format!("name = 'web'\n{document}")).unwrap();
    GroupBlueprint {
        settings: SettingsView::for_provisioning(&document),
        ..GroupBlueprint::default()
    }
}

fn request(document: &str, role: GroupRole) -> ProvisionRequest {
    blueprint(document).request(&"web".parse().unwrap(), role)
}

fn with_snippets(document: &str, files: &[(&str, &str)]) -> ProvisionRequest {
    let files = files.iter().map(|(path, text)| ((*path).to_owned(), Secret((*text).to_owned())));
    GroupBlueprint { snippets: Some(ConfigSnippets(files.collect())), ..blueprint(document) }
        .request(&"web".parse().unwrap(), BOTH)
}

fn like_an_adopted_server() -> ProvisionRequest {
    let rights = json!({"user": "shop", "group": "shop", "mode": 0o750});
    let unit = json!({"path": "/etc/systemd/system/shop.service", "text": "[Service]", "rights": rights, "is_secret": false});
    let template = json!({
        "table": "[groups.web]\nunit = 'shop.service'\ndirectory = '/srv/shop'\n", "port": 8000,
        "groups": [["shop", "x", "900", ""]], "users": [["shop", "x", "900", "shop", "", "/srv/shop", "/bin/false"]],
        "directories": [["/srv/shop", rights]], "files": [unit], "enabled": ["shop.service"], "programs": [], "left_out": [],
    });
    ProvisionRequest {
        template: serde_json::from_value(template).unwrap(),
        ..request("port = 8000", SERVER)
    }
}

fn provisioned(requests: &[ProvisionRequest]) -> ModelMachine {
    let mut machine = ModelMachine::default();
    requests.iter().for_each(|request| machine.provision(request));
    machine
}

/// Each setup as the requests that came earlier, and the one under test.
fn setups() -> Vec<(&'static str, Vec<ProvisionRequest>, ProvisionRequest)> {
    let php_with_domain = format!("{PHP}\ndomains = 'shop.example'");
    let limits = format!("{php_with_domain}\n[site]\nmax_upload = '1GB'\ncdn = '10.0.0.0/8'");
    let lines = [
        ("site/deny.conf", "deny all;"),
        ("domain/a.conf", "gzip on;"),
        ("php.conf", "pm = static"),
    ];
    let bare = |name, request| (name, Vec::new(), request);
    vec![
        bare("php", request(PHP, SERVER)),
        bare("static at port 80", request("kind = 'static'\nport = 80", SERVER)),
        bare("docker", request("kind = 'docker'\nport = 8000", SERVER)),
        bare("domain", request(DOMAIN, BALANCER)),
        bare("long domain", request(&format!("domains = '{}.example'", "a".repeat(60)), BALANCER)),
        bare("default server", request(DEFAULT_SERVER, BALANCER)),
        bare("behind", request("port = 8000\nsecond_port = 8001\nbehind = '10.0.0.0/16'", SERVER)),
        bare("directory", request("directory = '/srv/data'\nactivate = 'true'", SERVER)),
        bare("like", like_an_adopted_server()),
        bare("everything", with_snippets(&limits, &lines)),
        ("new limits", vec![request(&php_with_domain, BOTH)], request(&limits, BOTH)),
        ("no limits", vec![request(&limits, BOTH)], request(&php_with_domain, BOTH)),
        (
            "no lines",
            vec![with_snippets(&php_with_domain, &lines)],
            with_snippets(&php_with_domain, &[]),
        ),
        ("new port", vec![request(PHP, SERVER)], request("kind = 'php'\nport = 9000", SERVER)),
        ("first domain", vec![request(DEFAULT_SERVER, BALANCER)], request(DOMAIN, BALANCER)),
    ]
}

#[test]
fn one_run_leaves_nothing_to_do_and_nginx_and_the_daemon_have_read_it() {
    for (name, earlier, request) in setups() {
        let mut machine = provisioned(&earlier);
        assert!(!machine.plan(&request).unwrap().changes.is_empty(), "{name}");
        machine.provision(&request);
        assert_eq!(machine.plan(&request).unwrap().changes, Vec::<String>::new(), "{name}");
        assert_eq!(machine.loaded_by_nginx, machine.files_below("/etc/nginx"), "{name}");
        assert_eq!(machine.loaded_by_daemon, machine.files_below("/etc/baton"), "{name}");
        assert!(!machine.files.contains_key(Path::new(DEFAULT_SITE)), "{name}");
    }
}

#[test]
fn repetition_after_a_kill_at_any_moment_ends_like_an_undisturbed_run() {
    let mut faults = Vec::new();
    for (name, earlier, request) in setups() {
        let start = provisioned(&earlier);
        let mut undisturbed = start.clone();
        undisturbed.provision(&request);
        for limit in 0.. {
            let mut machine = start.clone();
            if machine.provision_up_to(&request, limit) {
                break;
            }
            machine.provision(&request);
            let paths = machine.files.keys().chain(undisturbed.files.keys());
            let differing = Vec::from_iter(
                paths.filter(|it| machine.files.get(*it) != undisturbed.files.get(*it)),
            );
            faults.extend(
                (machine != undisturbed)
                    .then(|| format!("{name}, killed after {limit}: {differing:?}")),
            );
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn snippets_close_their_paths_before_the_site_opens() {
    let request = with_snippets(PHP, &[("site/deny.conf", "deny all;")]);
    for limit in 0.. {
        let mut machine = ModelMachine::default();
        let has_ended = machine.provision_up_to(&request, limit);
        let has = |path: &str| machine.files.contains_key(Path::new(path));
        assert!(!has(SITE_FILE) || has("/etc/nginx/baton-site/web/deny.conf"), "after {limit}");
        assert!(!has("/etc/baton/node.toml") || has(SITE_FILE), "after {limit}");
        if has_ended {
            return assert!(has(SITE_FILE));
        }
    }
}

#[test]
fn edited_site_stays_and_edited_snippet_is_backed_up() {
    let mut machine = provisioned(&[with_snippets(PHP, &[("site/a.conf", "gzip on;")])]);
    machine.put(SITE_FILE, "server { listen 8000 default_server; }");
    machine.put("/etc/nginx/baton-site/web/a.conf", "deny all;");
    let request = with_snippets(PHP, &[("site/a.conf", "gzip off;")]);
    assert!(machine.plan(&request).unwrap().notes.concat().contains("has your changes"));
    machine.provision(&request);
    assert_eq!(machine.files[Path::new(SITE_FILE)], "server { listen 8000 default_server; }");
    assert!(machine.backups.contains("deny all;"));
}

#[test]
fn plan_refuses_what_it_would_have_to_take_from_someone() {
    let refusal = |change: &dyn Fn(&mut ModelMachine), request: ProvisionRequest| {
        let mut machine = ModelMachine::default();
        change(&mut machine);
        machine.plan(&request).unwrap_err()
    };
    let other_group = |document: &'static str| {
        move |it: &mut ModelMachine| {
            it.provision(&blueprint(document).request(&"blog".parse().unwrap(), BALANCER))
        }
    };
    let own_site = |machine: &mut ModelMachine| {
        machine.packages.insert("nginx".to_owned(), true);
        machine.put("/etc/nginx/sites-enabled/own", "listen 80;");
    };
    let limit = format!("{PHP}\n[site]\nmax_upload = '1GB'");
    let read_only = ProvisionRequest { is_config_read_only: true, ..request(PHP, SERVER) };
    let refusals = [
        (refusal(&|it| _ = it.taken_ports.insert(8000), request(PHP, SERVER)), "has port 8000"),
        (refusal(&|it| _ = it.taken_ports.insert(443), request(DOMAIN, BALANCER)), "has port 443"),
        (
            refusal(&|it| _ = it.units.insert("haproxy".to_owned()), request(DOMAIN, BALANCER)),
            "HAProxy runs",
        ),
        (refusal(&own_site, request(DEFAULT_SERVER, BALANCER)), "your own site has port 80"),
        (refusal(&other_group(DOMAIN), request(DOMAIN, BALANCER)), "blog has shop.example"),
        (
            refusal(&other_group(DEFAULT_SERVER), request(DEFAULT_SERVER, BALANCER)),
            "blog has port 80",
        ),
        (
            refusal(
                &|it| it.provision(&request(PHP, SERVER)),
                request("kind = 'static'\nport = 8000", SERVER),
            ),
            "as php",
        ),
        (
            refusal(&|it| it.put("/srv/data", ""), request("directory = '/srv/data'", SERVER)),
            "is a file",
        ),
        (
            refusal(&|_| {}, with_snippets(&limit, &[("site/a.conf", "client_max_body_size 1m;")])),
            "already",
        ),
        (refusal(&|_| {}, read_only), "another tool writes"),
    ];
    for (refusal, cause) in refusals {
        assert!(refusal.contains(cause), "{refusal}");
    }
}

#[test]
fn domain_that_moves_gets_its_new_site_before_it_loses_the_old_one() {
    let blog = blueprint(DOMAIN).request(&"blog".parse().unwrap(), BALANCER);
    let web = GroupBlueprint { takes_domains: true, ..blueprint(DOMAIN) }
        .request(&"web".parse().unwrap(), BALANCER);
    let changes = provisioned(&[blog]).plan(&web).unwrap().changes.join("\n");
    let position = |text| changes.find(text).expect(&changes);
    assert!(
        position("serve shop.example for web") < position("stop serving shop.example for blog")
    );
}
