//! Servers that join a mesh with the default configuration, and the usual mistakes.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use baton_mesh::trust::token::JoinToken;
use baton_tests::binaries::{ExitOutput, baton, run, run_with_input};
use baton_tests::mesh::wait;
use baton_tests::namespace::Namespace;
use baton_tests::ports::free_port;
use serde_json::Value;

/// Server with a minimal configuration.
struct Server<'a> {
    dir: tempfile::TempDir,
    port: u16,
    namespace: Option<&'a Namespace>,
    daemon: Option<Child>,
}

impl<'a> Server<'a> {
    fn new(namespace: Option<&'a Namespace>) -> Self {
        let dir = tempfile::Builder::new().prefix("bt-").tempdir_in("/tmp").unwrap();
        Self { dir, port: free_port(), namespace, daemon: None }
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = match self.namespace {
            Some(namespace) => namespace.command(baton()),
            None => Command::new(baton()),
        };
        command.args(arguments).arg("--data-dir").arg(self.dir.path());
        command
    }

    fn cli(&self, arguments: &[&str]) -> ExitOutput {
        run(&mut self.command(arguments))
    }

    fn json(&self, command: &str) -> Option<Value> {
        let args: Vec<_> = command.split(' ').chain(["-o", "json"]).collect();
        let output = self.cli(&args);
        (output.code == 0).then(|| serde_json::from_str(&output.stdout).ok())?
    }

    /// Starts the daemon, which listens on every address.
    fn start(&mut self, name: &str) {
        let listen = format!("0.0.0.0:{}", self.port);
        let log = std::fs::File::create(self.dir.path().join("log")).unwrap();
        let mut command =
            self.command(&["daemon", "--name", name, "--listen", &listen, "--agent-check", "off"]);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        self.daemon = Some(command.spawn().unwrap());
    }

    fn join(&self, token: &str) -> ExitOutput {
        run_with_input(&mut self.command(&["join"]), token)
    }

    fn stop(&mut self) {
        if let Some(mut daemon) = self.daemon.take() {
            daemon.kill().unwrap();
            daemon.wait().unwrap();
        }
    }

    fn founder(namespace: Option<&'a Namespace>) -> Self {
        let mut founder = Self::new(namespace);
        founder.cli(&["init", "acme"]).assert_code(0);
        founder.start("web1");
        wait("the founder", || founder.json("status")?["node"].is_string().then_some(()));
        founder
    }

    fn log(&self) -> String {
        std::fs::read_to_string(self.dir.path().join("log")).unwrap()
    }
}

impl Drop for Server<'_> {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
fn default_token_has_an_address_that_other_machines_can_reach() {
    let Some(namespace) = Namespace::new() else { return };
    let founder = Server::founder(Some(&namespace));
    let token = founder.cli(&["token"]).assert_code(0).stdout;

    let mut second = Server::new(None);
    // The token as a Windows editor would save it: with a byte order mark, CRLF and a leading empty
    // line.
    second.join(&format!("\u{feff}\r\n{}\r\n", token.trim())).assert_code(0);
    second.start("web2");
    wait("both are members", || (founder.json("status")?["members"] == 2).then_some(()));
    let nodes = founder.json("server list").unwrap();
    let addresses = |at: usize| nodes[at]["addresses"].to_string();
    assert_eq!(
        nodes[0]["addresses"],
        serde_json::json!([format!("{}:{}", namespace.inside, founder.port)])
    );
    assert!(!addresses(1).contains("127.0.0.1"), "{nodes}");
}

#[test]
fn failed_join_is_explained_and_succeeds_with_a_new_token() {
    let founder = Server::founder(None);
    let nobody = format!("127.0.0.1:{}", free_port());
    let wrong = founder.cli(&["token", "--address", &nobody]).assert_code(0).stdout;

    let mut second = Server::new(None);
    second.join(&wrong).assert_code(0);
    second.start("web2");
    let sentence = format!("cannot reach {nobody}: connection refused");
    wait("the status names the address", || {
        second.cli(&["status"]).stdout.contains(&sentence).then_some(())
    });
    wait("the log does, too", || second.log().contains(&sentence).then_some(()));
    assert!(!second.log().contains('\u{1b}'), "a file gets no colors: {}", second.log());

    let expired = founder.cli(&["token", "--ttl", "0s"]).assert_code(0).stdout;
    std::thread::sleep(Duration::from_secs(2));
    second.stop();
    second.join(&expired).assert_code(0);
    second.start("web2");
    wait("the status says that the token has expired", || {
        second.cli(&["status"]).stdout.contains("has expired").then_some(())
    });

    let right = founder.cli(&["token"]).assert_code(0).stdout;
    let file = second.dir.path().join("token");
    std::fs::write(&file, &right).unwrap();
    second.stop();
    second.cli(&["join", "--token-file", file.to_str().unwrap()]).assert_code(0);
    second.start("web2");
    wait("both are members", || (founder.json("status")?["members"] == 2).then_some(()));
    wait("the second knows", || second.log().contains("member of the mesh").then_some(()));
    let again = second.join(&right).assert_code(2);
    assert!(again.stderr.contains("a member of mesh acme already"), "{}", again.stderr);
}

#[test]
fn server_that_has_left_is_told_how_to_join_again() {
    let founder = Server::founder(None);
    let mut second = Server::new(None);
    second.join(&founder.cli(&["token"]).assert_code(0).stdout).assert_code(0);
    second.start("web2");
    wait("the second knows", || second.json("status")?["node"].is_string().then_some(()));
    second.cli(&["leave"]).assert_code(0);
    wait("it has left", || second.json("status")?["has_left"].as_bool()?.then_some(()));

    let token = founder.cli(&["token"]).assert_code(0).stdout;
    let mesh = token.trim().parse::<JoinToken>().unwrap().mesh;
    let refusal = second.join(&token).assert_code(2).stderr;
    assert!(refusal.contains("has left its mesh"), "{refusal}");
    assert!(refusal.contains(&format!("join --instead-of {mesh}")), "{refusal}");
}
