//! Deploys projects to one bare server, using only the commands that `baton new` prints.

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;

use crate::groups::run_on_laptop;
use crate::laptop::assert_contains_all;
use crate::provisioning::start_bare_servers;

/// Visitors of both sites, who write the status of each answer into a file.
const VISITORS: &str = r"systemd-run --unit=visitors -p RuntimeMaxSec=400 -p StandardOutput=append:/tmp/statuses \
    sh -c 'while sleep 0.2; do curl -s -m 30 -o /dev/null -o /dev/null -w %{http_code}\\n https://shop.example/ https://blog.example/; done'";

/// Writes a project that serves one page with Python, which the server gets as a dependency of
/// certbot.
fn put_project(lab: &Lab, directory: &str, page: &str) {
    let procfile = "web: python3 -m http.server --directory pages $PORT";
    run_on_laptop(
        lab,
        &format!(
            "mkdir -p {directory}/pages && cd {directory} && echo {page} >pages/index.html && echo '{procfile}' >Procfile"
        ),
        0,
    );
}

/// Runs `baton new` in a directory, and then each command that it has printed. `domain` replaces
/// the option `--domain DOMAIN`.
fn run_suggested_commands(lab: &Lab, directory: &str, domain: &str) -> String {
    let output = run_on_laptop(lab, &format!("cd {directory} && baton new"), 0);
    for line in output.lines().filter_map(|line| line.strip_prefix("    ")) {
        // A test has no terminal, so it confirms with `--yes`.
        let line = line.replace("--domain DOMAIN", &format!("{domain} --yes"));
        run_on_laptop(lab, &format!("cd {directory} && {line}"), 0);
    }
    output
}

fn page(lab: &Lab, address: &str) -> String {
    lab[LAPTOP].output(&format!("curl -sSf {address}"))
}

#[test]
fn two_projects_get_two_domains_and_their_updates_fail_no_request() {
    let Some(lab) = start_bare_servers(&["web1"], "web1") else { return };
    lab.point_domain("blog.example", &["web1"]);
    // Both directories have the same name, and the name of a service is derived from its directory.
    let (shop, blog) = ("~/a/app", "~/b/app");
    put_project(&lab, shop, "shop");
    put_project(&lab, blog, "blog");
    run_on_laptop(
        &lab,
        &format!(
            "cd {shop} && echo OWNER=shop >.env.production && baton init acme --with dev@web1"
        ),
        0,
    );
    assert_contains_all(
        &run_suggested_commands(&lab, shop, "--domain shop.example"),
        &["--second-port", "--allow-downtime"],
    );
    run_suggested_commands(&lab, blog, "--domain blog.example");
    let pages =
        || ["https://shop.example/", "https://blog.example/"].map(|address| page(&lab, address));
    assert_eq!(pages(), ["shop", "blog"]);
    assert_eq!(
        run_on_laptop(&lab, &format!("cd {shop} && baton run -- printenv OWNER"), 0).trim(),
        "shop"
    );

    lab[LAPTOP].output(VISITORS);
    for directory in [shop, blog] {
        run_on_laptop(
            &lab,
            &format!("cd {directory} && sed -i 's/$/2/' pages/index.html && baton deploy"),
            0,
        );
    }
    assert_eq!(pages(), ["shop2", "blog2"]);
    assert_eq!(lab[LAPTOP].output("systemctl stop visitors; sort -u /tmp/statuses"), "200");
    println!("{} requests", lab[LAPTOP].output("wc -l </tmp/statuses"));
    assert_contains_all(
        &run_on_laptop(&lab, &format!("cd {shop} && baton status"), 0),
        &["All is well"],
    );
}

#[test]
fn a_site_needs_no_domain_and_a_second_project_stays_out_of_its_group() {
    let Some(lab) = start_bare_servers(&["web1"], "web1") else { return };
    run_on_laptop(&lab, "echo shop >index.html && baton init acme --with dev@web1", 0);
    run_suggested_commands(&lab, ".", "");
    assert_eq!(page(&lab, "http://web1/"), "shop");
    assert_contains_all(&run_on_laptop(&lab, "baton status", 0), &["All is well"]);

    let in_blog = |line: &str, code| {
        run_on_laptop(&lab, &format!("mkdir -p ~/blog && cd ~/blog && {line}"), code)
    };
    in_blog("echo blog >index.html && baton new && baton connect dev@web1", 0);
    for line in [
        "baton group create shop --domain shop.example --yes",
        "echo A=b | baton env import",
        "baton rollback",
    ] {
        assert_contains_all(&in_blog(line, 2), &["shop runs shop, and this project is blog"]);
    }
    let second = "baton group create blog --kind static --servers web1 --port 8002 --balancer web1 --default-server --yes";
    assert_contains_all(&in_blog(second, 2), &["the group shop has port 80"]);

    run_on_laptop(&lab, "baton group set shop --domain shop.example --yes", 0);
    assert_eq!(page(&lab, "https://shop.example/"), "shop");
    in_blog(&format!("{second} && baton deploy -g blog"), 0);
    assert_eq!(
        [page(&lab, "http://web1/"), page(&lab, "-L http://shop.example/")],
        ["blog", "shop"]
    );
    in_blog("baton group remove blog --yes", 0);
    assert!(!lab[LAPTOP].output("curl -s http://web1/").contains("blog"));
}
