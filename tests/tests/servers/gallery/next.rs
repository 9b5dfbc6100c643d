//! Next.js from npm, whose pages refer to scripts that exist in only one release.

use baton_tests::guide::{exact_steps, steps};

use super::{start, web_servers};

const GUIDE: &str = include_str!("../../../steps/applications/next.txt");

/// Builds two versions on the host, because the lab's servers cannot reach a package registry. The
/// page is rendered again every second.
const BUILD: &str = r#"mkdir -p pages ../built && export NEXT_TELEMETRY_DISABLED=1
    echo '{"scripts": {"build": "next build", "start": "next start"}}' >package.json
    echo 'module.exports = { output: "standalone" }' >next.config.js
    npm install --silent next@15.1.6 react@19.0.0 react-dom@19.0.0
    for version in v1 v2; do
        echo "export default ({ at }) => <p>shop $version at {at}</p>
            export const getStaticProps = () => ({ props: { at: Date.now() }, revalidate: 1 })" >pages/index.js
        npm run build && cp -r .next/static .next/standalone/.next/ && mv .next/standalone ../built/$version || exit
    done
    rm -r node_modules .next && mv ../built ."#;

/// Fetches the page with all its scripts again and again, and records each status.
const BROWSER: &str = r#"for i in $(seq 2000); do
    curl -s -o page -w '%{http_code}\n' lb1/ && grep -o '/_next/static/[^"]*' page | sed 's|^|url=lb1|; a output=/dev/null' | curl -s -K - -w '%{http_code}\n'
    sleep 0.1
done >/root/statuses"#;

#[test]
fn next_js_scripts_stay_available_during_update_and_rollback() {
    let Some(lab) = start() else { return };
    let (web1, lb1) = (&lab["web1"], &lab["lb1"]);
    web_servers(&lab).iter().for_each(|server| _ = server.output("systemctl start nginx"));
    web1.fetch(BUILD, "/root/shop");
    web1.output("mv shop/built . && mkdir shop/.next");
    steps(GUIDE, "Set it up").iter().for_each(|step| step.follow(&lab, 0));
    web1.wait_for("baton group list -o json | grep '\"members\":2'");
    let [deploy, roll_back] = exact_steps(GUIDE, "Deploy");
    let deploy = |version: &str| {
        web1.output(&format!(
            "rm -rf shop/.next/standalone && mv built/{version} shop/.next/standalone"
        ));
        deploy.follow(&lab, 0);
    };
    let assert_version = |version: &str| {
        web_servers(&lab).iter().for_each(|server| {
            _ = server.output(&format!("curl -sf localhost | grep 'shop {version}'"))
        });
    };
    deploy("v1");
    lab.start_balancer();

    lb1.put_file("/root/browser", BROWSER);
    lb1.output("systemd-run --unit browser --same-dir sh /root/browser");
    lb1.wait_for("test -s statuses");
    deploy("v2");
    assert_version("v2");
    roll_back.follow(&lab, 0);
    assert_version("v1");
    let statuses = lb1.output("systemctl stop browser && sort statuses | uniq -c");
    eprintln!("{statuses}");
    assert!(statuses.ends_with(" 200") && statuses.lines().count() == 1, "{statuses}");
    web1.output("! baton logs -g web --lines 1000 | grep -i 'EROFS\\|EACCES\\|failed to'");
}
