//! A Node.js service whose clients keep WebSockets and an event stream open.

use baton_tests::client::LoadClient;
use baton_tests::guide::command;

use super::{deploy, start_mesh};

const GUIDE: &str = include_str!("../../../steps/drains.txt");

const RELEASE: &str = r#"
service = "chat"
[run]
command = ["node", "server.js", "${port}"]
[ready]
http = "http://127.0.0.1:${port}/"
"#;

/// Service that sends its version to each stream every second, and closes the streams at its stop
/// signal.
const SERVER: &str = r#"
const version = require("fs").readFileSync("VERSION", "utf8"), streams = new Set();
const server = require("http").createServer((request, response) => {
  if (request.url !== "/events") return request.resume().on("end", () => response.end(version));
  response.writeHead(200, { "Content-Type": "text/event-stream" });
  streams.add(response.on("close", () => streams.delete(response)));
});
const sockets = new (require("ws").Server)({ server });
setInterval(() => {
  sockets.clients.forEach((socket) => socket.send(version));
  streams.forEach((stream) => stream.write(`data: ${version}\n\n`));
}, 1000).unref();
process.on("SIGTERM", () => {
  sockets.clients.forEach((socket) => socket.close(1012));
  streams.forEach((stream) => stream.end());
  server.close(() => process.exit(0));
  setInterval(() => server.closeIdleConnections(), 100);
});
server.listen(process.argv[2]);
"#;

/// Five WebSockets and an event stream, which reconnect as browsers do. Each keeps its last message
/// in a file of its own.
const CLIENTS: &str = r#"
const fs = require("fs"), WebSocket = require("ws");
const heard = (name) => (text) => fs.writeFileSync(`/tmp/heard/${name}`, `${text}`.match(/v\d/)[0] + "\n");
const failed = (error) => fs.appendFileSync("/tmp/failures", `${error}\n`);
function socket(name) {
  new WebSocket("ws://lb1/").on("message", heard(name)).on("error", failed).on("close", (code) => {
    if (code !== 1012) failed(`closed with ${code}`);
    setTimeout(socket, 500, name);
  });
}
function events() {
  require("http").get("http://lb1/events", (stream) =>
    stream.on("data", heard("events")).on("error", failed).on("close", () => setTimeout(events, 500))).on("error", failed);
}
fs.mkdirSync("/tmp/heard");
fs.writeFileSync("/tmp/failures", "");
[1, 2, 3, 4, 5].forEach(socket);
events();
"#;

#[test]
fn websocket_service_deploys_restarts_and_rolls_back_without_a_failed_request() {
    let Some(lab) = start_mesh(&["web1", "web2", "lb1"], "") else { return };
    let (web1, balancer) = (&lab["web1"], &lab["lb1"]);
    web1.put_file("/root/build/baton.toml", RELEASE);
    web1.put_file("/root/build/server.js", SERVER);
    deploy(web1, "v1", 0);
    lab.start_balancer();
    balancer.put_file("/root/clients.js", CLIENTS);
    balancer
        .output("systemd-run --unit=clients --property=RuntimeMaxSec=900 node /root/clients.js");
    let wait_until_all_receive = |version: &str| {
        balancer.wait_for(&format!(
            "rm -f /tmp/heard/*; sleep 2; [ $(cat /tmp/heard/* | grep -c {version}) = 6 ]"
        ));
    };
    wait_until_all_receive("v1");

    let client = LoadClient::browse((balancer.address, 80).into(), 20);
    web1.put_file("/root/build/VERSION", "v2");
    // The drain timeout comes from the running release, so the first rollout still uses the
    // default.
    web1.put_file("/root/build/baton.toml", format!("{RELEASE}[drain]\ntimeout = '2s'\n"));
    web1.output("baton group set web --min-healthy 2s");
    let output = command(GUIDE, "baton deploy").run(&lab).assert_code(0).stdout;
    for expected in
        ["is draining: open connections get up to 30s", "still open after drain.timeout"]
    {
        assert!(output.contains(expected) && GUIDE.contains(expected), "{output}");
    }
    wait_until_all_receive("v2");
    eprintln!("{}", web1.output("baton restart -g web"));
    wait_until_all_receive("v2");
    eprintln!("{}", web1.output("baton rollback -g web"));
    wait_until_all_receive("v1");
    let served = client.finish_after(500);
    eprintln!("{served:?}");
    assert_eq!(served.failed, 0, "{served:?}");
    assert_eq!(balancer.output("cat /tmp/failures"), "");
}
