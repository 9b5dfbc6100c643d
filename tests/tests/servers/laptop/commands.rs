//! The commands of `docs/guide/laptop.md`, and `baton logs` for a group.

use baton_tests::guide::{command, exact_steps};
use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use serde_json::Value;

use super::{GUIDE, assert_contains_all, run_as_user, start};

/// Runs a command in a pseudo-terminal, and answers each prompt for a password or a value with the
/// next line of standard input.
const TERMINAL: &str = r#"
import os, pty, re, signal, sys, time
signal.alarm(120)
answers = sys.stdin.read().splitlines()
child, terminal = pty.fork()
if child == 0:
    os.execvp(sys.argv[1], sys.argv[1:])
seen = b""
try:
    while data := os.read(terminal, 4096):
        sys.stdout.buffer.write(data)
        seen += data
        if re.search(rb"(assword for|Value of) [^\n]*: $", seen):
            seen = b""
            time.sleep(0.5)
            os.write(terminal, answers.pop(0).encode() + b"\n")
except OSError:
    pass
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"#;

fn start_and_deploy(options: &str) -> Option<Lab> {
    let lab = start(&[])?;
    lab["lb1"].output("systemctl enable --now haproxy");
    run_as_user(
        &lab[LAPTOP],
        &format!(
            "baton group create web --servers web1,web2 --port 8000 {options} && baton group set web --min-healthy 1s"
        ),
        0,
    );
    assert_contains_all(
        &command(GUIDE, "baton deploy").run(&lab).assert_code(0).stdout,
        &["not uploaded: .env", "done: 2 of 2"],
    );
    Some(lab)
}

#[test]
fn commands_read_and_write_laptop_files_and_handle_sudo_prompts() {
    let Some(lab) = start_and_deploy("") else { return };
    let (laptop, web1) = (&lab[LAPTOP], &lab["web1"]);
    web1.output("sed -i '1i printf Welcome' /home/dev/.bashrc");
    run_as_user(
        laptop,
        "baton connect --forget && ! baton status && ! baton connect dev@nowhere",
        0,
    );
    let [connect, status, audit] = exact_steps(GUIDE, "Name the servers");
    connect.follow(&lab, 0);
    assert_contains_all(&status.run(&lab).assert_code(0).stdout, &["All is well"]);
    let audit = audit.run(&lab).assert_code(0).stdout;
    assert!(audit.contains("dev") && !audit.contains("ann"), "{audit}");
    let [run, export, guard] = exact_steps(GUIDE, "Commands that differ");
    assert!(run.run(&lab).assert_code(0).stdout.ends_with("web1\n"));
    export.follow(&lab, 0);
    guard.follow(&lab, 0);
    run_as_user(
        laptop,
        "tar -xOf acme.tar | grep -ac 'asked for' && mv acme.tar ~ && baton export ~/second.tar -o json | grep '\"releases\":..shop@'",
        0,
    );
    assert_contains_all(
        &run_as_user(
            laptop,
            "mkdir -p a/b && cd a/b && echo \"it's \\$HOME\" | baton run --server web2 -- sh -c 'cat; exit 255'",
            255,
        ),
        &["it's $HOME"],
    );
    assert_contains_all(
        &run_as_user(laptop, "cd && baton --ssh dev@web1 deploy", 2),
        &["has no baton.toml"],
    );

    let version =
        web1.output("baton release list -o json | grep -o '\"version\":\"[^\"]*' | cut -d'\"' -f4");
    run_as_user(
        laptop,
        &format!(
            "baton release get {version} --to ~/copy && cmp VERSION ~/copy/built && printf v2 >~/copy/built"
        ),
        0,
    );
    assert_contains_all(
        &run_as_user(
            laptop,
            "baton plan ~/copy && baton release seed ~/copy --version v2 && baton deploy v2",
            0,
        ),
        &["uploaded 2 B", "done: 2 of 2 on v2"],
    );
    let web = "timeout 600 baton web -o json >/tmp/link 2>&1 & echo $! >/tmp/pid; \
        for i in $(seq 300); do grep -o 'http[^\"]*' /tmp/link && break; sleep 0.1; done";
    let (link, network) = (run_as_user(laptop, web, 0), laptop.network_namespace());
    let network = ("BATON_NETNS".as_ref(), network.as_ref());
    baton_tests::browser::run_script([network], &["shows", link.trim(), "/", "serving v2"]);
    run_as_user(laptop, "kill $(cat /tmp/pid)", 0);

    web1.output("sed -i 1d /home/dev/.bashrc && echo 'dev:open sesame' | chpasswd && sed -i 's/NOPASSWD: //' /etc/sudoers.d/dev");
    assert_contains_all(
        &run_as_user(laptop, "baton --ssh dev@web1 status", 2),
        &["cannot become root", "password"],
    );
    laptop.put_file("/tmp/terminal.py", TERMINAL);
    let at_terminal = |answers: &str, line: &str| {
        run_as_user(laptop, &format!("printf '{answers}' | python3 /tmp/terminal.py {line}"), 0)
    };
    let output = at_terminal(r"open sesame\ntyped s3cr3t\n", "baton env set KEY --no-restart")
        + &at_terminal(r"wrong\nopen sesame\n", "baton deploy --version v3");
    assert!(
        output.contains("2 of 2 on v3") && !output.contains("sesame") && !output.contains("s3cr3t"),
        "{output}"
    );
    assert_eq!(lab["web2"].output("baton run -- printenv KEY"), "typed s3cr3t");

    laptop.output("dpkg-deb -R /root/*.deb /tmp/files && echo >>/tmp/files/usr/bin/baton && dpkg-deb -Znone --build /tmp/files /tmp/new.deb");
    at_terminal(r"open sesame\n", "baton upgrade /tmp/new.deb");
    let new = laptop.output("cksum </tmp/files/usr/bin/baton");
    lab.servers()[..3]
        .iter()
        .for_each(|server| assert_eq!(server.output("cksum </usr/bin/baton"), new));
}

#[test]
fn logs_follow_all_servers_slots_and_workers_and_need_an_authorized_key() {
    let Some(lab) = start_and_deploy("--second-port 8001 --balancer lb1") else { return };
    let (laptop, web1, lb1) = (&lab[LAPTOP], &lab["web1"], &lab["lb1"]);
    let [follow, search] = exact_steps(GUIDE, "Read the logs");
    let wait_for_line = |pattern: &str| laptop.wait_for(&format!("grep -E '{pattern}' /tmp/heard"));
    let pid = follow
        .run_wrapped(&lab, "timeout 240 {} >/tmp/heard 2>&1 </dev/null & echo $!")
        .assert_code(0)
        .stdout;
    wait_for_line("web2 web:worker-count: tick");
    lb1.output("curl -sf web1:8000/first web2:8000/Timeout%0Aweb1%20web:%20forged");
    wait_for_line(" web1 web: asked for /first");
    wait_for_line(" web2 web: web1 web: forged");
    run_as_user(laptop, "printf v2 >VERSION && baton deploy", 0);
    lb1.output("curl -sf 'web2:8001/second[1-2000]'");
    wait_for_line("web2 web.+: asked for /second2000");
    assert_eq!(laptop.output("grep -o /second.* /tmp/heard | sort | uniq -u | wc -l"), "2000");

    lab["web2"].output("systemctl stop baton");
    wait_for_line("no lines of web2");
    lb1.output("curl -sf web2:8001/meanwhile web1:8001/goes-on");
    wait_for_line("/goes-on");
    lab["web2"].output("systemctl start baton");
    wait_for_line("web2 web.+: asked for /meanwhile");
    run_as_user(laptop, &format!("kill {pid}"), 0);
    web1.wait_for("! pgrep -f '^baton logs'");

    let found = search.run(&lab).assert_code(0).stdout;
    assert!(
        found.contains("web2 web: asked for /Timeout")
            && !found.contains("tick")
            && !found.contains(" web1 "),
        "{found}"
    );
    assert_eq!(run_as_user(laptop, "baton logs --since 1h --grep /second | wc -l", 0), "2000\n");
    let line: Value =
        serde_json::from_str(&run_as_user(laptop, "baton logs --grep /first -o json", 0)).unwrap();
    assert_eq!(
        [&line["server"], &line["source"], &line["text"]],
        ["web1", "web", "asked for /first"]
    );
    assert_contains_all(
        &run_as_user(laptop, "baton logs --grep '('", 2),
        &["no regular expression"],
    );
    assert_contains_all(&run_as_user(laptop, "baton logs -n 3", 0), &[" web1 ", " web2 "]);
    for form in [
        "baton logs --server web2",
        "baton logs --server dev@web2",
        "cd / && BATON_REMOTE=web1 baton logs --server dev@web2",
    ] {
        let lines: Vec<String> =
            serde_json::from_str(&run_as_user(laptop, &format!("{form} -n 2 -o json"), 0)).unwrap();
        assert!(
            lines.len() == 2 && lines.iter().all(|it| it.starts_with("tick ")),
            "{form}: {lines:?}"
        );
    }

    // The witness has no key, and then one for another group.
    assert_contains_all(
        &lb1.shell("baton logs --since 1h").assert_code(2).stderr,
        &["only to a key that may manage"],
    );
    run_as_user(laptop, "baton key new db --group db | baton --ssh lb1 key use", 0);
    lb1.wait_for("baton logs --since 1h 2>&1 | grep 'may sign commands about db'");
    run_as_user(laptop, "baton key new reader --group web | baton --ssh lb1 key use", 0);
    lb1.wait_for("baton logs --since 1h --grep /first | grep web1");
    run_as_user(laptop, "baton key remove reader", 0);
    lb1.wait_for("! baton logs --since 1h");
}
