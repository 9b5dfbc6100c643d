//! Releases of files only, behind nginx: SQLite's documentation as a static site, and DokuWiki.

use baton_tests::client::Client;
use baton_tests::lab::Server;

use super::{Application, BAD, start, web_servers};

#[test]
fn a_static_site_fails_no_request() {
    let Some(lab) = start() else { return };
    for server in web_servers(&lab) {
        server.put_file("/var/www/shop/index.html", "the site before baton");
        server.output("systemctl enable --now nginx");
    }
    lab["web1"].output("cp -rL /usr/share/doc/sqlite3 shop && mv shop/index.html index.html");
    lab["web1"].output("echo KEY=secret >shop/.env");
    let edit = |server: &Server, version: &str| {
        server.output(&format!(
            "(cat index.html; echo shop {version}) >shop/index.html; echo shop {version} >shop/version.txt"
        ));
        if version == BAD {
            server.output("rm shop/index.html");
        }
    };
    Application {
        guide: include_str!("../../../../docs/guide/applications/static-site.md"),
        port: 80,
        edit,
        page: "/",
        file: "/version.txt",
        upload: None,
        is_drained: false,
    }
    .goes_through_its_page(&lab);
    let web2 = &lab["web2"];
    web2.output("grep before /var/www/shop.baton-data/before-1/index.html");
    web2.output("! curl -f web2/baton.toml && ! curl -f web2/.env && systemctl disable baton");
    web2.reboot();
    web2.wait_for("curl -sf web2/version.txt | grep v1");
}

/// Copies DokuWiki out of Debian's layout into that of its own archive.
const DOKUWIKI: &str = "cp -rL /usr/share/dokuwiki shop && cd shop && rm -rf inc/preload.php conf data \
    && cp -rL /etc/dokuwiki conf && cp -rL /var/lib/dokuwiki/data data && chmod -R a+rX . && cp doku.php ..";

#[test]
fn dokuwiki_fails_no_request() {
    let Some(lab) = start() else { return };
    web_servers(&lab).iter().for_each(|server| _ = server.output("systemctl start nginx"));
    lab["web1"].output(DOKUWIKI);
    let edit = |server: &Server, version: &str| {
        let settings =
            format!("<?php $conf['title'] = 'shop {version}'; $conf['savedir'] = './data';");
        server.put_file("/root/shop/conf/local.php", settings);
        server.put_file("/root/shop/version.txt", format!("shop {version}"));
        let error = if version == BAD { "syntax error here" } else { "" };
        server.output(&format!("(cat doku.php; echo {error}) >shop/doku.php"));
    };
    Application {
        guide: include_str!("../../../../docs/guide/applications/php.md"),
        port: 80,
        edit,
        page: "/doku.php",
        file: "/version.txt",
        upload: Some((
            "-d 'id=note&do=save&wikitext=cat' $AT/doku.php",
            "/doku.php?id=note\\&do=export_raw",
        )),
        is_drained: false,
    }
    .goes_through_its_page(&lab);
    // As cron would run it.
    lab["web2"].output("sudo -u www-data php /var/www/shop/bin/dwpage.php checkout note /tmp/note && grep cat /tmp/note");
}

#[test]
fn a_reload_of_php_fpm_ends_the_old_code_and_fails_no_request_of_another_site() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    let php = "location ~ \\.php$ { include snippets/fastcgi-php.conf; fastcgi_pass unix:/run/php/php-fpm.sock; }";
    let sites = format!(
        "server {{ listen 81; root /var/www/shop; {php} }}\nserver {{ listen 82; root /var/www/blog; {php} }}"
    );
    web1.put_file("/etc/nginx/sites-enabled/sites", sites);
    web1.put_file(
        "/var/www/blog/slow.php",
        "<?php for ($i = 0; $i < 20; $i++) usleep(10000); echo 'blog';",
    );
    let unit = web1.output("basename /lib/systemd/system/php*-fpm.service");
    let group = format!("[groups.web]\ndirectory = '/var/www/shop'\nreload = ['{unit}']\n");
    web1.put_file("/etc/baton/node.toml", group);
    web1.output("sed -i 's/^;process_control_timeout.*/process_control_timeout = 20s/' /etc/php/*/fpm/php-fpm.conf");
    web1.output(&format!("systemctl restart {unit} nginx baton"));
    web1.wait_for("baton group set web --allow-downtime --min-healthy 2s");
    web1.put_file("/root/shop/baton.toml", "service = 'shop'\n[files]");
    let client = Client::browse_at((web1.address, 82).into(), "/slow.php", 10);
    for version in ["v1", "v2", "v3", "v4"] {
        web1.put_file("/root/shop/index.php", format!("<?php echo '{version}';"));
        web1.output(&format!("baton deploy ./shop -g web --version {version}"));
        assert_eq!(web1.output("curl -sf 'web1:81/index.php?[1-9]'"), version.repeat(9));
    }
    let served = client.finish_after(50);
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");

    let refusal = web1
        .shell(&format!("baton adopt {unit} -g blog --directory /var/www/blog --port 80"))
        .code(2)
        .stderr;
    assert!(
        refusal.contains("does not listen at port 80") && refusal.contains("[files]"),
        "{refusal}"
    );
}
