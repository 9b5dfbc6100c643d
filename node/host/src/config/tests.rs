//! Tests of the config as users see it: defaults, precedence and error messages.

use std::fs;

use baton_base::id::{LogIndex, NodeId};
use baton_base::time::UnixTime;
use baton_mesh::trust::certificate::{MemberRole, ServerRights};
use baton_mesh::trust::key::SecretKey;
use baton_mesh::trust::token::{KnownVoters, MeshContacts, TokenTerms};

use super::*;

const NONE: fn(&str) -> Option<String> = |_| None;

/// Loads a config file with this content.
fn load(text: &str) -> Result<Config, ConfigError> {
    load_with(text, NONE, NONE)
}

fn load_with(
    text: &str,
    env: impl Fn(&str) -> Option<String>,
    flag: impl Fn(&str) -> Option<String>,
) -> Result<Config, ConfigError> {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("baton.toml");
    fs::write(&path, text).unwrap();
    Config::load(Some(&path), env, flag)
}

/// Returns the error message for a config file, without the file's temporary path.
fn error(text: &str) -> String {
    let error = load(text).unwrap_err().to_string();
    assert!(!error.contains('\n'), "one line: {error}");
    error.split_once("/baton.toml").map_or(error.clone(), |(_, rest)| rest.to_owned())
}

fn join_token(mesh: &str) -> String {
    let root = SecretKey::from_seed([1; 32]);
    let terms = TokenTerms {
        expires: UnixTime(2_000_000_000),
        uses_max: 1,
        role: MemberRole::Member,
        rights: ServerRights::all(),
    };
    let voters = KnownVoters { as_of: LogIndex(9), nodes: vec![NodeId([7; 32])] };
    let contacts = MeshContacts { voters, addresses: vec!["10.0.0.1:7400".to_owned()] };
    JoinToken::issue(&root, mesh.parse().unwrap(), [2; 32], terms, contacts).to_string()
}

fn token_of(config: &Config) -> &JoinToken {
    config.token_file.as_ref().unwrap().token.as_ref().unwrap()
}

#[test]
fn empty_config_gives_the_defaults() {
    let config = Config::load(None, NONE, NONE).unwrap();
    assert_eq!(config.data_dir, Path::new("/var/lib/baton"));
    assert_eq!(config.api_socket, Path::new("/var/lib/baton/baton.sock"));
    assert_eq!(config.run_dir, Path::new("/var/lib/baton/run"));
    assert_eq!(config.listen.to_string(), "[::]:7400");
    assert_eq!(config.agent_check.unwrap().to_string(), "[::]:7401");
    assert!(config.advertise.is_empty() && config.bootstrap.is_empty() && !config.witness);
    assert!(config.token_file.is_none() && config.zone.is_none() && config.groups.is_empty());
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    assert_eq!(config.name.as_str(), host);
}

#[test]
fn documented_gates_load_and_invalid_gates_are_explained() {
    let guide = include_str!("../../../../docs/reference/strategies.md");
    let blocks = guide.split("```toml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let gates: Vec<_> = blocks.flat_map(|text| load(text).unwrap().gates.into_keys()).collect();
    assert_eq!(gates.len(), 4, "{gates:?}");
    for (text, expected) in [
        ("prometheus = \"http://a\"\nquery = \"up\"", "needs query, pass, fail and requests"),
        ("http = \"https://a\"\nmin_requests = 5", "need prometheus"),
        ("http = \"example.org\"", "write http://HOST:PORT"),
        ("command = []", "one of prometheus, command and http"),
        ("comand = [\"x\"]", "command"),
        ("pass = \"0.1\"", "is not a condition"),
    ] {
        let error = error(&format!("[gates.errors]\n{text}\n"));
        assert!(error.contains(expected), "{text}: {error}");
    }
    assert!(error("[gates.approval]\ncommand = [\"x\"]\n").contains("use another name"));
}

#[test]
fn example_matches_the_defaults_and_lists_every_key() {
    let text = Config::example();
    let (example, default) = (load(&text).unwrap(), load("").unwrap());
    assert_eq!(format!("{example:?}"), format!("{default:?}"));
    let (text, _groups) = text.split_once("#[groups.").unwrap();
    for key in KEYS {
        let set =
            |line: &str| line.trim_start_matches('#').starts_with(&format!("{} = ", key.name));
        assert_eq!(text.lines().filter(|line| set(line)).count(), 1, "{}", key.name);
        let live = text.lines().any(|line| line.starts_with(&format!("{} = ", key.name)));
        assert_eq!(live, key.default.is_some(), "{}", key.name);
    }
}

#[test]
fn example_loads_with_all_keys_uncommented() {
    let live = |line: &str| match line.strip_prefix('#') {
        Some(rest) if !rest.starts_with(' ') => format!("{rest}\n"),
        _ => format!("{line}\n"),
    };
    let config = load(&Config::example().lines().map(live).collect::<String>()).unwrap();
    assert_eq!(config.name.as_str(), "web-1");
    assert_eq!(config.advertise, ["web-1.example:7400"]);
    assert_eq!(config.groups[&"web".parse().unwrap()].vars["port"], "8080");
    let typed = load("[groups.web]\nvars = { port = 8_080, debug = true }").unwrap();
    assert_eq!(
        Vec::from_iter(typed.groups[&"web".parse().unwrap()].vars.values()),
        ["true", "8080"]
    );
}

#[test]
fn a_token_and_a_data_directory_are_enough() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("token");
    fs::write(&path, join_token("prod") + "\n").unwrap();
    let text = format!("token_file = {path:?}\ndata_dir = \"/srv/b\"");
    let config = load(&text).unwrap();
    let token = token_of(&config);
    assert_eq!((token.mesh_name.as_str(), config.data_dir.to_str()), ("prod", Some("/srv/b")));
    assert!(token.certify(NodeId([3; 32]), MemberRole::Member).is_ok());
    let secret = format!("{:?}", [2u8; 32]);
    assert!(!format!("{config:?}").contains(&secret));
    // The node deletes the file after its first start.
    fs::remove_file(&path).unwrap();
    assert!(load(&text).unwrap().token_file.unwrap().token.is_none());
}

#[test]
fn every_key_works_in_the_file_in_the_environment_and_as_a_flag() {
    let dir = tempfile::tempdir().unwrap();
    let token_file = dir.path().join("token");
    fs::write(&token_file, join_token("prod") + "\n").unwrap();
    let default = format!("{:?}", load("").unwrap());
    for key in KEYS {
        let value = match key.name {
            "token_file" => token_file.to_str().unwrap().to_owned(),
            name => key_table::find(name).unwrap().sample.to_owned(),
        };
        let toml = match key.value_type {
            ValueType::Text => format!("{} = {value:?}", key.name),
            ValueType::Switch => format!("{} = {value}", key.name),
            ValueType::List => format!("{} = {:?}", key.name, value.split(',').collect::<Vec<_>>()),
        };
        let by_file = format!("{:?}", load(&toml).unwrap());
        assert_ne!(by_file, default, "{}", key.name);
        let env = |name: &str| (name == key.env_var()).then(|| value.clone());
        let by_env = Config::load(None, env, NONE).unwrap();
        assert_eq!(format!("{by_env:?}"), by_file, "{}", key.name);
        let flag = |name: &str| (name == key.name).then(|| value.clone());
        let by_flag = Config::load(None, NONE, flag).unwrap();
        assert_eq!(format!("{by_flag:?}"), by_file, "{}", key.name);
    }
}

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let env = |name: &str| (name == "BATON_NAME" || name == "BATON_ZONE").then(|| "env".to_owned());
    let flag = |name: &str| (name == "name").then(|| "flag".to_owned());
    let file = "name = \"file\"\nzone = \"file\"\nlisten = \"10.0.0.9:1\"";
    let config = load_with(file, env, flag).unwrap();
    assert_eq!((config.name.as_str(), config.zone.unwrap().as_str()), ("flag", "env"));
    assert_eq!(config.listen.to_string(), "10.0.0.9:1");
    let empty = load_with(file, |_| Some(String::new()), NONE).unwrap();
    assert_eq!(empty.name.as_str(), "file", "an empty variable counts as not set");
}

#[test]
fn unknown_key_error_suggests_the_nearest_key() {
    assert_eq!(
        error("# x\nlisten = \"0.0.0.0:1\"\ndata-dir = \"/x\""),
        ":3: unknown key \"data-dir\": did you mean \"data_dir\"?"
    );
    assert_eq!(error("group = 1"), ":1: unknown key \"group\": did you mean \"groups\"?");
    assert!(
        error("replicas = 3").starts_with(":1: unknown key \"replicas\": the keys are data_dir,")
    );
    assert_eq!(
        error("[groups.web]\n\nport = \"80\""),
        ":3: unknown key \"groups.web.port\": did you mean \"vars\"?"
    );
}

#[test]
fn the_balancer_has_a_table_of_its_own() {
    let balancer = load("[balancer]\ngroups = [\"web\", \"api=shop\"]\n").unwrap().balancer;
    let backends: Vec<_> =
        balancer.backends.iter().map(|(k, v)| (k.as_str(), v.as_str())).collect();
    assert_eq!(backends, [("api", "shop"), ("web", "web")]);
    assert_eq!(balancer.haproxy, Path::new("/run/haproxy/admin.sock"));
    assert_eq!(
        error("[balancer]\ngroup = [\"web\"]"),
        ":2: unknown key \"balancer.group\": did you mean \"balancer.groups\"?"
    );
    assert_eq!(error("balancer = 1"), ":1: balancer is the number 1, and must be a table of keys");
    let injected = error("balancer.groups = [\"web=a;shutdown\"]");
    insta::assert_snapshot!(injected, @r#":1: balancer.groups: "a;shutdown" is not the name of a backend: use a-z A-Z 0-9 - _ . :"#);
}

#[test]
fn wrong_types_say_what_is_expected() {
    let quotes = "a text in quotes";
    assert_eq!(
        error("\nlisten = 7400"),
        format!(":2: listen is the number 7400, and must be {quotes}")
    );
    assert_eq!(error("witness = \"yes\""), ":1: witness is a text, and must be true or false");
    let list = "and must be a list of texts, such as [\"10.0.0.1:7400\"]";
    assert_eq!(error("advertise = \"a:1\""), format!(":1: advertise is a text, {list}"));
    assert_eq!(
        error("bootstrap = [\n\"a:1\",\n2]"),
        format!(":3: bootstrap is the number 2, {list}")
    );
    assert_eq!(
        error("[groups.web]\nvars = { port = 80.5 }"),
        ":2: groups.web.vars.port is a float, and must be a text in quotes, such as \"8080\""
    );
    assert_eq!(error("groups = 1"), ":1: groups is the number 1, and must be a table");
    assert_eq!(
        error("[groups]\nweb = 1"),
        ":2: groups.web is the number 1, and must be a table such as [groups.web]"
    );
    let env = |name: &str| (name == "BATON_WITNESS").then(|| "maybe".to_owned());
    let env = load_with("", env, NONE).unwrap_err().to_string();
    assert_eq!(env, "BATON_WITNESS: witness is \"maybe\", and must be true or false");
}

#[test]
fn invalid_value_error_shows_a_valid_form() {
    let listen = "listen: \"7400\" is not an address: write ip:port, such as 0.0.0.0:7400";
    assert_eq!(error("listen = \"7400\""), format!(":1: {listen}"));
    let flag = |name: &str| (name == "listen").then(|| "7400".to_owned());
    let flag = load_with("", NONE, flag).unwrap_err().to_string();
    assert_eq!(flag, format!("--listen: {listen}"));
    for (bad, key) in [
        ("name = \"a b\"", ":1: name: \"a b\" is not a name"),
        ("zone = \"\"", ":1: zone: is empty"),
        ("agent_check = \"on\"", ":1: agent_check: \"on\" is not an address"),
        ("bootstrap = [\"a\"]", ":1: bootstrap: \"a\" is not host:port"),
        ("bootstrap = [\"a:0\"]", ":1: bootstrap: \"a:0\" is not host:port"),
        ("bootstrap = [\"http://a:1\"]", ":1: bootstrap: \"http://a:1\" is not host:port"),
        ("bootstrap = [\"2001:db8::1:7400\"]", ":1: bootstrap: \"2001:db8::1:7400\" is no"),
        ("[groups.\"a b\"]", ":1: groups.a b: \"a b\" is not a name"),
        ("data_dir = \"\"", ":1: data_dir: is empty"),
    ] {
        assert!(error(bad).starts_with(key), "{bad}: {}", error(bad));
    }
    assert!(load("bootstrap = [\"[2001:db8::1]:7400\", \"db_1.example:1\"]").is_ok());
    assert_eq!(load("agent_check = \"off\"").unwrap().agent_check, None);
}

#[test]
fn overlong_socket_path_is_rejected() {
    let long = format!("data_dir = \"/{}\"", "x".repeat(96));
    let shown = error(&long);
    assert!(
        shown.starts_with(":1: api_socket: "),
        "the line of the data_dir that it is in: {shown}"
    );
    insta::assert_snapshot!(shown, @":1: api_socket: /xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx/baton.sock has 108 bytes, and the system takes 107: set a shorter path");
    assert!(load(&long.replace("/x", "/")).is_ok());
}

#[test]
fn invalid_token_is_reported_but_never_printed() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("token");
    let mut cut = join_token("prod");
    cut.truncate(cut.len() - 2);
    fs::write(&path, &cut).unwrap();
    let shown = error(&format!("\ntoken_file = {path:?}"));
    assert!(shown.ends_with("the token is incomplete or mistyped"), "{shown}");
    assert!(shown.starts_with(":2: token_file: ") && !shown.contains(&cut), "{shown}");
}

#[test]
fn missing_file_error_includes_the_path() {
    let none = Config::load(Some(Path::new("/nowhere/b.toml")), NONE, NONE);
    let none = none.unwrap_err().to_string();
    insta::assert_snapshot!(none, @"/nowhere/b.toml: the config file cannot be read: No such file or directory (os error 2)");
}

#[test]
fn oversized_file_is_rejected_instead_of_truncated() {
    let padded = |bytes: usize| format!("{}\nwitness = true", "#".repeat(bytes));
    assert!(load(&padded(1_000_000)).unwrap().witness);
    let large = load(&padded(1024 * 1024)).unwrap_err().to_string();
    assert!(large.ends_with("it has more than 1048576 bytes"), "{large}");
}

#[test]
fn syntax_error_includes_the_line_number() {
    assert!(error("name = \"a\"\nzone = \n").starts_with(":2: "));
    assert!(error("name = \"a\"\nname = \"b\"").starts_with(":2: "));
}

#[test]
fn the_example_shows_each_key_of_each_table() {
    let example = Config::example();
    let known_keys = |table| match load(&format!("[{table}]\nnothing = 1")) {
        Err(ConfigError::UnknownKey { key, .. }) => key.known_keys,
        other => panic!("{other:?}"),
    };
    let tables = ["groups.a", "groups.a.hooks", "groups.a.container", "gates.a", "notifications.a"];
    for key in tables.into_iter().flat_map(known_keys) {
        assert!(
            [format!("\n#{key} = "), format!(".{key}]\n")].iter().any(|it| example.contains(it)),
            "{key}"
        );
    }
}

#[test]
fn mistake_in_a_named_table_has_its_line_and_its_remedy() {
    for (text, expected) in [
        ("[groups.a]\nunits = [\n'a.service',\n'b c']", ":4: groups.a.units: "),
        ("\n[groups.a]\nunit = 'a.service'", ":2: groups.a: a service that a unit runs needs both"),
        (
            "[groups.a]\ncredentials.k = 'secret'",
            ":2: groups.a.credentials: k: write the full path",
        ),
        ("[groups.a]\nzone = 'b'", ":2: groups.a.zone: this is a key of the server. Move it"),
        (
            "[groups.a.hooks]\nactivate = 'b'",
            ":2: groups.a.hooks.activate: this is a key of the group",
        ),
        ("[groups.a.container]\nip = 'b'", ":1: groups.a.container: name the engine: engine = "),
        (
            "[groups.a]\nsecond_port = 0",
            ":2: groups.a.second_port is the number 0, and must be a port",
        ),
        ("[groups.a]\nvars = { mask = 0o22 }", ":2: vars.mask: write this number in quotes"),
        (
            "[gates.a]\nreplicas = 1",
            ":2: unknown key \"gates.a.replicas\": the keys are prometheus,",
        ),
        (
            "[notifications.a]\nheaders = 'Key: secret'",
            ":2: notifications.a.headers is a text, and",
        ),
    ] {
        assert!(error(text).starts_with(expected), "{text}: {}", error(text));
    }
    let forgiving = "[groups.a]\nvars.port = 1\nsecond_port = '2'\n[notifications.a]\nemail = 'a@b'\nfrom = 'c@d'";
    assert!(load(forgiving).is_ok());
}
