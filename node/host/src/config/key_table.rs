//! The table of all fixed config keys. It drives the parsing of the file and the environment, the
//! defaults, and the example config.

/// Type of a key's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    Text,
    Switch,
    /// List of strings. In the environment and on the command line, the items are separated by
    /// commas.
    List,
}

impl ValueType {
    pub(super) fn expected(self) -> &'static str {
        match self {
            Self::Text => "a text in quotes",
            Self::Switch => "true or false",
            Self::List => "a list of texts, such as [\"10.0.0.1:7400\"]",
        }
    }
}

pub struct ConfigKey {
    /// Name in the file. A dot separates the table from the key.
    pub name: &'static str,
    pub value_type: ValueType,
    /// The default, in the syntax of an environment variable. `None` if the value is derived or
    /// unset.
    pub default: Option<&'static str>,
    /// Example value that differs from the default.
    pub sample: &'static str,
    /// Description, line by line.
    pub doc: &'static [&'static str],
}

impl ConfigKey {
    /// Returns the environment variable that overrides the key.
    pub fn env_var(&self) -> String {
        format!("BATON_{}", self.name.to_ascii_uppercase().replace('.', "_"))
    }

    /// Returns the flag that overrides the key, without its dashes.
    pub fn flag(&self) -> String {
        self.name.replace(['_', '.'], "-")
    }

    fn to_toml(&self, text: &str) -> String {
        let quoted = |text: &str| toml::Value::from(text).to_string();
        match self.value_type {
            ValueType::Text => quoted(text),
            ValueType::Switch => text.to_owned(),
            ValueType::List => {
                let items: Vec<_> = text.split(',').filter(|s| !s.is_empty()).map(quoted).collect();
                format!("[{}]", items.join(", "))
            }
        }
    }
}

/// Key that holds the join token itself, for configs of baton's first release. The example omits
/// it, because a token is safer in its own file.
pub(super) const TOKEN: ConfigKey =
    ConfigKey { name: "token", value_type: ValueType::Text, default: None, sample: "", doc: &[] };

/// Returns the keys that are read: those in [`KEYS`], and [`TOKEN`].
pub(super) fn all() -> impl Iterator<Item = &'static ConfigKey> {
    KEYS.iter().chain([&TOKEN])
}

/// Every key of the config.
pub const KEYS: &[ConfigKey] = &[
    ConfigKey {
        name: "data_dir",
        value_type: ValueType::Text,
        default: Some("/var/lib/baton"),
        sample: "/srv/baton",
        doc: &["Directory of keys, state and releases. Its file system must keep what is synced."],
    },
    ConfigKey {
        name: "token_file",
        value_type: ValueType::Text,
        default: None,
        sample: "/etc/baton/token",
        doc: &[
            "File with a join token, as printed by `baton token` on the server that founded the mesh. baton reads it at the first",
            "start, and deletes it once this server is a member.",
        ],
    },
    ConfigKey {
        name: "name",
        value_type: ValueType::Text,
        default: None,
        sample: "web-1",
        doc: &["Name of this server. Default: the name of the host."],
    },
    ConfigKey {
        name: "zone",
        value_type: ValueType::Text,
        default: None,
        sample: "rack-2",
        doc: &["Failure domain of this server: a rack, a data center or a region."],
    },
    ConfigKey {
        name: "listen",
        value_type: ValueType::Text,
        default: Some("[::]:7400"),
        sample: "10.0.0.1:7400",
        doc: &[
            "Address on which this server listens for other servers: ip:port (TCP). [::] stands for every address,",
            "IPv4 included.",
        ],
    },
    ConfigKey {
        name: "advertise",
        value_type: ValueType::List,
        default: None,
        sample: "web-1.example:7400",
        doc: &[
            "host:port at which other servers reach this server. Needed with several networks.",
            "Default: the addresses of the host, and behind NAT the one at which baton init or server add has reached it.",
        ],
    },
    ConfigKey {
        name: "bootstrap",
        value_type: ValueType::List,
        default: Some(""),
        sample: "10.0.0.1:7400,10.0.0.2:7400",
        doc: &[
            "host:port of servers to contact first, besides those of the token and the known ones.",
        ],
    },
    ConfigKey {
        name: "witness",
        value_type: ValueType::Switch,
        default: Some("false"),
        sample: "true",
        doc: &[
            "Be a witness: vote, but run no service. Two servers need a witness on a third machine.",
        ],
    },
    ConfigKey {
        name: "agent_check",
        value_type: ValueType::Text,
        default: Some("[::]:7401"),
        sample: "off",
        doc: &[
            "Address on which this server answers HAProxy's agent-check: ip:port, or \"off\". [::] includes IPv4.",
        ],
    },
    ConfigKey {
        name: "remote_listen",
        value_type: ValueType::Text,
        default: Some("off"),
        sample: "0.0.0.0:7402",
        doc: &[
            "Address on which this server accepts deployments from outside the mesh, such as those of a CI system: ip:port, or",
            "\"off\". The other end needs a key: baton key new NAME --service SERVICE --deploy GROUP",
        ],
    },
    ConfigKey {
        name: "web_listen",
        value_type: ValueType::Text,
        default: Some("127.0.0.1:7403"),
        sample: "off",
        doc: &[
            "Address of the web page: ip:port, or \"off\". Anyone who reaches it can read the state of the mesh and the audit log.",
        ],
    },
    ConfigKey {
        name: "web_names",
        value_type: ValueType::List,
        default: Some(""),
        sample: "baton.example.org",
        doc: &[
            "Host names under which browsers ask for the web page, besides localhost and IP addresses.",
        ],
    },
    ConfigKey {
        name: "web_sign_in",
        value_type: ValueType::Switch,
        default: Some("true"),
        sample: "false",
        doc: &[
            "Whether the web page shows anything only after a sign-in by baton web. Otherwise every user and service of this",
            "server can read it.",
        ],
    },
    ConfigKey {
        name: "metrics_listen",
        value_type: ValueType::Text,
        default: Some("off"),
        sample: "0.0.0.0:7404",
        doc: &["Address on which Prometheus gets /metrics, and nothing else: ip:port, or \"off\"."],
    },
    ConfigKey {
        name: "lost_after",
        value_type: ValueType::Text,
        default: Some("60s"),
        sample: "5m",
        doc: &[
            "Silence after which this server reports another server as lost, or that it reaches no leader.",
        ],
    },
    ConfigKey {
        name: "log_format",
        value_type: ValueType::Text,
        default: Some("auto"),
        sample: "json",
        doc: &[
            "Format of the log: text, json, or auto, which gives journald entries with fields, and others text.",
        ],
    },
    ConfigKey {
        name: "api_socket",
        value_type: ValueType::Text,
        default: None,
        sample: "/run/baton.sock",
        doc: &["Unix socket of the API. Default: baton.sock in data_dir."],
    },
    ConfigKey {
        name: "run_dir",
        value_type: ValueType::Text,
        default: None,
        sample: "/run/baton",
        doc: &[
            "Directory for the shims, the processes that run the services. Each service has its socket, its",
            "record and its output there. Do not change it while a service runs. Default: run in data_dir.",
        ],
    },
    ConfigKey {
        name: "balancer.follow",
        value_type: ValueType::Switch,
        default: Some("true"),
        sample: "false",
        doc: &[
            "Whether baton adds, moves and removes a group's servers in the balancer's file, once baton lb --apply",
            "has given it the group. Turn it off where Ansible, Puppet or Chef owns HAProxy's file.",
        ],
    },
    ConfigKey {
        name: "balancer.groups",
        value_type: ValueType::List,
        default: Some(""),
        sample: "web,api=api_servers",
        doc: &[
            "Groups whose servers are in the HAProxy on this server, as group or group=backend. baton connects to",
            "HAProxy, and a rollout goes on only when HAProxy sends requests to a restarted server again. In HAProxy, a",
            "server must have its name in the mesh. With group=backend+other, a drain also waits for the other backend.",
        ],
    },
    ConfigKey {
        name: "balancer.haproxy",
        value_type: ValueType::Text,
        default: Some("/run/haproxy/admin.sock"),
        sample: "/run/haproxy.sock",
        doc: &["Stats socket of the HAProxy on this server. It is only read."],
    },
    ConfigKey {
        name: "balancer.nginx",
        value_type: ValueType::List,
        default: Some(""),
        sample: "web,api",
        doc: &[
            "Groups whose servers are in the nginx on this server, as baton lb nginx --apply has written them. baton",
            "drains servers by reloading nginx, and counts their failed requests.",
        ],
    },
    ConfigKey {
        name: "bandwidth.upload",
        value_type: ValueType::Text,
        default: None,
        sample: "200 Mbit/s",
        doc: &["Highest rate at which this server sends releases. Default: no limit."],
    },
    ConfigKey {
        name: "bandwidth.download",
        value_type: ValueType::Text,
        default: None,
        sample: "200 Mbit/s",
        doc: &["Highest rate at which this server fetches releases. Default: no limit."],
    },
    ConfigKey {
        name: "bandwidth.between_zones",
        value_type: ValueType::Text,
        default: None,
        sample: "50 Mbit/s",
        doc: &[
            "Highest rate at which the servers of this zone together send releases to each other zone. Set the same value on all",
            "of them. Default: no limit.",
        ],
    },
];

/// Returns whether `name` is a table of fixed keys, such as `balancer`.
pub(super) fn is_table(name: &str) -> bool {
    KEYS.iter().any(|key| key.name.strip_prefix(name).is_some_and(|rest| rest.starts_with('.')))
}

pub(super) fn find(name: &str) -> Option<&'static ConfigKey> {
    all().find(|key| key.name == name)
}

const EXAMPLE_HEADER: &str = "\
# Configuration of one baton node. Only the first start needs a value: a join token.
# An environment variable overrides a key, and a flag overrides both: BATON_DATA_DIR and --data-dir override
# data_dir. Commas separate the items of a list there.
";

const EXAMPLE_TABLES: &str = include_str!("example_tables.toml");

/// Returns the commented example. Keys without a fixed default are commented out.
pub(super) fn example() -> String {
    let mut text = EXAMPLE_HEADER.to_owned();
    for key in KEYS {
        text.push('\n');
        for line in key.doc {
            text.push_str(&format!("# {line}\n"));
        }
        let line = match key.default {
            Some(default) => format!("{} = {}\n", key.name, key.to_toml(default)),
            None => format!("#{} = {}\n", key.name, key.to_toml(key.sample)),
        };
        text.push_str(&line);
    }
    text + "\n" + EXAMPLE_TABLES
}
