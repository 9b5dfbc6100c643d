//! Spellings of single values, and of `node.toml` and `baton.toml`.

use baton_base::id::Version;
use baton_document::policy::cap::Cap;
use baton_document::policy::freeze::FreezeWindow;
use baton_host::config::{Config, LogFormat};
use baton_mesh::swarm::Rate;
use baton_spec::service;
use proptest::prelude::*;
use proptest::sample::select;

const DAYS: [&str; 7] =
    ["Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday"];

fn gap() -> impl Strategy<Value = &'static str> {
    select(vec!["", " ", "  "])
}

/// Returns a text unchanged, in lowercase or in uppercase.
fn in_case(text: &str, case: u8) -> String {
    [text.to_owned(), text.to_lowercase(), text.to_uppercase()][usize::from(case % 3)].clone()
}

/// Encodes a text as an editor might save it. The flags add a byte order mark, CRLF, empty lines
/// and a comment in Latin-1.
fn encode_as_saved(text: &str, [mark, crlf, empty, comment]: [bool; 4]) -> Vec<u8> {
    let part = |is_on: bool, bytes: &'static [u8]| if is_on { bytes } else { b"" };
    let end =
        [part(comment, b" # Gr\xf6\xdfe"), part(crlf, b"\r"), b"\n", part(empty, b"\t\n")].concat();
    let lines = text.lines().flat_map(|line| [line.as_bytes(), &end].concat());
    part(mark, b"\xef\xbb\xbf").iter().copied().chain(lines).collect()
}

proptest! {
    #[test]
    fn rates(bytes in 1..100_000_u64, gap in gap(), (unit, factor) in select(vec![
        ("MB/s", 1), ("MBps", 1), ("Mbyte/s", 1), ("kB/s", 1000), ("Mbit/s", 8), ("Mbps", 8), ("mbit", 8), ("Mb/s", 8), ("kbit/s", 8000),
    ])) {
        let clean: Rate = format!("{bytes} MB/s").parse().unwrap();
        prop_assert_eq!(format!("{gap}{}{gap}{unit}{gap}", bytes * factor).parse(), Ok(clean));
    }

    #[test]
    fn caps(count in 1..500_u32, percent in 1..=100_u8, gap in gap()) {
        let clean: Cap = format!("{count},{percent}%").parse().unwrap();
        prop_assert_eq!((clean.count, clean.percent), (Some(count), Some(percent)));
        prop_assert_eq!(format!("{gap}{percent}{gap}%{gap},{gap}{count}{gap}").parse(), Ok(clean));
        prop_assert_eq!(clean.to_string().parse(), Ok(clean));
    }

    #[test]
    fn freeze_windows(from in 0..7_usize, days in 1..7_usize, (hour, minute) in (0..24, 0..60), letters in 3..10_usize, case: u8, gap in gap()) {
        let (first, last) = (DAYS[from], DAYS[(from + days - 1) % 7]);
        let clean = format!("{} {hour:02}:{minute:02}..{} 00:00", &first[..3], &DAYS[(from + days) % 7][..3]);
        let typed = format!("{gap}{first:.letters$} {gap}{hour}:{minute:02}{gap}..{gap}{last} 24:00{gap}");
        let window: FreezeWindow = in_case(&typed, case).parse().unwrap();
        prop_assert_eq!(window.to_string(), clean.as_str());
        prop_assert_eq!(clean.parse(), Ok(window));
    }

    #[test]
    fn versions(parts in proptest::collection::vec("[a-z0-9][a-z0-9.]{0,4}[0-9]", 1..4), sign in select(vec!["+", "/", "-"]), gap in gap()) {
        let version = Version::parse_lenient(&format!("{gap}{}{gap}", parts.join(sign))).unwrap();
        prop_assert_eq!(version.to_string(), parts.join("-"));
        prop_assert_eq!(Version::parse_lenient(version.as_str()), Ok(version));
    }

    #[test]
    fn node_toml(port in 1..=u16::MAX, form in 0..3_usize, case: u8, switches: [bool; 4]) {
        let written = [port.to_string(), format!("'{port}'"), format!("\" {port} \"")];
        let (format, engine) = (in_case("json", case), in_case("docker", case));
        let text = format!("log_format = '{format}'\n[groups.web]\nvars = {{ port = {} }}\n[groups.web.container]\nengine = '{engine}'\n", written[form]);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, encode_as_saved(&text, switches)).unwrap();
        let config = Config::load(Some(file.path()), |_| None, |_| None).unwrap();
        let group = config.groups.values().next().unwrap();
        prop_assert_eq!(&group.vars["port"], &port.to_string());
        prop_assert_eq!((config.monitoring.log_format, group.container.as_ref().unwrap().engine.to_string()), (LogFormat::Json, "docker".to_owned()));
    }

    #[test]
    fn baton_toml(port in 1..=u16::MAX, host in select(vec!["", ":", "127.0.0.1:"]), signal in select(vec!["15", "'15'", "'term'", "'SIGTERM'"]), switches: [bool; 4]) {
        let text = |value: &str, signal: &str, address: &str| {
            format!("[run]\ncommand = ['web']\nenv = {{ PORT = {value} }}\nstop_signal = {signal}\n[ready]\ntcp = '{address}'\n")
        };
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("baton.toml"), encode_as_saved(&text(&port.to_string(), signal, &format!("{host}{port}")), switches)).unwrap();
        let typed = baton_files::runnable::read_service_file(directory.path()).unwrap().unwrap();
        let clean = text(&format!("'{port}'"), "'TERM'", &format!("127.0.0.1:{port}"));
        prop_assert_eq!(service::parse(&typed).unwrap(), service::parse(&clean).unwrap());
    }
}

#[test]
fn a_port_that_is_too_large_is_refused_at_the_start() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "[groups.web]\nvars = { port = 80000 }\n").unwrap();
    let message = Config::load(Some(file.path()), |_| None, |_| None).unwrap_err().to_string();
    assert!(message.contains(":2: groups.web.vars.port: 80000 is not a port"), "{message}");
}

#[test]
fn baton_toml_accepts_any_case_and_bare_ports_but_no_octal_variable() {
    let file = |[port, listen, fail, after]: [&str; 4]| {
        let task = format!("[[task]]\nname = 'a'\ncommand = ['a']\nwhen = '{after}'\n");
        service::parse(&format!("[run]\ncommand = ['a']\n[ready]\ntcp = {port}\n[drain]\nlisten = {listen}\non_timeout = '{fail}'\n{task}")).unwrap()
    };
    assert_eq!(
        file(["80", "':80'", "Fail", "AFTER"]),
        file(["'127.0.0.1:80'", "'0.0.0.0:80'", "fail", "after"])
    );
    let octal = service::parse("[[worker]]\nname = 'a'\ncommand = ['a']\nenv = { UMASK = 0o22 }\n");
    assert!(octal.unwrap_err().to_string().contains("env.UMASK"));
}
