//! A page's scripts and style sheets stay available while two releases serve during a rollout.

use baton_tests::lab::{Lab, LabImage};

use super::{CERTIFICATE, create_group, run_logged, start, statuses};

/// Loads the page repeatedly, and requests its assets after a pause, as a browser does.
const BROWSER: &str = r#"for _ in $(seq 1500); do
    files=$(curl -sf $1/ | grep -o '/built/[^"]*') || echo no page
    sleep 0.2
    for file in $files; do curl -s -o /dev/null -w '%{http_code}\n' $1$file; done
done >/root/statuses"#;

fn deploy(lab: &Lab, version: &str) -> String {
    let web1 = &lab["web1"];
    web1.put_image_sources(version);
    web1.put_file(
        "/root/shop/baton.toml",
        "service = 'shop'\ncontainer.port = 80\nready.http = 'http://127.0.0.1:${port}/'\n",
    );
    web1.output(&format!(
        "cd shop/www && rm -rf built && mkdir built && echo 'p {{}}' | tee built/{version}.css built/{version}.js && \
         echo '<link rel=stylesheet href=\"/built/{version}.css\"><script src=\"/built/{version}.js\"></script>' >index.html"
    ));
    run_logged(
        web1,
        &format!(
            "cd shop && podman build -q --network host -t shop:{version} . && baton deploy . --image shop:{version}"
        ),
        0,
    )
}

#[test]
fn container_assets_stay_available_during_update_and_rollback() {
    let Some(lab) = start(LabImage::Standard, &["web1", "web2", "lb1"]) else { return };
    let (web1, lb1) = (&lab["web1"], &lab["lb1"]);
    lab.servers()[..2].iter().for_each(|server| server.start_engine("podman", true));
    create_group(
        &lab,
        "web",
        &format!(
            "--kind podman --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example {CERTIFICATE}"
        ),
    );
    run_logged(web1, "baton group set web --min-healthy 5s", 0);
    deploy(&lab, "v1");
    lb1.put_file("/root/browser", BROWSER);
    lb1.wait_for("curl -sf https://shop.example");
    lb1.output("systemd-run --unit browser -E HOME=/root sh /root/browser https://shop.example");

    let output = deploy(&lab, "v2");
    assert!(
        !output.contains("lack their files") && output.contains("failed requests: 0 of"),
        "{output}"
    );
    run_logged(web1, "baton rollback", 0);
    let seen = lb1.output("systemctl stop browser && sort statuses | uniq -c");
    assert!(seen.ends_with(" 200") && seen.lines().count() == 1, "{seen}");
    assert!(
        lb1.output("grep -c '404 : 200' /var/log/nginx/baton-web.log").parse::<u32>().unwrap() > 0
    );
    assert_eq!(statuses(lb1, "https://shop.example", "/built/v1.css /built/v2.css"), "200 404");

    // A site that the admin has written cannot do that, so the deployment suggests `--domain`.
    run_logged(web1, "baton group set web --domain none --yes --min-healthy 1s", 0);
    assert!(deploy(&lab, "v3").contains("let baton write the site, with --domain"));
}
