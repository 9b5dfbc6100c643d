//! Edits HAProxy backends that are written in many styles, and checks the result with a real
//! HAProxy.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command};

use baton_api::view::{BalancerServer, BalancerView};
use baton_balancer::haproxy_config::files::{SurroundingFiles, diff, restore_line_endings};
use baton_balancer::haproxy_config::{BackendEdit, HaProxyRequest, resolver};
use baton_files::text_file;
use baton_tests::haproxy::find;
use baton_tests::mesh::wait;
use baton_tests::ports::free_port;
use proptest::prelude::*;
use proptest::sample::select;

/// Ways to write the address `HOST:PORT`. Without a port, HAProxy takes that of the frontend.
const ADDRESSES: [&str; 9] = [
    "HOST:PORT",
    "\"HOST:PORT\"",
    "'HOST':PORT",
    "ipv4@HOST:PORT",
    "\"HOST:${SERVICE}\"",
    "\"HOST:$FROM_UNIT\"",
    "\"HOST:${UNSET-PORT}\"",
    "HOST",
    "HOST:+0",
];

const OPTIONS: [&str; 5] =
    ["", "check port PORT", "track checks/x", "maxconn 9\t# ours", "weight 7 cookie \"a b\""];

const HEADS: [&str; 4] = [
    "frontend f\n bind 127.0.0.3:PORT\n default_backend shop\nbackend shop\n",
    "frontend f\n bind \"127.0.0.3:${SERVICE}\"\n use_backend \"shop\" if { path /a }\nbackend \"shop\" # ours\n",
    "listen shop\n bind 127.0.0.3:PORT\n",
    "listen shop from base\n bind 127.0.0.3:PORT\n default-server inter 5s\n",
];

struct HaproxyProcess(Child);

impl Drop for HaproxyProcess {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Returns the backend, name, address and agent port of each server that has an agent-check.
fn agents_of(socket: &Path, haproxy: &mut HaproxyProcess) -> Vec<String> {
    let mut stream = wait("HAProxy answers", || {
        assert_eq!(haproxy.0.try_wait().unwrap(), None, "HAProxy refuses the file");
        UnixStream::connect(socket).ok()
    });
    let mut response = String::new();
    stream.write_all(b"show servers state\n").unwrap();
    stream.read_to_string(&mut response).unwrap();
    let rows = Vec::from_iter(
        response
            .lines()
            .skip(1)
            .map(|line| Vec::from_iter(line.trim_start_matches("# ").split(' '))),
    );
    let field = |row: &[&str], name| {
        (*row.get(rows[0].iter().position(|it| *it == name).unwrap()).unwrap_or(&"0")).to_owned()
    };
    let asking = rows.iter().skip(1).filter(|row| field(row, "srv_agent_state") != "0");
    asking
        .map(|row| {
            ["be_name", "srv_name", "srv_addr", "srv_agent_port"]
                .map(|name| field(row, name))
                .join(" ")
        })
        .collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn each_spelling_of_a_backend_gets_the_names_and_agents_of_the_nodes(
        head in select(&HEADS[..]),
        names in select(vec![["web1", "web2"], ["a", "b"], ["web2", "web1"], ["web0", "web1"]]),
        lines in [(select(&ADDRESSES[..]), select(&OPTIONS[..])), (select(&ADDRESSES[..]), select(&OPTIONS[..]))],
        (end, indent, comment) in (select(vec!["\n", "\r\n"]), select(vec!["  ", "\t"]), select(vec![&b""[..], b"# Gr\xf6\xdfe\n", b"# voil\xc3\xa0\n"])),
        has_second: bool,
    ) {
        let Some(program) = find() else { return Ok(()) };
        let (dir, port, hosts) = (tempfile::tempdir().unwrap(), free_port(), ["127.0.0.1", "127.0.0.2"]);
        let _services = hosts.map(|host| TcpListener::bind((host, port)).unwrap());
        let agents = hosts.map(|host| TcpListener::bind((host, 0)).unwrap());
        let node = |at: usize| BalancerServer {
            name: format!("web{}", at + 1),
            host: Some(hosts[at].to_owned()),
            port: Some(port),
            agent_port: Some(agents[at].local_addr().unwrap().port()),
            slot: Default::default(),
            state: None,
        };
        let view = BalancerView { group: "web".to_owned(), servers: vec![node(0), node(1)], ..BalancerView::default() };

        let [first, own, socket] = ["first.cfg", "own.cfg", "socket"].map(|name| dir.path().join(name));
        let earlier = format!("global\n stats socket {}\n max-spread-checks 1ms\n presetenv SERVICE {port}\n", socket.display());
        let mut text = format!("defaults base\n mode http\n timeout connect 5s\n timeout client 5s\n timeout server 5s\n{head}");
        for (at, (address, options)) in lines.iter().enumerate() {
            text += &format!("{indent}server {} {} {options}\n", names[at], address.replace("HOST", hosts[at]));
        }
        text += "backend checks\n server x 127.0.0.3 check port PORT\n";
        if has_second {
            text += &format!("backend api\n server second {}:PORT track shop/{}\n", hosts[1], names[1]);
        }
        let before = text_file::decode(comment) + &text.replace("PORT", &port.to_string()).replace('\n', end);
        let environment = [("FROM_UNIT".to_owned(), port.to_string())].into();
        let files = SurroundingFiles { earlier: vec![(first.clone(), earlier.clone())], later: Vec::new(), environment };
        let request = HaProxyRequest { group: "web".parse().unwrap(), backend: None, httpchk: None, http2: false, no_cookie: false, reload: None };
        let edit = BackendEdit { request: &request, files: &files, view: &view, groups: &[], lookup: &resolver() };
        let edited = edit.apply_to(&before).unwrap();
        let after = restore_line_endings(&before, &edited.text);
        prop_assert_eq!(edit.apply_to(&after).unwrap().text, edited.text);
        let others = |text: &str| Vec::from_iter(text.split_inclusive('\n').filter(|line| !line.contains("server ") || line.contains("server x")).map(text_file::encode));
        prop_assert_eq!(others(&after), others(&before));
        prop_assert_eq!(after.matches('\r').count(), before.matches('\r').count());
        prop_assert_eq!(diff(&before, &after).lines().count(), if has_second { 6 } else { 4 });

        std::fs::write(&first, earlier).unwrap();
        std::fs::write(&own, text_file::encode(&after)).unwrap();
        let mut command = Command::new(program);
        command.env("FROM_UNIT", port.to_string()).args(["-db", "-f"]).arg(first).arg("-f").arg(own);
        let mut haproxy = HaproxyProcess(command.spawn().unwrap());
        let row = |backend: &str, at: usize| format!("{backend} web{} {} {}", at + 1, hosts[at], node(at).agent_port.unwrap());
        let wanted = Vec::from_iter([row("shop", 0), row("shop", 1)].into_iter().chain(has_second.then(|| row("api", 1))));
        prop_assert_eq!(agents_of(&socket, &mut haproxy), wanted, "{}", after);
        for agent in agents {
            agent.set_nonblocking(true).unwrap();
            let (stream, _) = wait("HAProxy asks the agent", || agent.accept().ok());
            prop_assert_eq!(BufReader::new(stream).lines().next().unwrap().unwrap(), "web");
        }
    }
}
