//! Uploads and databases that were created with the last released package survive an upgrade,
//! rollbacks, a downgrade, and `baton unadopt`.

use crate::containers::volumes;
use baton_tests::lab::{Lab, LabImage, LabServer};
use baton_tests::package::debian_package;
use baton_tests::released;

const GROUPS: &str = r#"
[groups.site]
vars = { port = "80" }
directory = "/var/www/site"
user = "www-data"
persist = ["uploads", "site.sqlite"]
[groups.app]
vars = { port = "8000" }
directory = "/srv/app"
persist = ["uploads", "site.sqlite"]
"#;

const NGINX: &str = r"server { listen 80; root /var/www/site; location ~ \.php$ { include fastcgi_params;
    fastcgi_param SCRIPT_FILENAME $realpath_root$fastcgi_script_name; fastcgi_pass unix:/run/php/php-fpm.sock; } }";

/// Page that stores an upload and a row, and answers with its version and the numbers of both.
const PAGE: &str = r#"<?php
$database = new PDO('sqlite:' . __DIR__ . '/site.sqlite');
$database->exec('create table if not exists visits (at); insert into visits values (1)');
file_put_contents(__DIR__ . '/uploads/' . uniqid('', true), 'upload');
$rows = $database->query('select count(*) from visits')->fetchColumn();
echo file_get_contents(__DIR__ . '/VERSION'), ' ', $rows, ' ', count(glob(__DIR__ . '/uploads/*'));
"#;

const APP: &str = "service = 'app'\n[run]\ncommand = ['php', '-S', '0.0.0.0:${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/VERSION'\n";

/// Server with the same page twice: as a site of files, and as a process.
struct Shop<'a> {
    server: &'a LabServer,
    visits: u32,
}

impl Shop<'_> {
    fn deploy(&self, version: &str) -> String {
        let deploy = |group| {
            self.server.put_file(&format!("/root/{group}/VERSION"), version);
            self.server
                .output(&format!("baton deploy ./{group} -g {group} --version {version} 2>&1"))
        };
        ["site", "app"].map(deploy).join("\n")
    }

    fn on_both(&self, command: &str) {
        ["site", "app"]
            .iter()
            .for_each(|group| drop(self.server.output(&format!("baton {command} -g {group}"))));
    }

    fn upgrade(&self, package: &str) {
        self.server.output(&format!("baton upgrade {package}"));
        self.server.wait_for("baton status | grep '^All is well'");
    }

    /// Requests the page in both groups, and asserts that each has all its data and can write.
    #[track_caller]
    fn assert_data_is_intact(&mut self, version: &str) {
        self.visits += 1;
        for port in [80, 8000] {
            let response = self.server.output(&format!("curl -s localhost:{port}/visit.php"));
            assert_eq!(response, format!("{version} {0} {0}", self.visits), "port {port}");
        }
    }
}

#[test]
fn site_keeps_its_data_through_upgrade_downgrade_level_raise_and_unadopt() {
    let package = debian_package();
    let Some(lab) = Lab::start_with(LabImage::Applications, ["web1"]) else { return };
    let (server, mut shop) = (&lab["web1"], Shop { server: &lab["web1"], visits: 0 });
    server.copy_file(&package, "/root/new.deb");
    server.copy_file(&released::package(), "/root/old.deb");
    server.output("apt-get install --yes ./old.deb && mkdir -p /var/www/site && echo old >/var/www/site/old.html");
    server.put_file("/etc/baton/node.toml", GROUPS);
    server.put_file("/etc/nginx/sites-enabled/default", NGINX);
    server.output("systemctl restart nginx $(basename /lib/systemd/system/php*-fpm.service) && baton init acme");
    server.put_file("/root/site/baton.toml", "service = 'site'\n[files]\n");
    server.put_file("/root/app/baton.toml", APP);
    for group in ["site", "app"] {
        server.put_file(&format!("/root/{group}/visit.php"), PAGE);
        server.wait_for(&format!("baton group set {group} --allow-downtime --min-healthy 1s"));
    }
    shop.deploy("v1");
    shop.assert_data_is_intact("v1");
    let stored = || server.output("cd /var/lib/baton/releases && find */*/tree | sort");

    shop.upgrade("new.deb");
    shop.assert_data_is_intact("v1");
    shop.deploy("v2");
    shop.assert_data_is_intact("v2");
    assert!(!stored().contains("site.sqlite"), "a stored release was changed: {}", stored());
    assert_eq!(server.output("stat -c '%a %G' /srv/app"), "755 root");
    let paths = server.output("baton group show site; baton group show app");
    assert!(
        paths.contains("backups: /var/www/site.baton-data") && paths.contains("backups: /srv/app"),
        "{paths}"
    );
    server.output("tar -c /var/www/site.baton-data | tar -t | grep 'site.sqlite.d/site.sqlite$'");
    shop.on_both("rollback");
    shop.assert_data_is_intact("v1");

    shop.upgrade("old.deb");
    shop.assert_data_is_intact("v1");
    shop.on_both("rollback --to v2");
    shop.assert_data_is_intact("v2");

    shop.upgrade("new.deb");
    shop.assert_data_is_intact("v2");
    server.output("baton level raise");
    server.output("echo by hand >/var/www/site/hotfix.txt");
    let output = shop.deploy("v3");
    assert!(
        output.contains("note: on web1, these files were written in /var/www/site")
            && output.contains("hotfix.txt"),
        "{output}"
    );
    shop.assert_data_is_intact("v3");

    server.output("timeout -s KILL 1.5 baton unadopt -g site || true");
    server.wait_for("baton status | grep 'interrupted on web1.*baton unadopt -g site'");
    shop.assert_data_is_intact("v3");
    server.output("baton unadopt -g site && ! test -L /var/www/site -o -e /var/www/.site.baton");
    shop.assert_data_is_intact("v3");
    server.output("grep old /var/www/site.baton-data/before-*/old.html && grep hand /var/www/site.baton-data/edited-*/hotfix.txt");
}

#[test]
fn container_data_from_0_5_0_outlives_an_update() {
    let Some(lab) = Lab::start(["web1", "web2"]) else { return };
    // Each server is a mesh of its own, with one of the engines.
    for (server, engine) in lab.servers().iter().zip(["docker", "podman"]) {
        server.install_package(&released::package_of(released::FORMAT_5_COMMIT));
        let shop = volumes::VolumeShop::init(server, engine);
        shop.deploy("v1");
        shop.write_marker("data");
        shop.insert_row("/www/shop.db", "before the upgrade");
        super::migration::migrate(server);
        server.wait_for("baton status | grep '^All is well'");
        assert_eq!(server.output("baton run -- /busybox cat /www/data/file"), "kept");
        // The stop also holds for a group that is older than the check.
        let refusal = server.shell("baton restart").assert_code(2).stderr;
        assert!(refusal.contains("/www/shop.db outside"), "{refusal}");
        server.output("baton group set web --disposable /www/shop.db");
        shop.deploy("v2");
        shop.assert_version_and_markers("v2", &["data"]);
        assert_eq!(shop.rescued_row("/www/shop.db"), "before the upgrade");
    }
}
