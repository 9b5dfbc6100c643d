//! Maintenance of booted servers behind HAProxy, and of the witness, under load.

use baton_tests::client::Client;
use baton_tests::lab::{Lab, Server};
use baton_tests::mesh::wait;

const SHOP: &str = r#"
def application(environ, start_response):
    start_response("200 OK", [("Content-Type", "text/plain")])
    return [b"shop"]
"#;

const RELEASE: &str = "service = \"shop\"\n\
    [run]\ncommand = [\"gunicorn\", \"--bind\", \"0.0.0.0:${port}\", \"shop\"]\n\
    [ready]\nhttp = \"http://127.0.0.1:${port}/\"\n";

const FRONTEND: &str = "\nfrontend web\n    bind :80\n    default_backend web\n";

/// Unit that the package's timer starts.
const REBOOT: &str = include_str!("../../../debian/baton-reboot.service");

/// Time at which a command under guard began and ended, in seconds.
type Span = (f64, f64);

fn set_up(lab: &Lab) {
    lab.install_baton();
    for server in ["web1", "web2"].map(|name| &lab[name]) {
        server.put_file("/etc/baton/node.toml", "[groups.web]\nvars = { port = \"8000\" }\n");
        server.put_file("/etc/systemd/system/baton-reboot.service", REBOOT);
    }
    lab["lb1"].put_file("/etc/baton/node.toml", "[balancer]\ngroups = [\"web\"]\n");
    lab["lb1"].put_file("/tmp/web.cfg", FRONTEND);
    lab["lb1"].shell("systemctl enable --now haproxy").code(0);
    lab.form_mesh();
    lab["web1"].put_file("/root/build/shop.py", SHOP);
    lab["web1"].put_file("/root/build/baton.toml", RELEASE);
    lab["web1"].shell("baton group set web --min-healthy 2s").code(0);
    lab["web1"].shell("baton deploy /root/build -g web --version v1").code(0);
    lab["lb1"].shell("cat /tmp/web.cfg >>/etc/haproxy/haproxy.cfg").code(0);
    lab["lb1"].shell("baton lb haproxy -g web --apply /etc/haproxy/haproxy.cfg").code(0);
    // The witness gives an order while both other servers reboot.
    let key = lab["web1"].shell("baton credential new lb1 --group web").code(0).stdout;
    lab["lb1"].put_file("/root/key", key);
    lab["lb1"].shell("baton credential use </root/key").code(0);
}

/// Runs `script` under guard on a server, and returns when it ran.
fn guarded(lab: &Lab, server: &str, script: &str) -> Span {
    let script = format!("date +%s.%N; {script}; date +%s.%N");
    let ended = lab[server].shell(&format!("baton guard -- sh -c '{script}'")).code(0);
    let times: Vec<f64> = ended.stdout.lines().filter_map(|line| line.parse().ok()).collect();
    let [begun, ended] = times[..] else { panic!("{times:?}") };
    (begun, ended)
}

#[test]
fn servers_and_their_witness_are_out_one_at_a_time_and_no_request_fails() {
    let Some(lab) = Lab::shared() else { return };
    set_up(&lab);
    commands_at_once(&lab);
    reboots_during_a_rollout(&lab);
}

fn commands_at_once(lab: &Lab) {
    let client = Client::browse((lab["lb1"].address, 80).into(), 50);
    let work = [
        ("web1", "pkill gunicorn; sleep 1"),
        ("web2", "pkill gunicorn; sleep 1"),
        ("lb1", "sleep 1"),
    ];
    let mut spans = std::thread::scope(|scope| {
        let guarded = |(server, script)| scope.spawn(move || guarded(lab, server, script));
        let all = work.map(guarded);
        all.map(|thread| thread.join().unwrap())
    });
    let served = client.finish();
    spans.sort_by(|a, b| a.0.total_cmp(&b.0));
    assert!(spans.windows(2).all(|pair| pair[0].1 < pair[1].0), "they overlap: {spans:?}");
    assert!(served.requests > 100, "{served:?} is no load");
    assert_eq!(served.failed, 0, "{served:?}");
}

/// Both servers need a reboot while a rollout restarts their services.
fn reboots_during_a_rollout(lab: &Lab) {
    let servers = ["web1", "web2"].map(|name| &lab[name]);
    let boots = || servers.map(Server::boot);
    let before = boots();
    lab["web1"].shell("baton seed /root/build --version v2").code(0);
    let client = Client::browse((lab["lb1"].address, 80).into(), 50);
    std::thread::scope(|scope| {
        let deployed = scope.spawn(|| lab["lb1"].shell("baton deploy v2 -g web"));
        for server in servers {
            let order = "systemctl daemon-reload && systemctl start --no-block baton-reboot";
            server.shell(&format!("touch /run/reboot-required && {order}")).code(0);
        }
        let permits = || {
            let permits = lab["lb1"].shell("baton permits -o json").code(0).stdout;
            let permits: Vec<serde_json::Value> = serde_json::from_str(&permits).unwrap();
            assert!(permits.len() <= 1, "{permits:?}");
            permits.len()
        };
        for count in 1..=2 {
            wait("the next server has booted", || {
                let is_new = |(now, before): &(&Option<u32>, &_)| now.is_some() && now != before;
                let booted = boots().iter().zip(&before).filter(is_new).count();
                (permits() <= 1 && booted >= count).then_some(())
            });
        }
        wait("all servers are in service", || (permits() == 0).then_some(()));
        deployed.join().unwrap().code(0);
    });
    let served = client.finish();
    assert!(served.requests > 100, "{served:?} is no load");
    assert_eq!(served.failed, 0, "{served:?}");
}
