//! Static and PHP sites that are provisioned from a laptop, without editing a file on a web server.

use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabImage};

use super::{run_logged, run_on_laptop, start_with_laptop};
use crate::shop::assert_none_failed;

const SITE: &str =
    "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }";

/// Fake `apt-get` that logs its arguments, and restores the nginx binary that the test has hidden.
const APT: &str = "#!/bin/sh\necho \"$*\" >>/root/apt\ncase $* in *install*nginx*) mv /root/nginx /usr/sbin;; esac\n";

fn enable_site(lab: &Lab) {
    lab["lb1"].put_file("/etc/nginx/sites-enabled/default", SITE);
    lab["lb1"].output("systemctl reload nginx");
}

/// Fetches `path` from the web servers with these numbers, and returns the bodies, separated by
/// spaces.
fn responses(lab: &Lab, servers: &str, path: &str) -> String {
    lab["lb1"]
        .output(&format!("for n in {servers}; do curl -s web$n:8000{path}; echo; done | xargs"))
}

#[test]
fn static_site_grows_and_rolls_back_and_a_signed_command_alone_provisions_nothing() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &["web3"]) else { return };
    let (web1, web2) = (&lab["web1"], &lab["web2"]);
    web2.put_file("/usr/local/sbin/apt-get", APT);
    web2.output("chmod +x /usr/local/sbin/apt-get && mv /usr/sbin/nginx /root");
    let traces =
        "cat /root/apt /etc/nginx/conf.d/*; grep ^site /etc/baton/node.toml; pgrep nginx; true";

    let create =
        "baton group create web --kind static --servers web1,web2 --port 8000 --balancer lb1";
    let shown = run_on_laptop(&lab, &format!("{create} --show-files"), 2);
    assert!(shown.contains("listen 8000") && shown.contains("--yes"), "{shown}");
    assert_eq!(shown.matches("install the packages nginx").count(), 1, "{shown}");
    // This is all that a stolen key for operator commands can do.
    let submitted = run_logged(web1, &format!("{create} --prepared"), 0);
    assert!(submitted.contains("on web1, web2: --kind has no effect"), "{submitted}");
    assert_eq!([web1, web2].map(|it| it.output(traces)), ["", ""]);

    assert!(!run_on_laptop(&lab, &format!("{create} --yes"), 0).contains("warning"));
    run_on_laptop(&lab, "baton group set web --min-healthy 1s", 0);
    enable_site(&lab);
    lab["laptop"].put_in_project("index.html", "v1");
    lab["laptop"].put_in_project(".htpasswd", "secret");
    assert!(run_on_laptop(&lab, "baton new", 0).contains("--kind static"));
    lab["laptop"].put_in_project("drafts/.htaccess", "Require all denied\n");
    assert!(
        run_on_laptop(&lab, "baton deploy --version v1", 2).contains("anybody can read drafts")
    );
    run_on_laptop(
        &lab,
        "baton group set web --intended public-files:drafts && baton deploy --version v1",
        0,
    );
    let users = LoadClient::browse((lab["lb1"].address, 80).into(), 20);
    lab["laptop"].put_in_project("index.html", "v2");
    run_on_laptop(&lab, "baton deploy --version v2", 0);
    run_on_laptop(&lab, "baton server add dev@web3 --yes", 0);
    assert_eq!(responses(&lab, "1 2 3", "/"), "v2 v2 v2");
    run_on_laptop(&lab, "baton rollback", 0);
    assert_eq!(responses(&lab, "1 2 3", "/"), "v1 v1 v1");
    assert_none_failed(users);
    assert!(!responses(&lab, "1", "/.htpasswd").contains("secret"));

    lab["web2"].output("systemctl stop nginx");
    let mut problem = None;
    crate::shop::wait_until(120, "the problem", || {
        let status = run_on_laptop(&lab, "sleep 2; baton status", 0);
        problem =
            status.lines().find(|line| line.contains("nginx does not run")).map(str::to_owned);
        problem.is_some()
    });
    run_on_laptop(&lab, problem.unwrap().rsplit_once(": ").unwrap().1, 0);
    assert_eq!(responses(&lab, "2", "/"), "v1");

    let edited = web1
        .output("echo '# mine' >>/etc/nginx/conf.d/baton-site@web.conf && cat /etc/nginx/conf.d/*");
    assert!(run_on_laptop(&lab, create, 0).contains("stays as it is"));
    assert_eq!(web1.output("cat /etc/nginx/conf.d/*"), edited);
    assert!(
        run_on_laptop(
            &lab,
            "baton group create two --kind static --servers web1 --port 8000 --yes",
            2
        )
        .contains("has port 8000")
    );
}

/// Configuration of WordPress that has no secret. The login page shows the version.
const WP_CONFIG: &str = "<?php
define('DB_HOST', 'lb1'); define('DB_NAME', 'shop'); define('DB_USER', 'shop'); define('DB_PASSWORD', getenv('DB_PASSWORD'));
define('WP_HOME', 'http://lb1'); define('WP_SITEURL', WP_HOME);
define('WP_HTTP_BLOCK_EXTERNAL', true); define('DISABLE_WP_CRON', true);
$table_prefix = 'wp_';
require_once ABSPATH . 'wp-settings.php';";

const WP_INSTALL: &str = "curl -s -d 'weblog_title=Shop&user_name=ann&admin_password=pw&admin_password2=pw&pw_weak=on&admin_email=ann@shop.example' \
    http://lb1/wp-admin/install.php?step=2";

const WP_UPLOAD: &str = "curl -s http://lb1/xmlrpc.php -d '<methodCall><methodName>wp.uploadFile</methodName><params>\
    <param><value>1</value></param><param><value>ann</value></param><param><value>pw</value></param><param><value><struct>\
    <member><name>name</name><value>cat.txt</value></member><member><name>type</name><value>text/plain</value></member>\
    <member><name>bits</name><value><base64>Y2F0</base64></value></member></struct></value></param></params></methodCall>'";

const MOUNT: &str = "chown www-data /mnt/shared && mkdir -p /var/lib/baton-groups/web/wp-content/uploads && mount --bind /mnt/shared /var/lib/baton-groups/web/wp-content/uploads";

#[test]
fn wordpress_gets_its_password_from_the_group_and_shares_its_uploads() {
    let Some(lab) = start_with_laptop(LabImage::Applications, &["web3"]) else { return };
    let (laptop, lb1) = (&lab["laptop"], &lab["lb1"]);
    lb1.output(
        "sed -i /^bind-address/d /etc/mysql/mariadb.conf.d/50-server.cnf \
        && cp -a /var/lib/mysql /dev/shm && mount --bind /dev/shm/mysql /var/lib/mysql && systemctl start mariadb \
        && mariadb -e 'create database shop; grant all on shop.* to shop identified by \"a $b;c\"'",
    );
    run_on_laptop(
        &lab,
        "tar -chC /usr/share/wordpress --exclude ./wp-config.php --exclude ./.htaccess . | tar -x",
        0,
    );
    laptop.put_in_project("wp-config.php", WP_CONFIG);
    run_on_laptop(&lab, "git init -q && git add wp-config.php", 0);
    assert!(
        run_on_laptop(&lab, "baton new", 0).contains("--persist wp-content/uploads --balancer")
    );
    run_on_laptop(&lab, "echo 'status = [200, 302]' >>baton.toml", 0);
    let deploy = |version: &str| {
        laptop.put_in_project(
            "version.php",
            &format!("<?php error_log('seen in the log'); echo '{version}';"),
        );
        run_on_laptop(&lab, &format!("baton deploy --version {version}"), 0)
    };

    let page = crate::guide::read_guide_page("sites");
    let [create] = baton_tests::guide::exact_steps(&page, "PHP");
    let created = create.run_wrapped(&lab, "{} --yes 2>&1").assert_code(0).stdout;
    assert!(created.contains("users will miss files"), "{created}");
    enable_site(&lab);
    assert!(
        !run_on_laptop(&lab, "printf %s 'a $b;c' | baton env set DB_PASSWORD", 0)
            .contains("warning")
    );
    assert!(run_on_laptop(&lab, "baton deploy", 2).contains("Mount shared storage"));
    assert!(
        run_on_laptop(&lab, "baton status", 0)
            .contains("each server has its own wp-content/uploads")
    );
    for server in ["web1", "web2"] {
        lab[server].output(MOUNT);
    }
    assert!(!run_on_laptop(&lab, "baton status", 0).contains("miss files"));
    assert_eq!(lb1.output("ls -A /mnt/shared"), "");
    deploy("v1");
    assert!(lb1.output(WP_INSTALL).contains("Success"));

    let users = LoadClient::browse_at((lb1.address, 80).into(), "/wp-login.php", 4);
    deploy("v2");
    let held = run_on_laptop(&lab, "baton server add dev@web3 --yes", 4);
    assert!(
        held.contains("web3 gets no users") && held.contains("web/wp-content/uploads"),
        "{held}"
    );
    lab["web3"]
        .output(&format!("mkdir -p /var/lib/baton-groups/web/wp-content/uploads && {MOUNT}"));
    assert!(!run_on_laptop(&lab, "baton server add web3 --yes", 0).contains("not shared"));
    assert_eq!(responses(&lab, "1 2 3", "/version.php"), "v2 v2 v2");
    assert!(run_on_laptop(&lab, "baton logs -n 500", 0).contains("seen in the log"));
    assert!(
        run_logged(&lab["web1"], "baton server prepare -g web --port 8009 --yes", 0)
            .contains("listen [::]:8009 default_server; listen 8000 ")
    );
    let uploaded = lb1.output(WP_UPLOAD);
    let path = uploaded.rsplit_once("http://lb1").expect(&uploaded).1.split('<').next().unwrap();
    run_on_laptop(&lab, "baton rollback", 0);
    assert_none_failed(users);
    assert_eq!(responses(&lab, "1 2 3", "/version.php"), "v1 v1 v1");
    assert_eq!(responses(&lab, "1 2 3", path), "cat cat cat");

    lb1.put_file("/mnt/shared/shell.php", "<?php echo 6 * 7, 'run';");
    assert!(!responses(&lab, "1", "/wp-content/uploads/shell.php").contains("run"));
    run_on_laptop(&lab, "printf wrong | baton env set DB_PASSWORD", 3);
    assert!(lb1.output("curl -s http://lb1/").contains("Hello world"));
    lab["web2"].reboot();
    lab["web2"].wait_for("curl -sf localhost:8000/wp-login.php");
}
