//! Notifications over each channel, from servers that all have the same destinations.

use std::process::{Child, Command, Stdio};

use baton_tests::guide::command;
use baton_tests::mesh::{Mesh, wait};
use baton_tests::ports::free_port;
use baton_tests::programs::{baton, run};
use baton_tests::receiver::Receiver;
use baton_tests::skip::skip;
use baton_tests::tls_front::make_certificate;

const NOTIFICATIONS: &str = include_str!("../../../../docs/guide/notifications.md");

/// Mail server that requires TLS and a password. It writes the subject and the text of each e-mail as one line.
const MAIL_SERVER: &str = "
import email, email.policy, ssl, sys, time
from aiosmtpd.controller import Controller
class Inbox:
    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        print(envelope.rcpt_tos, mail['Subject'], repr(mail.get_content()), flush=True)
        return '250 OK'
tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
tls.load_cert_chain('certificate', 'key')
Controller(Inbox(), hostname='127.0.0.1', port=int(sys.argv[1]), ready_timeout=60, tls_context=tls, require_starttls=True,
    auth_required=True, auth_callback=lambda _, user, password: (user, password) == (b'baton', b'sesame')).start()
print('ready', flush=True)
time.sleep(600)
";

struct MailServer(Child);

impl Drop for MailServer {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn start_mail_server(mesh: &Mesh, port: u16) -> Option<MailServer> {
    if run(&mut mesh.shell(0, "/usr/bin/python3 -c 'import aiosmtpd' && command -v openssl")).code
        != 0
    {
        skip("python3-aiosmtpd or openssl is not installed");
        return None;
    }
    make_certificate("localhost", mesh.dir());
    std::fs::write(mesh.dir().join("password"), "sesame\n").unwrap();
    let inbox = std::fs::File::create(mesh.dir().join("inbox")).unwrap();
    let mut server = Command::new("/usr/bin/python3");
    server.args(["-c", MAIL_SERVER, &port.to_string()]).current_dir(mesh.dir());
    let server = MailServer(server.stdout(inbox).stderr(Stdio::null()).spawn().unwrap());
    wait("the mail server", || lines(mesh, "inbox", "ready").pop());
    Some(server)
}

fn lines(mesh: &Mesh, file: &str, text: &str) -> Vec<String> {
    let all = std::fs::read_to_string(mesh.dir().join(file)).unwrap_or_default();
    all.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

fn restart(mesh: &mut Mesh, at: usize) {
    let certificate = mesh.dir().join("certificate");
    mesh.kill(at);
    mesh.launch(at, Command::new(baton()).env("CURL_CA_BUNDLE", certificate).env("no_proxy", "*"));
}

#[test]
fn each_destination_hears_of_a_rollback_once_and_nothing_is_lost_while_it_is_down() {
    let (mut mesh, port) = (Mesh::start(3, "1"), free_port());
    let Some(_mail_server) = start_mail_server(&mesh, port) else { return };
    let receiver = Receiver::start([127, 0, 0, 1].into());
    let (address, dir) = (&receiver.address, mesh.dir().display().to_string());
    let destinations = format!(
        "[notifications.hook]\nwebhook = '{address}/hook'\nheaders = ['Authorization: Bearer sesame']\n\
         [notifications.slack]\nslack = '{address}/slack'\n\
         [notifications.teams]\nteams = '{address}/teams'\n\
         [notifications.mail]\nemail = ['ann@example.org', 'bob@example.org']\nfrom = 'baton@example.org'\n\
         smtp = 'smtp://localhost:{port}'\nuser = 'baton'\npassword_file = '{dir}/password'\nevents = ['trouble']\n\
         [notifications.script]\ncommand = ['sh', '-c', 'echo \"$BATON_EVENT $BATON_SUMMARY\" >>{dir}/script']\n"
    );
    for at in 0..3 {
        let path = mesh.data_dir(at).join("baton.toml");
        std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + &destinations).unwrap();
        restart(&mut mesh, at);
    }
    mesh.settle();
    let trials = command(NOTIFICATIONS, "baton notify").run_in(&mesh).code(0).stdout;
    assert_eq!(trials.matches(": sent").count(), 5, "{trials}");

    mesh.deploy("v1");
    let elections = |mesh: &Mesh| {
        (1..=3).map(|n| lines(mesh, &format!("n{n}/log"), "leader").len()).sum::<usize>()
    };
    let before = elections(&mesh);
    mesh.cli(0, &["deploy", &mesh.release("v2", "crash"), "-g", "web", "--version", "v2"]).code(3);
    let summary = "web: the rollout of v2 was rolled back to v1";
    let hook = receiver.wait_for("/hook", summary);
    assert_eq!((&hook.body["kind"], &hook.body["mesh"]), (&"rolled-back".into(), &"test".into()));
    assert_eq!(hook.headers["authorization"], "Bearer sesame");
    assert!(
        receiver.wait_for("/slack", summary).body["text"]
            .as_str()
            .unwrap()
            .contains("KeyError: DB_URL")
    );
    assert_eq!(
        receiver.wait_for("/teams", summary).body["attachments"][0]["content"]["type"],
        "AdaptiveCard"
    );
    let mail = wait("the e-mail", || lines(&mesh, "inbox", summary).pop());
    assert!(
        mail.starts_with("['ann@example.org', 'bob@example.org'] [test] web:")
            && mail.contains("KeyError"),
        "{mail}"
    );
    wait("the command", || lines(&mesh, "script", &format!("rolled-back [test] {summary}")).pop());

    // All servers die with a notification that they could not send.
    receiver.set_down(true);
    mesh.cli(0, &["restart", "-g", "web"]).code(0);
    wait("the doctor names the destination", || {
        mesh.cli(0, &["doctor"])
            .stdout
            .contains("notifications to hook fail: the server answers with status 502")
            .then_some(())
    });
    let sent = ["/hook", "/slack", "/teams"].map(|path| receiver.received(path, summary).len());
    let sent =
        [&sent[..], &["inbox", "script"].map(|file| lines(&mesh, file, summary).len())].concat();
    // A new leader may let a second server send.
    assert!(sent == [1; 5] || elections(&mesh) > before, "{sent:?}");
    assert_eq!(lines(&mesh, "inbox", "has started"), [""; 0], "the e-mail is only for trouble");
    (0..3).for_each(|at| mesh.kill(at));
    receiver.set_down(false);
    (0..3).for_each(|at| restart(&mut mesh, at));
    receiver.wait_for("/hook", "the restart of v1 has started");
    receiver.wait_for("/hook", "the restart of v1 is done");
}
