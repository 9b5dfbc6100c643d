//! Private files that a PHP site must not serve.

use baton_tests::lab::LabImage;

use super::{create_group, run_logged, start, statuses};

/// Builds a project from Debian's Roundcube package. The package has symlinks to system paths, so
/// the project gets the real files instead.
const ROUNDCUBE: &str = "apt-get download -qq roundcube-core && dpkg-deb -x roundcube-core*.deb ../deb && rm *.deb && \
    cp -r ../deb/usr/share/roundcube/* . && cp -r ../deb/var/lib/roundcube/temp ../deb/var/lib/roundcube/public_html . && \
    cp ../deb/etc/roundcube/htaccess .htaccess && find . -type l \\( -lname '/*' -o -lname '../../../*' -o ! -exec test -e {} \\; \\) -delete";

#[test]
fn roundcube_private_directories_stay_closed_even_on_an_added_server() {
    let Some(lab) = start(LabImage::Applications, &["web1", "web2", "lb1"]) else { return };
    let (web1, client) = (&lab["web1"], &lab["lb1"]);
    web1.fetch(ROUNDCUBE, "/root/mail");
    web1.output("cd mail && mkdir vendor && echo '<?php if (get_included_files()[0] == __FILE__) echo 1;' >vendor/autoload.php && echo mail >temp/attachment && echo ok >public_html/up.txt");
    run_logged(web1, "cd mail && baton new && cat baton.toml", 0);
    // Without a database and a mail server, Roundcube has no page that works.
    web1.output("sed -i 's|port}/\"|port}/up.txt\"\\npages = []|' mail/baton.toml");
    create_group(
        &lab,
        "web",
        "--kind php --servers web1 --port 8000 --persist public_html/uploads --separate-files",
    );
    let output = run_logged(web1, "baton deploy ./mail", 0);
    assert!(!output.contains("anybody can read"), "{output}");
    run_logged(web1, "baton group create web --servers web2 --yes", 0);

    // Each path that names no file leads to index.php.
    let private = ["temp/attachment", "bin/update.sh", "vendor/autoload.php", "composer.json"];
    let assert_closed = || {
        for (server, path) in
            ["web1", "web2"].into_iter().flat_map(|server| private.map(|path| (server, path)))
        {
            let (response, file) = (
                client.output(&format!("curl -s {server}:8000/{path}")),
                web1.output(&format!("cat mail/{path}")),
            );
            assert!(response != file && response != "1", "{server} sends {path}");
        }
    };
    assert_closed();
    assert_eq!(statuses(client, "web2:8000", "/up.txt /skins/elastic/images/logo.svg"), "200 200");

    // If the whole project is the document root, only `closed` and the site's built-in rules
    // protect the files.
    web1.output("cd mail && sed -i '/^root/s/public_html/./; s|/up.txt|/public_html&|' baton.toml && touch dump.sql.gz index.php.bak docker-compose.yml a.PHP a.phtml");
    let refusal = run_logged(web1, "baton deploy ./mail", 2);
    let (_, fix) = refusal.trim_end().rsplit_once(": baton ").unwrap();
    run_logged(web1, &format!("baton {fix} && baton deploy ./mail"), 0);
    assert_closed();
    let paths = "/temp/attachment /bin/update.sh /vendor/autoload.php /dump.sql.gz /index.php.bak /docker-compose.yml /a.PHP /a.phtml";
    assert_eq!(statuses(client, "web2:8000", paths), ["403"; 8].join(" "));

    web1.output(
        "echo '<?php echo 6 * 7;' >/var/lib/baton-groups/web/public_html/uploads/shell.php",
    );
    for scheme in ["http", "https"] {
        let ask = format!("-H 'X-Forwarded-Proto: {scheme}' web1:8000");
        assert_eq!(
            statuses(
                client,
                &ask,
                "/public_html/uploads/shell.php /public_html/uploads/shell.php/a"
            ),
            "404 404"
        );
    }
}
