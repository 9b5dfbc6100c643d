//! Tests of the plan that removes a group from a server.

use super::super::undo::RemainingRoles;
use super::*;

const PHP_WITH_DOMAIN: &str = "kind = 'php'\nport = 8000\ndomains = 'shop.example'";
const NO_ROLES: RemainingRoles = RemainingRoles { service: false, frontend: false, builds: false };
const POOL: &str = "/etc/php/baton-web.conf";
const SNIPPET: &str = "/etc/nginx/baton-site/web/a.conf";

/// Provisions a server, and adds what its daemon would write.
fn in_service() -> ModelMachine {
    let lines = [("site/a.conf", "gzip on;"), ("domain/b.conf", "gzip on;")];
    let mut machine = provisioned(&[with_snippets(
        &format!("{PHP_WITH_DOMAIN}\nsite.max_upload = '1GB'"),
        &lines,
    )]);
    let (files, log) = baton_balancer::nginx::group_files(&"web".parse().unwrap());
    for file in files.iter().chain([&log, &log.with_extension("log.2.gz")]) {
        machine.put(file.to_str().unwrap(), "");
    }
    machine
}

/// Returns the files that name the group, in their path or their text.
fn remaining_files(machine: &ModelMachine) -> Vec<&str> {
    let files = machine.files.iter().map(|(path, text)| (path.to_str().unwrap(), text));
    files
        .filter(|(path, text)| path.contains("web") || text.contains("web"))
        .map(|it| it.0)
        .collect()
}

#[test]
fn nothing_of_a_removed_group_stays_after_a_kill_at_any_moment() {
    let start = in_service();
    for limit in 0.. {
        let mut machine = start.clone();
        let has_ended = machine.undo_up_to(NO_ROLES, limit).is_some();
        let leftovers = machine.undo(NO_ROLES);
        assert_eq!(remaining_files(&machine), [""; 0], "killed after {limit}");
        assert_eq!(leftovers.admin_files, [""; 0], "killed after {limit}");
        assert!(!machine.loaded_by_nginx.contains_key(Path::new(SITE_FILE)), "after {limit}");
        if has_ended {
            return assert!(limit > 10, "{limit}");
        }
    }
}

#[test]
fn edited_files_stay_and_are_reported() {
    for (file, reported) in [(SITE_FILE, SITE_FILE), (POOL, POOL), (SNIPPET, "baton-site/web")] {
        let mut machine = in_service();
        machine.put(file, "# mine\nedited");
        let leftovers = machine.undo(NO_ROLES);
        assert_eq!(machine.files[Path::new(file)], "# mine\nedited");
        assert!(leftovers.admin_files.concat().contains(reported), "{leftovers:?}");
    }
}

#[test]
fn what_another_site_uses_stays() {
    let upstream = baton_balancer::nginx::group_files(&"web".parse().unwrap()).0.remove(0);
    for (line, file, stays) in [
        ("proxy_pass http://baton-web;".to_owned(), upstream.as_path(), true),
        ("proxy_pass http://baton-web-2;".to_owned(), &upstream, false),
        ("# proxy_pass http://baton-web;".to_owned(), &upstream, false),
        (format!("include {SNIPPET};"), Path::new(SNIPPET), true),
    ] {
        let mut machine = in_service();
        machine.put("/etc/nginx/sites-enabled/own", &line);
        let leftovers = machine.undo(NO_ROLES);
        assert_eq!(machine.files.contains_key(file), stays, "{line}");
        assert_eq!(leftovers.admin_files.is_empty(), !stays, "{line}: {leftovers:?}");
    }
}

#[test]
fn server_that_loses_one_role_keeps_the_files_of_the_other() {
    let grant = baton_balancer::domains::SiteGrant::path(&"web".parse().unwrap());
    for service in [true, false] {
        let mut machine = in_service();
        let leftovers = machine.undo(RemainingRoles { service, frontend: !service, builds: false });
        let has = |file: &Path| machine.files.contains_key(file);
        assert_eq!([SITE_FILE, POOL].map(|file| has(Path::new(file))), [service; 2]);
        assert!(has(&grant) != service && leftovers.has_role);
    }
}
