//! Configuration changes, and the restart that applies them.

use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;

use super::{PORT, baton, build, json, page, start, start_prober, web_servers};

/// Sets the variable `greeting` on each server, and restarts its daemon.
fn configure(lab: &Lab, greeting: &str) {
    for server in web_servers(lab) {
        let vars = format!(r#"vars = {{ port = "{PORT}", greeting = "{greeting}" }}"#);
        server.output(&format!("sed -i 's/^vars = .*/{vars}/' /etc/baton/node.toml"));
        server.output("systemctl restart baton");
    }
    wait("the mesh is whole", || {
        let status = json(&lab["web1"], "status")?;
        (status["connected"] == 3 && status["leader"].is_string()).then_some(())
    });
}

/// Returns the value with which a server's service runs.
fn greeting(server: &LabServer) -> String {
    let process = page(server, "/pid");
    server.output(&format!(r"tr '\0' '\n' </proc/{process}/environ | sed -n 's/^GREETING=//p'"))
}

#[test]
fn status_reports_a_changed_configuration_and_a_rolling_restart_applies_it() {
    let Some(lab) = start(&["web1", "web2", "web3"], "") else { return };
    configure(&lab, "hello");
    build(&lab, "v1", "[run.env]\nGREETING = '${greeting}'\n");
    baton(&lab, "deploy ./build -g web --version v1", 0);
    let outdated =
        || Some(json(&lab["web1"], "status")?["groups"][0]["outdated"].as_array()?.len());
    assert_eq!(outdated(), Some(0));
    configure(&lab, "good morning");
    wait("all are named", || outdated().filter(|count| *count == 3));
    let values = || web_servers(&lab).map(greeting).collect::<Vec<_>>();
    assert_eq!(values(), ["hello"; 3], "a daemon restarts no service");
    let prober = start_prober(&lab);
    baton(&lab, "restart -g web", 0);
    assert_eq!(prober.finish().max_down, 1);
    assert_eq!(values(), ["good morning"; 3]);
    wait("none is named", || outdated().filter(|count| *count == 0));
}
