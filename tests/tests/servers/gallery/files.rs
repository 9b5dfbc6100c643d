//! A static site behind nginx: SQLite's documentation.

use baton_tests::lab::LabServer;

use super::{BAD_VERSION, GalleryApp, start, web_servers};

#[test]
fn a_static_site_fails_no_request() {
    let Some(lab) = start() else { return };
    for server in web_servers(&lab) {
        server.put_file("/var/www/shop/index.html", "the site before baton");
        server.output("systemctl enable --now nginx");
    }
    lab["web1"].output("cp -rL /usr/share/doc/sqlite3 shop && mv shop/index.html index.html");
    lab["web1"].output("echo KEY=secret >shop/.env");
    let edit = |server: &LabServer, version: &str| {
        server.output(&format!(
            "(cat index.html; echo shop {version}) >shop/index.html; echo shop {version} >shop/version.txt"
        ));
        if version == BAD_VERSION {
            server.output("rm shop/index.html");
        }
    };
    GalleryApp {
        guide: include_str!("../../../steps/applications/static-site.txt"),
        port: 80,
        edit,
        page: "/",
        file: "/version.txt",
        upload: None,
        is_drained: false,
    }
    .follow_guide(&lab);
    let web2 = &lab["web2"];
    web2.output("grep before /var/www/shop.baton-data/before-1/index.html");
    web2.output("! curl -f web2/baton.toml && ! curl -f web2/.env && systemctl disable baton");
    web2.reboot();
    web2.wait_for("curl -sf web2/version.txt | grep v1");
}
