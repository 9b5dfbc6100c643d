//! `baton top` in a real terminal.

use baton_tests::binaries::{find_installed, run};
use baton_tests::guide::command;
use baton_tests::mesh::{TestMesh, wait};

const MONITORING: &str = include_str!("../../../steps/monitoring.txt");

/// A tmux terminal with a private tmux server.
struct Terminal<'a>(&'a TestMesh);

impl Terminal<'_> {
    fn tmux(&self, args: &str) -> String {
        run(self.0.shell(0, &format!("tmux -u -S tmux {args}")).env("SHELL", "/bin/sh")).stdout
    }

    #[track_caller]
    fn wait_for_text(&self, text: &str) {
        wait(text, || self.tmux("capture-pane -p").replace('\n', " ").contains(text).then_some(()));
    }
}

impl Drop for Terminal<'_> {
    fn drop(&mut self) {
        eprintln!("{}", self.tmux("capture-pane -p"));
        self.tmux("kill-server");
    }
}

#[test]
fn top_follows_a_rollout_confirms_commands_and_restores_the_terminal() {
    let Some(_) = find_installed("tmux") else { return };
    let mesh = TestMesh::start(3, "1");
    mesh.deploy("v1");
    for (args, text) in
        [("baton status", "web: v1 on n1, n2, n3; the last rollout ended"), ("baton top", "n3 v1")]
    {
        wait(text, || {
            command(MONITORING, args)
                .run_in_mesh(&mesh)
                .assert_code(0)
                .stdout
                .contains(text)
                .then_some(())
        });
    }

    let terminal = Terminal(&mesh);
    terminal.tmux("new-session -d -x 100 -y 30 'stty -g >before; baton top; stty -g | cmp - before && echo restored; sleep 99'");
    terminal.wait_for_text("All is well");
    mesh.cli(0, &["group", "set", "web", "--stages", "30,100", "--soak", "1h"]).assert_code(0);
    mesh.cli(0, &["deploy", &mesh.release("v2", ""), "-g", "web", "--version", "v2", "--no-wait"])
        .assert_code(0);
    terminal
        .wait_for_text("1 of 3 done; stage 1 of 2; waiting for the end of the soak (--soak), in ");
    terminal.wait_for_text("0 restarts");
    terminal.tmux("send-keys a");
    terminal.wait_for_text("Abort the rollout of v2 on web?");
    terminal.tmux("send-keys x p y");
    terminal.wait_for_text("the rollout of v2 is paused");
    terminal.tmux("send-keys 4");
    terminal.wait_for_text("pause the rollout on web");
    terminal.tmux("send-keys q");
    terminal.wait_for_text("restored");
}
