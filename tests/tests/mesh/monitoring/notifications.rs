//! Notifications over each channel, from servers that all have the same destinations.

use std::process::{Child, Command, Stdio};
use std::time::Duration;

use baton_tests::binaries::{baton, run};
use baton_tests::guide::command;
use baton_tests::mesh::{TestMesh, wait};
use baton_tests::ports::free_port;
use baton_tests::skip::skip;
use baton_tests::tls_proxy::make_certificate;
use baton_tests::webhook_receiver::{RejectionRule, WebhookReceiver};

const NOTIFICATIONS: &str = include_str!("../../../steps/notifications.txt");

/// Mail server that prints the subject and text of each e-mail as one line. In the mode `login`, it
/// requires TLS and a password. As `relay`, it requires only TLS. As `broken`, it offers TLS
/// without a certificate.
const MAIL_SERVER: &str = "
import email, email.policy, ssl, sys, time
from aiosmtpd.controller import Controller
class Inbox:
    async def handle_DATA(self, server, session, envelope):
        mail = email.message_from_bytes(envelope.content, policy=email.policy.strict)
        print(envelope.rcpt_tos, mail['Subject'], repr(mail.get_content()), flush=True)
        return '250 OK'
tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
if sys.argv[2] != 'broken':
    tls.load_cert_chain('certificate', 'key')
Controller(Inbox(), hostname='127.0.0.1', port=int(sys.argv[1]), ready_timeout=60, tls_context=tls, require_starttls=sys.argv[2] != 'broken',
    auth_required=sys.argv[2] == 'login', auth_callback=lambda _, user, password: (user, password) == (b'baton', b'sesame')).start()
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

fn start_mail_server(mesh: &TestMesh, port: u16, kind: &str) -> Option<MailServer> {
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
    server.args(["-c", MAIL_SERVER, &port.to_string(), kind]).current_dir(mesh.dir());
    let server = MailServer(server.stdout(inbox).stderr(Stdio::null()).spawn().unwrap());
    wait("the mail server", || matching_lines(mesh, "inbox", "ready").pop());
    Some(server)
}

fn matching_lines(mesh: &TestMesh, file: &str, text: &str) -> Vec<String> {
    let all = std::fs::read_to_string(mesh.dir().join(file)).unwrap_or_default();
    all.lines().filter(|line| line.contains(text)).map(str::to_owned).collect()
}

fn restart(mesh: &mut TestMesh, at: usize) {
    let certificate = mesh.dir().join("certificate");
    mesh.kill_daemon(at);
    mesh.launch(at, Command::new(baton()).env("CURL_CA_BUNDLE", certificate).env("no_proxy", "*"));
}

#[test]
fn destinations_are_notified_once_and_miss_nothing_while_down() {
    let (mut mesh, port) = (TestMesh::start(3, "1"), free_port());
    let Some(_mail_server) = start_mail_server(&mesh, port, "login") else { return };
    let receiver = WebhookReceiver::start([127, 0, 0, 1].into());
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
    let trials = command(NOTIFICATIONS, "baton notify").run_in_mesh(&mesh).assert_code(0).stdout;
    assert_eq!(trials.matches(": sent").count(), 5, "{trials}");

    mesh.deploy("v1");
    let elections = |mesh: &TestMesh| {
        (1..=3).map(|n| matching_lines(mesh, &format!("n{n}/log"), "leader").len()).sum::<usize>()
    };
    let before = elections(&mesh);
    mesh.cli(0, &["deploy", &mesh.release("v2", "crash"), "-g", "web", "--version", "v2"])
        .assert_code(3);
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
    let mail = wait("the e-mail", || matching_lines(&mesh, "inbox", summary).pop());
    assert!(
        mail.starts_with("['ann@example.org', 'bob@example.org'] [test] web:")
            && mail.contains("KeyError"),
        "{mail}"
    );
    wait("the command", || {
        matching_lines(&mesh, "script", &format!("rolled-back [test] {summary}")).pop()
    });

    // All servers die with a notification that they could not send.
    receiver.set_down(true);
    mesh.cli(0, &["restart", "-g", "web"]).assert_code(0);
    wait("the doctor names the destination", || {
        mesh.cli(0, &["doctor"])
            .stdout
            .contains("notifications to hook fail: the server answers with status 502")
            .then_some(())
    });
    let sent = ["/hook", "/slack", "/teams"].map(|path| receiver.received(path, summary).len());
    let sent =
        [&sent[..], &["inbox", "script"].map(|file| matching_lines(&mesh, file, summary).len())]
            .concat();
    // A new leader may let a second server send.
    assert!(sent == [1; 5] || elections(&mesh) > before, "{sent:?}");
    assert_eq!(
        matching_lines(&mesh, "inbox", "has started"),
        [""; 0],
        "the e-mail is only for trouble"
    );
    (0..3).for_each(|at| mesh.kill_daemon(at));
    receiver.set_down(false);
    (0..3).for_each(|at| restart(&mut mesh, at));
    receiver.wait_for("/hook", "the restart of v1 has started");
    receiver.wait_for("/hook", "the restart of v1 is done");
}

#[test]
fn rejected_notification_does_not_block_later_ones() {
    let (mut mesh, receiver) =
        (TestMesh::start(1, "1"), WebhookReceiver::start([127, 0, 0, 1].into()));
    let (address, text) = (&receiver.address, "has started");
    let rule =
        |path, status, reason| RejectionRule { path, text, status, reason, retry_after: None };
    receiver.reject(rule("/slack", 400, "invalid_payload"));
    receiver.reject(rule("/failing", 500, "cannot POST /failing"));
    receiver.reject(RejectionRule { retry_after: Some(25), ..rule("/busy", 429, "rate_limited") });
    let table = |name| format!("[notifications.{name}]\nslack = '{address}/{name}'\n");
    mesh.add_config(0, &["slack", "failing", "busy"].map(table).concat());
    mesh.settle();
    mesh.deploy("v1");
    for path in ["/slack", "/failing", "/busy"] {
        receiver.wait_for(path, "is done");
    }
    assert_eq!(receiver.attempts("/slack", text).len(), 1);
    wait("further attempts", || (receiver.attempts("/failing", text).len() > 4).then_some(()));
    let [refused, accepted] = receiver.attempts("/busy", text)[..] else { panic!("two attempts") };
    assert!(accepted - refused >= Duration::from_secs(25));
    assert!(accepted < receiver.attempts("/busy", "is done")[0]);

    receiver.reject(RejectionRule { text: "", ..rule("/slack", 410, "channel_is_archived") });
    receiver.reject(RejectionRule { text: "", ..rule("/failing", 500, "cannot POST /failing") });
    let trials = mesh.cli(0, &["notify"]);
    let output = trials.stdout + &trials.stderr;
    assert!(
        output.contains("status 410 (channel_is_archived)") && !output.contains("POST"),
        "{output}"
    );
}

#[test]
fn mail_is_not_sent_in_plain_text_after_a_failed_starttls() {
    let (mut mesh, port) = (TestMesh::start(1, "1"), free_port());
    let mail = "[notifications.mail]\nemail = ['ann@example.org']\nfrom = 'baton@example.org'";
    mesh.add_config(0, &format!("{mail}\nsmtp = 'smtp://localhost:{port}'\n"));
    mesh.settle();
    for (kind, code) in [("relay", 0), ("broken", 1)] {
        let Some(_server) = start_mail_server(&mesh, port, kind) else { return };
        assert_eq!(mesh.cli(0, &["notify"]).code.min(1), code, "{kind}");
        if code == 0 {
            wait("the e-mail", || matching_lines(&mesh, "inbox", "is testing").pop());
        }
    }
}

#[test]
fn webhooks_respect_http_proxy_and_no_proxy() {
    let mut mesh = TestMesh::start(1, "1");
    let [proxy, far, near] = [1, 2, 3].map(|last| WebhookReceiver::start([127, 0, 0, last].into()));
    let table = |name, to: &WebhookReceiver| {
        format!("[notifications.{name}]\nwebhook = '{}/{name}'\n", to.address)
    };
    mesh.add_config(0, &(table("far", &far) + &table("near", &near)));
    mesh.kill_daemon(0);
    let variables = [("http_proxy", proxy.address.as_str()), ("no_proxy", "localhost,127.0.0.3")];
    mesh.launch(0, Command::new(baton()).envs(variables));
    mesh.settle();
    mesh.cli(0, &["notify"]).assert_code(0);
    let host = proxy.wait_for("/far", "is testing").headers["host"].clone();
    assert_eq!(format!("http://{}", host.to_str().unwrap()), far.address);
    near.wait_for("/near", "is testing");
    assert!(far.received("/far", "").is_empty() && proxy.received("/near", "").is_empty());
}
