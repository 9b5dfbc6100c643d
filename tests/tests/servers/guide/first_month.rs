//! The guide's pages on a single server, on a database and its dumps, and on teams.

use baton_tests::lab::laptop::{LAPTOP, PROJECT};
use baton_tests::lab::{Lab, LabImage};
use baton_tests::package::uncompressed_package;

use super::{PageReader, distinct_responses, start_shop};
use crate::groups::run_on_laptop;
use crate::provisioning::start_bare_servers;
use crate::shop::wait_until;

/// Service whose front page lists the tables of its database, and the orders.
const ORDERS: &str = r#"import http.server, os, subprocess, sys
class Page(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        query = "select relname from pg_stat_user_tables union select item from orders order by 1"
        psql = ["psql", os.environ.get("DATABASE_URL", ""), "-Atc", query]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(subprocess.run(psql, capture_output=True).stdout if self.path == "/" else b"")
http.server.HTTPServer(("", int(sys.argv[1])), Page).serve_forever()"#;

const ORDERS_RELEASE: &str = "service = 'shop'\n[run]\ncommand = ['python3', 'shop.py', '${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/health'\n";

#[test]
fn one_bare_server_gets_a_site_an_update_and_a_rollback_without_a_failed_request() {
    let Some(lab) = start_bare_servers(&["web1"], "web1") else { return };
    // The server gets Python as a dependency of certbot.
    lab[LAPTOP].put_in_project("Procfile", "web: python3 -m http.server --directory pages $PORT\n");
    lab[LAPTOP].put_in_project("pages/index.html", "v1");
    let mut reader = PageReader::new(&lab, "one-server");
    reader.run_through("baton deploy");
    lab[LAPTOP].output(
        r"systemd-run --unit=visitors -p RuntimeMaxSec=300 -p StandardOutput=append:/tmp/statuses \
        sh -c 'while sleep 0.2; do curl -s -m 30 -o /dev/null -w %{http_code}\\n https://shop.example/; done'",
    );
    lab[LAPTOP].put_in_project("pages/index.html", "v2");
    reader.run_through("baton deploy");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
    reader.run_through("baton rollback");
    assert_eq!(distinct_responses(&lab, "shop.example"), "v1");
    assert_eq!(lab[LAPTOP].output("systemctl stop visitors; sort -u /tmp/statuses"), "200");
}

/// Starts bare servers, on which the group `web` waits for its database.
fn start_shop_without_database() -> Option<Lab> {
    let mut lab = Lab::start_with(LabImage::SupportHost, [LAPTOP])?;
    lab.switch_to(LabImage::Bare).and_then(|()| lab.add(["web1", "lb1"])).unwrap();
    let laptop = lab.set_up_laptop(&uncompressed_package());
    lab.start_apt_mirror(laptop, &["nginx", "postgresql", "python3"]);
    lab["web1"].output("apt-get update && apt-get install -y python3 postgresql-client");
    laptop.put_in_project("shop.py", ORDERS);
    laptop.put_in_project("baton.toml", ORDERS_RELEASE);
    run_on_laptop(
        &lab,
        "mkdir ../dump && baton init acme --with dev@web1 --witness dev@lb1 &&
        baton group create web --servers web1 --port 8000 --second-port 8001 --balancer lb1 --yes &&
        baton group set web --min-healthy 1s && baton deploy",
        0,
    );
    Some(lab)
}

#[test]
fn scheduled_dump_restores_the_database_and_a_truncated_dump_changes_nothing() {
    let Some(lab) = start_shop_without_database() else { return };
    let sql = |text: &str| {
        run_on_laptop(
            &lab,
            &format!(r#"baton run -g web -- sh -c 'psql "$DATABASE_URL" -c "$0"' "{text}""#),
            0,
        )
    };
    let page = || lab[LAPTOP].output("curl -sf lb1 | xargs");
    let mut reader = PageReader::new(&lab, "postgresql");
    reader
        .advance_to("createuser")
        .run_with_input(&lab, "s3cr3t-word\ns3cr3t-word\n")
        .assert_code(0);
    reader
        .advance_to("DATABASE_URL")
        .run_with_input(&lab, "postgresql://shop:s3cr3t-word@lb1/shop")
        .assert_code(0);
    sql("create table orders (item text primary key); insert into orders values ('apple')");
    reader.advance_to("PGPASSWORD").run_with_input(&lab, "s3cr3t-word").assert_code(0);
    reader.run_through("cat dumps/latest");
    run_on_laptop(&lab, "! baton run -g web -- cat /var/lib/baton-groups/dump/dumps/latest", 0);

    sql("insert into orders values ('banana')");
    run_on_laptop(
        &lab,
        "sed -i 's/30 2 /* * /' ../dump/baton.toml && baton deploy ../dump -g dump",
        0,
    );
    wait_until(150, "a dump by the job", || {
        run_on_laptop(&lab, "baton job show nightly -g dump", 0).contains("succeeded")
    });
    run_on_laptop(&lab, "baton group set dump --jobs off", 0);
    sql("delete from orders; create table later (item text references orders)");
    assert_eq!(page(), "later orders");

    let cut = "baton run -g dump -- sh -c 'head -c -40 dumps/latest >dumps/cut; sh restore.sh cut'";
    run_on_laptop(&lab, cut, 1);
    assert_eq!(page(), "later orders");
    reader.run_through("--end");
    assert_eq!(page(), "apple banana orders");
    reader.run_through("copy.dump");
    run_on_laptop(&lab, "baton run -g dump -- sh restore.sh copy.dump", 0);
    assert_eq!(page(), "apple orders");

    lab["lb1"].output("systemctl stop postgresql");
    wait_until(90, "the problem of the stopped database", || {
        lab["web1"].output("baton status").contains("lb1:5432 - no response")
    });
}

#[test]
fn colleagues_deploy_with_a_login_or_a_key_until_they_leave() {
    let Some(lab) = start_shop(&["colleague"]) else { return };
    let (laptop, colleague) = (&lab[LAPTOP], &lab["colleague"]);
    colleague.install_package(&uncompressed_package());
    colleague.output("mkdir -p ~/shop ~/.ssh && ssh-keygen -qt ed25519 -N '' -f ~/.ssh/id_ed25519");
    colleague.put_file("/root/.ssh/known_hosts", laptop.output("cat /home/ann/.ssh/known_hosts"));
    laptop.put_file("/home/ann/dev2.pub", colleague.output("cat ~/.ssh/id_ed25519.pub"));
    for name in ["shop.js", "baton.toml"] {
        let text = laptop.output(&format!("cat {PROJECT}/{name}"));
        colleague.put_file(&format!("/root/shop/{name}"), text);
    }
    let mut reader = PageReader::new(&lab, "team");
    reader.advance_to("baton connect").run_wrapped(&lab, "cd ~/shop && {}").assert_code(0);
    let with_login = reader.advance_to("baton deploy");
    with_login.run_wrapped(&lab, "cd ~/shop && printf v2 >VERSION && {}").assert_code(0);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v2");
    assert!(run_on_laptop(&lab, "baton audit", 0).contains("dev2"));

    let with_key = reader.advance_to("BATON_KEY");
    colleague.put_file("/root/dev3.key", laptop.output("cat /home/ann/dev3.key"));
    with_key.run_wrapped(&lab, "cd ~/shop && printf v3 >VERSION && {}").assert_code(0);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v3");

    run_on_laptop(&lab, "printf v3 >VERSION && git commit -qam v3", 0);
    reader.run_through("baton deploy");
    for step in [with_login, with_key] {
        assert_ne!(step.run_wrapped(&lab, "cd ~/shop && printf v4 >VERSION && {}").code, 0);
    }
    assert_ne!(colleague.shell("ssh -o BatchMode=yes dev2@web1 true").code, 0);
    assert_eq!(distinct_responses(&lab, "shop.example"), "v3");
    wait_until(120, "a status without problems", || {
        laptop.run_as_user("baton status --check").code == 0
    });
}
