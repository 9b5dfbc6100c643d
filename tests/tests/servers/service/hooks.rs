//! Hooks: commands that the admin configures to run at each step of a restart.

use baton_tests::mesh::wait;

use super::{SCRATCH_DIR, assert_version, baton, build, deploy, json, page, start};

const DRAIN: &str = "[drain]\ntimeout = '20s'\n";

#[test]
fn hooks_run_at_each_step_and_a_failing_hook_blocks_its_step() {
    let Some(lab) = start(&["web1", "web2"], "") else { return };
    let server = &lab["web2"];
    deploy(&lab, "v1", DRAIN, 0);
    // Each hook notes its call, and then runs the file with its name, if there is one.
    let script = format!(
        "cd {SCRATCH_DIR}; echo $BATON_HOOK $BATON_NODE $BATON_GROUP $BATON_VERSION $(cat $BATON_RELEASE_DIR/VERSION) >>calls; \
         [ ! -e $BATON_HOOK ] || . ./$BATON_HOOK"
    );
    let hooks = ["before_drain", "before_start", "after_ready"]
        .map(|hook| format!("{hook} = ['sh', '-c', '{script}']\n"));
    server
        .put_file("/tmp/hooks", format!("[groups.web.hooks]\ntimeout = '10s'\n{}", hooks.concat()));
    server.output("cat /tmp/hooks >>/etc/baton/node.toml && systemctl restart baton");
    server.wait_for(&format!("test -e {SCRATCH_DIR}/calls"));
    let set = |hook: &str, script: &str| server.put_file(&format!("{SCRATCH_DIR}/{hook}"), script);

    set("after_ready", "[ $BATON_VERSION = v1 ] || { echo hello; echo no route; exit 7; }");
    build(&lab, "v2", DRAIN);
    baton(&lab, "deploy ./build -g web --version v2 --no-wait", 0);
    wait("the rollout names the hook that blocks it", || {
        let view = json(&lab["web1"], "rollout show -g web")?;
        let reason = view["reason"].as_str().filter(|_| view["phase"] == "blocked")?;
        reason.contains("the hook after_ready failed: exit code 7: hello | no route").then_some(())
    });
    server.wait_for("journalctl --unit baton | grep 'output=.hello'");
    set("after_ready", "");
    baton(&lab, "rollout show -g web --wait", 0);
    let calls = server.shell(&format!("cat {SCRATCH_DIR}/calls")).stdout;
    let restart = "after_ready web2 web v1 v1\nbefore_drain web2 web v1 v1\nbefore_start web2 web v2 v2\nafter_ready web2 web v2 v2\n";
    assert!(calls.contains(restart), "{calls}");

    set("before_start", "[ $BATON_VERSION = v2 ]");
    let output = deploy(&lab, "v3", DRAIN, 3);
    assert!(output.contains("the hook before_start failed: exit code 1"), "{output}");

    let process = page(server, "/pid");
    set("before_drain", "sleep 60");
    let output = deploy(&lab, "v4", DRAIN, 3);
    assert!(output.contains("the hook before_drain failed: killed after 10s"), "{output}");
    assert_eq!(page(server, "/pid"), process, "the service was stopped");
    assert_version(&lab, "v2");
}
