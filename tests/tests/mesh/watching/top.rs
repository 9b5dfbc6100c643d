//! `baton top` in a real terminal.

use baton_tests::guide::command;
use baton_tests::mesh::{Mesh, wait};
use baton_tests::programs::{installed, run};

const MONITORING: &str = include_str!("../../../steps/monitoring.txt");

/// Terminal of tmux, with a server of its own.
struct Terminal<'a>(&'a Mesh);

impl Terminal<'_> {
    fn tmux(&self, words: &str) -> String {
        run(self.0.shell(0, &format!("tmux -u -S tmux {words}")).env("SHELL", "/bin/sh")).stdout
    }

    #[track_caller]
    fn shows(&self, text: &str) {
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
fn top_follows_a_rollout_asks_before_an_order_and_restores_the_terminal() {
    let Some(_) = installed("tmux") else { return };
    let mesh = Mesh::start(3, "1");
    mesh.deploy("v1");
    for (words, text) in
        [("baton status", "web: v1 on n1, n2, n3; the last rollout ended"), ("baton top", "n3 v1")]
    {
        wait(text, || {
            command(MONITORING, words).run_in(&mesh).code(0).stdout.contains(text).then_some(())
        });
    }

    let terminal = Terminal(&mesh);
    terminal.tmux("new-session -d -x 100 -y 30 'stty -g >before; baton top; stty -g | cmp - before && echo restored; sleep 99'");
    terminal.shows("All is well");
    mesh.cli(0, &["group", "set", "web", "--stages", "30,100", "--soak", "1h"]).code(0);
    mesh.cli(0, &["deploy", &mesh.release("v2", ""), "-g", "web", "--version", "v2", "--no-wait"])
        .code(0);
    terminal.shows("1 of 3 done; stage 1 of 2; waits for the end of the soak, in ");
    terminal.shows("0 restarts");
    terminal.tmux("send-keys a");
    terminal.shows("Abort the rollout of v2 on web?");
    terminal.tmux("send-keys x p y");
    terminal.shows("the rollout of v2 is paused");
    terminal.tmux("send-keys 4");
    terminal.shows("pause the rollout on web");
    terminal.tmux("send-keys q");
    terminal.shows("restored");
}
