//! A gRPC server with grpcio from PyPI.

use baton_tests::guide::{exact_steps, steps};

use super::{BAD_VERSION, start};

const GUIDE: &str = include_str!("../../../steps/applications/grpc.txt");

const PACKAGES: &str = "grpcio==1.68.1\ngrpcio-health-checking==1.68.1\nprotobuf==5.29.2\n";

const SERVER: &str = r#"
import concurrent.futures, os, time, grpc
from grpc_health.v1 import health, health_pb2_grpc
version, checker = open("VERSION", "rb").read(), health.HealthServicer()
server = grpc.server(concurrent.futures.ThreadPoolExecutor(8))
answer = grpc.unary_unary_rpc_method_handler(lambda request, context: time.sleep(0.05) or version)
server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler("shop.Orders", {"Version": answer})])
health_pb2_grpc.add_HealthServicer_to_server(checker, server)
checker.set("", "NOT_SERVING" if version == b"xx" else "SERVING")
server.add_insecure_port("0.0.0.0:" + os.environ["PORT"])
server.start()
server.wait_for_termination()
"#;

/// Calls over one channel, without any retry, and records each answer.
const CLIENT: &str = r#"
import time, grpc
call = grpc.insecure_channel("lb1:50051", [("grpc.enable_retries", 0)]).unary_unary("/shop.Orders/Version")
with open("/root/answers", "w", buffering=1) as answers:
    for _ in range(10000):
        try:
            print(call(b"", timeout=30).decode(), file=answers)
        except grpc.RpcError as error:
            print(error.code(), file=answers)
            time.sleep(0.05)
"#;

#[test]
fn grpc_fails_no_call_on_a_channel_that_outlives_three_rollouts() {
    let Some(lab) = start() else { return };
    let web1 = &lab["web1"];
    let download = "python3 -m venv ../venv && ../venv/bin/pip download --quiet";
    web1.fetch(&format!("{download} {}", PACKAGES.replace('\n', " ")), "/srv/wheels");
    web1.put_file("/etc/pip.conf", "[global]\nno-index = true\nfind-links = /srv/wheels\n");
    // The downloaded wheels are for this version of Python.
    let python = web1.output("python3 -V | grep -o '3[.][0-9]*' | head -n 1");
    if !web1.put_mirror(&[&format!("python={python}")]) {
        return;
    }
    web1.use_mirror();
    for (path, text) in [
        ("shop/.python-version", python.as_str()),
        ("shop/requirements.txt", PACKAGES),
        ("shop/server.py", SERVER),
        ("shop/VERSION", "v1"),
        ("client.py", CLIENT),
    ] {
        web1.put_file(&format!("/root/{path}"), text);
    }
    steps(GUIDE, "Set it up").iter().for_each(|step| step.follow(&lab, 0));
    web1.wait_for("baton group list -o json | grep '\"members\":2'");
    let [deploy, roll_back] = exact_steps(GUIDE, "Deploy");
    deploy.follow(&lab, 0);
    lab["lb1"].output("systemctl enable --now haproxy");
    steps(GUIDE, "Connect HAProxy").iter().for_each(|step| step.follow(&lab, 0));

    // gRPC's own resolver queries a DNS server first, and a lab has none.
    web1.output("systemd-run --unit client --setenv GRPC_DNS_RESOLVER=native --setenv PYTHONDONTWRITEBYTECODE=1 $(readlink -f /srv/shop/venv)/bin/python /root/client.py");
    web1.wait_for("test -s answers");
    web1.put_file("/root/shop/VERSION", BAD_VERSION);
    web1.output("echo 'deadline = \"15s\"' >>shop/baton.toml");
    let output = deploy.run(&lab).assert_code(3).stdout;
    assert!(output.contains("the health service says NOT_SERVING"), "{output}");
    web1.put_file("/root/shop/VERSION", "v2");
    web1.output("sed -i /^deadline/d shop/baton.toml");
    deploy.follow(&lab, 0);
    roll_back.follow(&lab, 0);
    eprintln!("{}", web1.output("systemctl stop client && sort answers | uniq -c"));
    assert_eq!(web1.output("sort -u answers"), "v1\nv2");
}
