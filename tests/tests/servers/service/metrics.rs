//! Metrics of the daemon, as Prometheus reads them.

use super::{baton, build, deploy, start};

#[test]
fn the_metrics_show_how_the_last_rollout_has_ended() {
    let Some(lab) = start(&["web1"], "") else { return };
    let shows = |state: &str| {
        let present = r#"sed -n 's/^baton_rollout_state.*state="\([^"]*\)".* 1$/\1/p'"#;
        let states = format!("curl --silent localhost:7403/metrics | {present}");
        lab["web1"].wait_for(&format!(r#"test "$({states})" = {state}"#));
    };
    deploy(&lab, "v1", "", 0);
    shows("done");
    build(&lab, "v2", "");
    lab["web1"].put_file("/root/build/MODE", "crash");
    baton(&lab, "deploy ./build -g web --version v2", 3);
    shows("rolled-back");
}
