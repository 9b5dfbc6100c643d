//! Tests of the `baton.toml` parser: the accepted spellings, and the error messages for invalid
//! files.

use super::*;
use crate::template::TemplateError;

const MINIMAL: &str = "[run]\ncommand = ['bin/web']\n[ready]\ntcp = '127.0.0.1:80'\n";

fn parse_error(text: &str) -> String {
    parse(text).unwrap_err().to_string()
}

#[test]
fn minimal_file_has_sane_defaults() {
    let file = parse(MINIMAL).unwrap();
    let spec = file.spec.unwrap();
    assert_eq!(file.service, None);
    assert_eq!((spec.run.signal(), spec.run.stop_timeout.as_secs()), (15, 10));
    let ready = &spec.ready;
    let seconds = [ready.interval, ready.timeout, ready.deadline].map(|d| d.as_secs());
    assert_eq!(seconds, [1, 2, 60]);
    assert_eq!(spec.drain.timeout.as_secs(), 30);
    assert!(spec.drain.balancer_delay.is_zero());
    assert_eq!(parse("service = 'web'").unwrap().spec, None);
}

#[test]
fn a_probe_with_a_wrong_port_is_refused() {
    let with = |probe: &str| parse(&format!("[ready]\n{probe}"));
    for port in ["$port", "$PORT", "{port}", "80000", "0", "", "8o"] {
        for probe in [format!("http = 'http://[::1]:{port}/a'"), format!("tcp = 'a:{port}'")] {
            let reason = with(&probe).unwrap_err().to_string();
            assert!(reason.ends_with("write ${port}"), "{probe}: {reason}");
        }
    }
    for host in ["a", "a:81", "[::1]", "[::1]:${port}", "ann:pw@a", "${address}", "a?b=c:d"] {
        with(&format!("http = 'http://{host}/at:noon'")).unwrap();
    }
    with("tcp = '::1:80'").unwrap();
}

#[test]
fn every_key_is_read() {
    let text = r#"
            service = "web"
            [run]
            command = ["bin/web", "--port", "${port}"]
            env = { A = "${a}", HOME = "$${HOME}" }
            stop_signal = "INT"
            stop_timeout = "1m"
            [ready]
            http = "http://127.0.0.1:${port}/ready"
            interval = "250ms"
            timeout = "3s"
            deadline = "2m"
            [drain]
            listen = "0.0.0.0:${port}"
            timeout = "0s"
            balancer_delay = "5s"
        "#;
    let file = parse(text).unwrap();
    assert_eq!(file.service.unwrap().as_str(), "web");
    let spec = file.spec.unwrap();
    assert_eq!(variables(&spec), ["a", "port"].map(String::from).into());
    let vars = [("port", "81"), ("a", "b")].map(|(k, v)| (k.to_owned(), v.to_owned())).into();
    let spec = fill(&spec, &vars).unwrap();
    assert_eq!(spec.run.command, ["bin/web", "--port", "81"]);
    assert_eq!((spec.run.signal(), spec.run.stop_timeout.as_secs()), (2, 60));
    assert_eq!((spec.run.env["A"].as_str(), spec.run.env["HOME"].as_str()), ("b", "${HOME}"));
    assert_eq!(spec.ready.probe, ReadinessProbe::Http("http://127.0.0.1:81/ready".into()));
    assert_eq!(spec.ready.interval, Duration::from_millis(250));
    assert_eq!(spec.drain.listen.as_deref(), Some("0.0.0.0:81"));
    assert_eq!((spec.drain.timeout, spec.drain.balancer_delay.as_secs()), (Duration::ZERO, 5));
}

/// A balancer on another machine connects to the server's own address, not to loopback.
#[test]
fn connections_to_the_services_port_are_counted_at_every_address() {
    let listen = |text: &str| parse(text).unwrap().spec.unwrap().drain.listen;
    let by_variable = MINIMAL.replace(":80", ":${port}");
    assert_eq!(listen(&by_variable).as_deref(), Some("0.0.0.0:${port}"));
    assert_eq!(listen(MINIMAL), None);
}

#[test]
fn huge_durations_and_unsafe_urls_are_rejected() {
    let message = parse_error(&format!("{MINIMAL}interval = '99999999999s'"));
    assert_eq!(message, "ready.interval: must be at most 365d");
    let http = |url: &str| MINIMAL.replace("tcp = '127.0.0.1:80'", &format!("http = \"{url}\""));
    for bad in ["ftp://a/", "http://a/\\n  server evil 10.0.0.9:80", "http://a/x y", "http://a/#x"]
    {
        assert!(parse_error(&http(bad)).contains("a URI that starts with http://"), "{bad}");
    }
    let spec = parse(&http("http://a/${path}")).unwrap().spec.unwrap();
    let filled = |path: &str| fill(&spec, &[("path".to_owned(), path.to_owned())].into());
    assert!(filled("ready?full=1").is_ok());
    assert!(filled("x\n").is_err());
}

#[test]
fn a_missing_variable_is_named() {
    let spec = parse(&MINIMAL.replace("80", "${port}")).unwrap().spec.unwrap();
    let error = fill(&spec, &BTreeMap::new()).unwrap_err();
    assert_eq!(error, SpecError::Template(TemplateError::Missing("port".into())));
}

#[test]
fn example_lists_every_key_and_shows_the_defaults() {
    let minimal = parse(MINIMAL_FILE).unwrap().spec.unwrap();
    let example = parse(EXAMPLE).unwrap().spec.unwrap();
    let command = example.run.command.clone();
    let probe = example.ready.probe.clone();
    let filled = ServiceSpec {
        run: ProcessSpec { command, ..minimal.run },
        ready: Readiness { probe, ..minimal.ready },
        drain: DrainSpec { listen: Some("0.0.0.0:${port}".to_owned()), ..minimal.drain },
        ..minimal
    };
    assert_eq!(example, filled);
    let (service, rest) = EXAMPLE.split_once("#[[task]]").unwrap();
    // With their comment signs removed, the keys must be valid and show the defaults.
    let is_key = |line: &str| line.starts_with('#') && !line.starts_with("# ");
    let others = [
        "#assets",
        "#exclude",
        "#writable",
        "#env",
        "#tcp",
        "#grpc",
        "#command",
        "#host",
        "#headers",
        "#status",
        "#socket",
        "#pages",
        "#intended",
        "#listen",
        "#return_delay",
        "#stop_signal",
    ];
    let live = |line: &str| match is_key(line) && !others.iter().any(|it| line.starts_with(it)) {
        true => format!("{}\n", &line[1..]),
        false => format!("{line}\n"),
    };
    let all: String = service.lines().map(live).collect();
    assert_eq!(parse(&all).unwrap().spec.unwrap(), filled);
    let uncommented = |line: &str| format!("{}\n", line.trim_start_matches('#'));
    let shown = |rest: &str| parse(&format!("{all}\n[[task]]\n{rest}")).unwrap();
    let minimal = "name = 'migrate'\ncommand = ['./migrate', '--all']\n\
            [[job]]\nname = 'report'\nschedule = '30 3 * * *'\ncommand = ['./report', '--daily']\n\
            [build]\ncommand = ['make', 'dist']\noutput = 'dist'\n\
            install = ['npm', 'ci']\ninstall_from = ['package.json', 'package-lock.json', '.npmrc']\n\
            placeholders = ['AUTH_SECRET', 'DATABASE_URL=postgres://']\n";
    let (rest, _) = rest.split_once("#[files]").unwrap();
    let rest: String = rest.lines().filter(|it| !it.starts_with("# ")).map(uncommented).collect();
    // These keys have examples, and not all of them go with a command or with an image.
    let cut = |text: &str, from: &str, to: &str| {
        let (before, after) = text.split_once(from).unwrap();
        let (taken, after) = after.split_once(to).unwrap();
        (format!("{before}{to}{after}"), format!("{from}{taken}"))
    };
    let (rest, runtime) = cut(&rest, "[runtime]", "[build]");
    let (rest, build) = cut(&rest, "packages =", "timeout = \"30m\"");
    assert_eq!(parse(&runtime).unwrap().runtime.tools.len() + 1, crate::runtime::KEYS.len());
    assert_eq!(
        parse(&format!("{all}[container]\n[build]\n{build}"))
            .unwrap()
            .build
            .unwrap()
            .levels_to_root,
        2
    );
    let (defaults, _) = rest.split_once("[[worker]]").unwrap();
    assert_eq!(shown(defaults), shown(minimal));
    assert_eq!(shown(&rest).spec.unwrap().workers.len(), 1);
    let tables = ["run", "files", "ready", "drain", "build", "runtime", "container"];
    let headers = tables.map(|name| format!("[{name}]")).into_iter();
    for header in headers.chain(["", "[[task]]", "[[job]]", "[[worker]]"].map(str::to_owned)) {
        let Err(SpecError::UnknownKey(unknown)) = parse(&format!("{header}\nnothing = 1")) else {
            panic!("{header} takes any key")
        };
        let (section, keys) = (unknown.section, unknown.known_keys);
        let start =
            if section.is_empty() { 0 } else { EXAMPLE.find(&format!("[{section}]")).unwrap() };
        for key in keys {
            let named = |line: &str| {
                let line = line.trim_start_matches('#');
                line.starts_with(&format!("{key} =")) || line.trim_matches(['[', ']']) == key
            };
            assert!(EXAMPLE[start..].lines().any(named), "{section}.{key}");
        }
    }
}

#[test]
fn tasks_keep_their_order_and_need_unique_names() {
    let task = |name: &str, more: &str| {
        format!("[[task]]\nname = '{name}'\ncommand = ['./m', '${{port}}']\n{more}\n")
    };
    let all = [MINIMAL, &task("migrate", ""), &task("clean", "when = 'after'")].concat();
    let spec = parse(&all).unwrap().spec.unwrap();
    let titles: Vec<_> =
        spec.tasks.iter().map(|task| (task.summary.name.as_str(), task.summary.when)).collect();
    assert_eq!(titles, [("migrate", TaskTime::Before), ("clean", TaskTime::After)]);
    let filled = fill(&spec, &[("port".to_owned(), "81".to_owned())].into()).unwrap();
    assert_eq!(filled.tasks[0].command, ["./m", "81"]);
    let twice = [MINIMAL, &task("migrate", ""), &task("migrate", "")].concat();
    assert_eq!(parse_error(&twice), "task migrate: another task has this name");
    assert!(
        parse_error(&[MINIMAL, &task("a", "wen = 'after'")].concat()).contains("\"task.when\"")
    );
}

#[test]
fn a_dockerfile_is_built_from_inside_the_project_whatever_the_spelling() {
    let file = |keys: &str| parse(&format!("[container]\n[ready]\ntcp = 80\n[build]\n{keys}"));
    let clean = file("dockerfile = 'app/Dockerfile'\nargs = ['N=1']").unwrap();
    assert_eq!(file("dockerfile = './app/Dockerfile'\ncontext = '.'\nargs = { N = 1 }"), Ok(clean));
    for (keys, message) in [
        ("dockerfile = '../Dockerfile'", "build.dockerfile"),
        ("dockerfile = 'D'\ncontext = '/etc'", "build.context"),
        ("dockerfile = 'D'\ntarget = 'a --network=host'", "build.target"),
        ("dockerfile = 'D'\nargs = ['=1']", "build.args"),
        ("dockerfile = 'D'\ncommand = ['make']", "remove command"),
        ("command = ['make']\ntarget = 'a'", "need: dockerfile"),
    ] {
        assert!(file(keys).unwrap_err().to_string().contains(message), "{keys}");
    }
    assert!(parse("[build]\ndockerfile = 'D'").unwrap_err().to_string().contains("[container]"));
}

#[test]
fn build_needs_a_command_and_an_output_inside_the_repository() {
    let build = |more: &str| parse(&format!("[build]\ncommand = ['make']\n{more}"));
    let parsed = |more: &str| build(more).unwrap().build.unwrap();
    let minimal = parsed("");
    assert_eq!((minimal.output(), minimal.timeout.as_secs()), (None, 1800));
    let output = |path: &str| build(&format!("output = '{path}'"));
    for good in ["web/dist", "./web/dist/"] {
        assert_eq!(output(good).unwrap().build.unwrap().output().unwrap().as_str(), "web/dist");
    }
    for bad in ["", ".", "/", "/srv", "../other", "dist/../.."] {
        assert_eq!(output(bad), Err(SpecError::BuildOutput(bad.to_owned())));
    }
    assert_eq!(parsed("timeout = '2h'").timeout.as_secs(), 7200);
    assert_eq!(build("timeout = '0s'"), Err(SpecError::ZeroDuration("build.timeout")));
    assert_eq!(build("timeout = '366d'"), Err(SpecError::DurationTooLong("build.timeout")));
    assert_eq!(parse("[build]\ncommand = []"), Err(SpecError::NoBuildCommand));
    let message = parse_error("[build]\ncommand = ['make']\noutptu = 'dist'");
    insta::assert_snapshot!(message, @r#"unknown key "build.outptu"; did you mean "build.output"? [build] may have command, install, install_from, output, dockerfile, context, target, args, timeout, packages, root, placeholders"#);
}

#[test]
fn files_need_no_probe_and_have_no_process() {
    let spec = parse("[files]").unwrap().spec.unwrap();
    assert!(spec.is_files_only && !spec.needs_custom_unit());
    assert_eq!(spec.ready.probe, ReadinessProbe::Nothing(()));
    assert_eq!(parse(&format!("[files]\n{MINIMAL}")), Err(SpecError::SectionNeedsProcess("[run]")));
}

/// A mesh at the lowest level must accept every release that uses no newer key.
#[test]
fn only_newer_keys_raise_the_level_of_a_release() {
    let level = |text: &str| {
        baton_base::level::Level::for_frame(&baton_base::codec::encode(&parse(text).unwrap().spec))
            .0
    };
    assert_eq!(level(&format!("exclude = ['tests/']\n{MINIMAL}")), 2);
    let fails = format!("{MINIMAL}[drain]\non_timeout = 'fail'");
    for newer in ["[files]", "[ready]\nhttp = 'https://a/'", &fails] {
        assert_eq!(level(newer), 3, "{newer}");
    }
    let command = "name = 'a'\ncommand = ['a']";
    for newest in [
        format!("[files]\n[[worker]]\n{command}"),
        format!("{MINIMAL}[[task]]\n{command}\neach_server = true"),
        format!("writable = ['cache']\n{MINIMAL}"),
    ] {
        assert_eq!(level(&newest), 4, "{newest}");
    }
}

#[test]
fn writable_paths_must_be_plain_relative_and_disjoint() {
    let with = |paths: &str| format!("writable = [{paths}]\nassets = ['public/assets']\n{MINIMAL}");
    assert_eq!(parse(&with("'./.next/cache/', 'tmp'")), parse(&with("'.next/cache', 'tmp'")));
    for (paths, expected) in [
        ("'/tmp'", "inside the release"),
        ("'../a'", "inside the release"),
        ("'a:b'", "may only have"),
        ("'var', 'var/cache'", "another path"),
        ("'public'", "a path of assets"),
    ] {
        let message = parse_error(&with(paths));
        assert!(message.starts_with("writable: ") && message.contains(expected), "{message}");
    }
}

#[test]
fn unknown_key_gets_a_suggestion() {
    let message = parse_error(&MINIMAL.replace("tcp", "tpc"));
    assert_eq!(
        message,
        "unknown key \"ready.tpc\"; did you mean \"ready.tcp\"? [ready] may have http, tcp, \
         grpc, command, host, headers, status, socket, interval, timeout, deadline, pages, \
         intended"
    );
    assert!(parse_error(&format!("servcie = 'a'\n{MINIMAL}")).contains("\"service\""));
}

#[test]
fn invalid_definition_is_rejected_with_the_offending_key() {
    assert_eq!(parse("[run]\ncommand = ['x']\n"), Err(SpecError::NoSection("ready")));
    let without_run = parse("[ready]\ntcp = 'a:1'\n").unwrap().spec.unwrap();
    assert!(without_run.needs_custom_unit());
    assert_eq!(parse(&MINIMAL.replace("'bin/web'", "")), Err(SpecError::NoCommand));
    assert_eq!(parse(&format!("{MINIMAL}command = ['x']")), Err(SpecError::NotExactlyOneProbe));
    assert_eq!(
        parse(&format!("{MINIMAL}interval = '0s'")),
        Err(SpecError::ZeroDuration("ready.interval"))
    );
    assert!(parse_error(&format!("{MINIMAL}timeout = '2'")).starts_with("ready.timeout: \"2\""));
    assert!(parse_error(&MINIMAL.replace("127.0.0.1:80", "localhost")).contains("host:port"));
    assert!(parse_error(&MINIMAL.replace("bin/web", "${")).contains("needs a name"));
    let drain = |listen: &str| parse(&format!("{MINIMAL}[drain]\nlisten = '{listen}'"));
    for good in
        ["127.0.0.1:80", "[::]:${port}", "${ip}:${port}", "0.0.0.0:${port}", "${address}", ":80"]
    {
        assert!(drain(good).is_ok(), "{good}");
    }
    for bad in ["localhost:80", "localhost:${port}", "127.0.0.1", ":http", "127.0.0.1:http"] {
        let message = drain(bad).unwrap_err().to_string();
        assert!(message.starts_with("drain.listen: ") && message.contains("IP:port"), "{message}");
    }
    let spec = drain("${ip}:80").unwrap().spec.unwrap();
    let filled = |ip: &str| fill(&spec, &[("ip".to_owned(), ip.to_owned())].into());
    assert!(filled("10.0.0.1").is_ok());
    assert!(matches!(filled("localhost"), Err(SpecError::InvalidValue { .. })));
    let signal =
        |value: &str| parse(&MINIMAL.replace("[ready]", &format!("stop_signal={value}\n[ready]")));
    assert_eq!(signal("'TREM'"), Err(SpecError::Signal("TREM".into())));
    assert_eq!(signal("65"), Err(SpecError::Signal("65".into())));
    assert_eq!(signal("'SIGKILL'").unwrap().spec.unwrap().run.signal(), 9);
    assert!(parse_error("[run").contains("TOML parse error"));
    assert!(parse_error("run = 3\n[ready]\ntcp='a:1'").contains("invalid type"));
}

#[test]
fn invalid_job_is_rejected_with_its_name_and_the_cause() {
    let job =
        "[[job]]\nname = 'report'\nschedule = '30  3 * * *'\ncommand = ['./report', '${port}']\n";
    let spec = parse(&format!("{MINIMAL}{job}")).unwrap().spec.unwrap();
    let filled = fill(&spec, &[("port".to_owned(), "80".to_owned())].into()).unwrap();
    let [JobSpec { summary: title, command }] = &filled.jobs[..] else { panic!("{filled:?}") };
    assert_eq!(
        (title.schedule.to_string().as_str(), title.timeout.as_secs()),
        ("30 3 * * *", 3600)
    );
    assert_eq!(command, &["./report", "80"]);
    for (text, expected) in [
        (job.repeat(2), "job report: another job has this name"),
        (job.replace("'report'", "'a.b'"), "job a.b: a job's name has no dot"),
        (job.replace("30 ", ""), "job report: schedule: \"3 * * *\" has 4 fields"),
        (job.replace("'./report', '${port}'", ""), "job report: command: name a program"),
        (job.replace("schedule", "shedule"), "schedule"),
        (format!("{job}timeout = '0s'"), "job.timeout: must be longer than 0"),
    ] {
        let error = parse(&format!("{MINIMAL}{text}")).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn an_ordinary_spelling_gives_the_same_definition() {
    let file =
        |run: &str, ready: &str| parse(&format!("[run]\ncommand = ['a']\n{run}\n[ready]\n{ready}"));
    let clean = file(
        "env = { A = '8000', B = 'true' }\nstop_signal = 15",
        "tcp = '127.0.0.1:${port}'\ndeadline = '90s'",
    )
    .unwrap();
    for (signal, address) in [("15", "${port}"), ("sigterm", ":${port}")] {
        let typed = file(
            &format!("env = {{ A = 8000, B = true }}\nstop_signal = '{signal}'"),
            &format!("tcp = '{address}'\ndeadline = '1m 30s'"),
        );
        assert_eq!(typed.unwrap(), clean);
    }
    assert!(
        file("env = { A = 1.10 }", "tcp = '80'").unwrap_err().to_string().contains("in quotes")
    );
    assert!(
        file("", "command = 'test -e up'").unwrap_err().to_string().contains("[\"sh\", \"-c\"")
    );
}
