//! Translates the output of `docker inspect` or `podman inspect` into baton's container settings,
//! and lists the settings that cannot be carried over.

use serde_json::Value;

use baton_base::collect::CollectTree as _;
use baton_files::engine::ContainerEngine;
use baton_host::config::{ContainerConfig, PORT_VARIABLE};

/// Fields of `HostConfig` that become command-line options: the field, the option, and the engines'
/// default values.
const OPTIONS: [(&str, &str, &[&str]); 35] = [
    ("BlkioWeight", "blkio-weight", &[]),
    ("CapAdd", "cap-add", &[]),
    ("CapDrop", "cap-drop", &[]),
    ("CgroupParent", "cgroup-parent", &[]),
    ("CgroupnsMode", "cgroupns", &["private"]),
    ("CpuRealtimePeriod", "cpu-rt-period", &[]),
    ("CpuRealtimeRuntime", "cpu-rt-runtime", &[]),
    ("CpuShares", "cpu-shares", &[]),
    ("CpusetCpus", "cpuset-cpus", &[]),
    ("CpusetMems", "cpuset-mems", &[]),
    ("DeviceCgroupRules", "device-cgroup-rule", &[]),
    ("Dns", "dns", &[]),
    ("DnsOptions", "dns-option", &[]),
    ("DnsSearch", "dns-search", &[]),
    ("ExtraHosts", "add-host", &[]),
    ("GroupAdd", "group-add", &[]),
    ("Init", "init", &[]),
    ("IpcMode", "ipc", &["private", "shareable"]),
    ("LogConfig/Config", "log-opt", &[]),
    ("LogConfig/Type", "log-driver", &[]),
    ("MemoryReservation", "memory-reservation", &[]),
    ("MemorySwappiness", "memory-swappiness", &["-1"]),
    ("OomKillDisable", "oom-kill-disable", &[]),
    ("OomScoreAdj", "oom-score-adj", &[]),
    ("PidMode", "pid", &["private"]),
    ("PidsLimit", "pids-limit", &[]),
    ("Privileged", "privileged", &[]),
    ("ReadonlyRootfs", "read-only", &[]),
    ("Runtime", "runtime", &["oci", "runc"]),
    ("SecurityOpt", "security-opt", &[]),
    ("ShmSize", "shm-size", &["65536000", "67108864"]),
    ("StorageOpt", "storage-opt", &[]),
    ("Sysctls", "sysctl", &[]),
    ("UTSMode", "uts", &["private"]),
    ("UsernsMode", "userns", &[]),
];

/// Other fields of `HostConfig` that need no warning, because they are carried over in another way,
/// or engines set them by default.
const IGNORED_FIELDS: [&str; 24] = [
    "AutoRemove",
    "Binds",
    "CgroupManager",
    "CgroupMode",
    "Cgroups",
    "ConsoleSize",
    "CpuPeriod",
    "CpuQuota",
    "Devices",
    "Isolation",
    "LogConfig",
    "MaskedPaths",
    "Memory",
    "MemorySwap",
    "Mounts",
    "NanoCpus",
    "NetworkMode",
    "PortBindings",
    "ReadonlyPaths",
    "RestartPolicy",
    "Tmpfs",
    "Ulimits",
    "VolumesFrom",
    "Annotations",
];

/// Options that are lost when baton recreates the container, each with the field that shows it. A
/// unit has no terminal and no input.
const DROPPED_FIELDS: [(&str, &str); 4] = [
    ("/Config/Tty", "--tty"),
    ("/Config/OpenStdin", "--interactive"),
    ("/Config/Healthcheck/Test", "--health-cmd"),
    ("/Config/MacAddress", "--mac-address"),
];

/// Options that are lost when baton recreates the container, and that only podman's `CreateCommand`
/// shows.
const DROPPED_OPTIONS: [&str; 9] = [
    "--annotation",
    "--cgroupns",
    "--cgroups",
    "--expose",
    "--ip6",
    "--mac-address",
    "--systemd",
    "--tz",
    "--umask",
];

/// Length of the period for `--cpu-quota`, in microseconds, unless `--cpu-period` names one.
const DEFAULT_CPU_PERIOD_MICROS: f64 = 100_000.0;

/// Fields with settings that prevent an adoption, each with its name in messages.
const UNSUPPORTED_FIELDS: [(&str, &str); 7] = [
    ("/Config/Labels/baton.release", "a unit that baton has written"),
    ("/HostConfig/Links", "--link"),
    ("/HostConfig/DeviceRequests", "--gpus"),
    ("/HostConfig/PublishAllPorts", "--publish-all"),
    ("/Config/Secrets", "--secret"),
    ("/Config/Labels/PODMAN_SYSTEMD_UNIT", "a systemd unit of its own"),
    ("/Pod", "a pod"),
];

/// Prefixes of the variables that podman sets by itself.
const PODMAN_VARIABLES: [&str; 4] = [
    "container=",
    "HOSTNAME=",
    "TERM=",
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
];

/// The `inspect` output for a container and for its image.
pub(super) struct InspectedContainer {
    pub(super) engine: ContainerEngine,
    pub(super) container: Value,
    pub(super) image: Value,
}

/// Returns the values of a field as strings. An empty or missing field has none, and a map yields
/// `key=value`.
pub(super) fn field_values(value: &Value, pointer: &str) -> Vec<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    match value.pointer(pointer) {
        None | Some(Value::Null | Value::Bool(false)) => Vec::new(),
        Some(value) if *value == "" || *value == 0 => Vec::new(),
        Some(Value::Array(items)) => items.iter().map(text).collect(),
        Some(Value::Object(entries)) => {
            entries.iter().map(|(key, value)| format!("{key}={}", text(value))).collect()
        }
        Some(value) => vec![text(value)],
    }
}

/// Returns the value of a field; empty if it is missing.
pub(super) fn field_text(value: &Value, pointer: &str) -> String {
    field_values(value, pointer).join(" ")
}

impl InspectedContainer {
    fn get(&self, pointer: &str) -> Option<String> {
        field_values(&self.container, pointer).pop()
    }

    fn items(&self, pointer: &str) -> impl Iterator<Item = &Value> {
        self.container.pointer(pointer).and_then(Value::as_array).into_iter().flatten()
    }

    fn entries(&self, pointer: &str) -> impl Iterator<Item = (&String, &Value)> {
        self.container.pointer(pointer).and_then(Value::as_object).into_iter().flatten()
    }

    /// Returns the values of a field that do not come from the image. The next image brings its own
    /// defaults.
    fn overrides(&self, pointer: &str) -> Vec<String> {
        let image_values = field_values(&self.image, pointer);
        field_values(&self.container, pointer)
            .into_iter()
            .filter(|it| !image_values.contains(it))
            .collect()
    }

    /// Returns a setting that keeps the container from being adopted.
    pub(super) fn blocker(&self) -> Option<&'static str> {
        // Engines name an anonymous volume with 64 random digits, and `--rm` deletes it when the
        // container stops.
        let is_anonymous = |mount: &Value| field_text(mount, "/Name").len() == 64;
        let loses_volume =
            self.get("/HostConfig/AutoRemove").is_some() && self.items("/Mounts").any(is_anonymous);
        let other_blockers = [
            (
                self.items("/HostConfig/Mounts")
                    .any(|mount| !field_text(mount, "/VolumeOptions/Subpath").is_empty()),
                "only a part of a volume",
            ),
            (loses_volume, "--rm and a volume without a name, which its first stop would delete"),
            (self.entries("/NetworkSettings/Networks").count() > 1, "several networks"),
            (
                field_text(&self.container, "/HostConfig/NetworkMode").contains(':'),
                "the network of another container",
            ),
        ];
        let fields = UNSUPPORTED_FIELDS.map(|(pointer, name)| (self.get(pointer).is_some(), name));
        fields.into_iter().chain(other_blockers).find_map(|(is_used, name)| is_used.then_some(name))
    }

    /// Returns the lines `NAME=value` that the container was started with.
    pub(super) fn variables(&self) -> Vec<String> {
        let is_automatic = |line: &str| {
            self.engine == ContainerEngine::Podman
                && PODMAN_VARIABLES.iter().any(|it| line.starts_with(it))
        };
        self.overrides("/Config/Env")
            .into_iter()
            .filter(|line| line.contains('=') && !is_automatic(line))
            .collect()
    }

    /// Returns the entrypoint and the command, where they differ from the image's.
    pub(super) fn command(&self) -> (Option<String>, Vec<String>) {
        let differs =
            |pointer| field_text(&self.container, pointer) != field_text(&self.image, pointer);
        if differs("/Config/Entrypoint") {
            // For a program without arguments, podman names the program as its argument.
            let (program, arguments) = (self.get("/Path"), field_values(&self.container, "/Args"));
            let arguments = if arguments == program.as_slice() { Vec::new() } else { arguments };
            return (program, arguments);
        }
        (
            None,
            if differs("/Config/Cmd") {
                field_values(&self.container, "/Config/Cmd")
            } else {
                Vec::new()
            },
        )
    }

    /// Returns the published ports as `[host address, host port, container port]`.
    pub(super) fn published_ports(&self) -> Vec<[String; 3]> {
        let ports =
            self.entries("/HostConfig/PortBindings").flat_map(|(container_port, bindings)| {
                let container_port = container_port.trim_end_matches("/tcp");
                bindings.as_array().into_iter().flatten().map(move |binding| {
                    [
                        field_text(binding, "/HostIp"),
                        field_text(binding, "/HostPort"),
                        container_port.to_owned(),
                    ]
                })
            });
        ports.collect()
    }

    /// Returns the server's settings for a container like this one, whose service has this port.
    pub(super) fn config(&self, port: u16) -> ContainerConfig {
        let (network, settings) = self.entries("/NetworkSettings/Networks").next().unzip();
        let (settings, id) = (settings.unwrap_or(&Value::Null), field_text(&self.container, "/Id"));
        let network = network.cloned().or_else(|| self.get("/HostConfig/NetworkMode"));
        // Docker 29.0 and 29.1 print an empty address for a container without a fixed one.
        let has_fixed_ip =
            self.was_given("--ip") || !field_text(settings, "/IPAMConfig/IPv4Address").is_empty();
        // Engines refuse --cpu-quota beside --cpus, which a release may set. Both mean the same.
        let quota = self.numeric_limit("CpuQuota").map(|micros| {
            micros / self.numeric_limit("CpuPeriod").unwrap_or(DEFAULT_CPU_PERIOD_MICROS)
        });
        let cpus = self.numeric_limit("NanoCpus").map(|nanos| nanos / 1e9).or(quota);
        // Engines add the container's short id (12 digits) as an alias. It is not carried over.
        ContainerConfig {
            engine: self.engine,
            name: self.get("/Name").map(|name| name.trim_start_matches('/').to_owned()),
            network: network.filter(|name| !["bridge", "podman"].contains(&name.as_str())),
            ip: has_fixed_ip.then(|| field_text(settings, "/IPAddress")),
            aliases: field_values(settings, "/Aliases")
                .into_iter()
                .filter(|alias| Some(alias.as_str()) != id.get(..12))
                .collect(),
            ports: self.published_ports().into_iter().map(|it| port_mapping(it, port)).collect(),
            volumes: self.items("/Mounts").filter_map(volume_mapping).collect(),
            user: self.overrides("/Config/User").pop(),
            memory: self.get("/HostConfig/Memory"),
            cpus: cpus.map(|cpus| cpus.to_string()),
            arguments: self.arguments(),
        }
    }

    /// Returns a numeric field of `HostConfig`, if it is positive and so sets a limit.
    fn numeric_limit(&self, field: &str) -> Option<f64> {
        self.get(&format!("/HostConfig/{field}"))?.parse().ok().filter(|it: &f64| *it > 0.0)
    }

    /// Returns the settings that are lost when baton recreates the container. A field that baton
    /// does not know is listed under the engine's name for it.
    pub(super) fn dropped_settings(&self) -> Vec<String> {
        let has = |value: &Value, pointer: &str| !field_values(value, pointer).is_empty();
        let fields =
            DROPPED_FIELDS.iter().filter(|(pointer, _)| !self.overrides(pointer).is_empty());
        let given_options = DROPPED_OPTIONS.into_iter().filter(|it| self.was_given(it));
        let mut names = fields.map(|(_, name)| *name).chain(given_options).collect_set();
        let networks = || self.entries("/NetworkSettings/Networks").map(|(_, it)| it);
        let is_published = |port: &str| {
            self.entries("/HostConfig/PortBindings").any(|(it, _)| port.starts_with(it))
        };
        let other_settings = [
            (networks().any(|it| has(it, "/IPAMConfig/IPv6Address")), "--ip6"),
            (networks().any(|it| has(it, "/IPAMConfig/LinkLocalIPs")), "--link-local-ip"),
            (networks().any(|it| has(it, "/DriverOpts")), "the driver options of --network"),
            (self.overrides("/Config/ExposedPorts").iter().any(|it| !is_published(it)), "--expose"),
            (
                self.engine == ContainerEngine::Docker
                    && self.get("/HostConfig/Annotations").is_some(),
                "--annotation",
            ),
            (
                self.items("/HostConfig/Mounts").any(|mount| {
                    ["/TmpfsOptions", "/BindOptions/Propagation", "/VolumeOptions/DriverConfig"]
                        .iter()
                        .any(|option| has(mount, option))
                }),
                "the options of --mount",
            ),
        ];
        names.extend(
            other_settings.into_iter().filter_map(|(is_used, name)| is_used.then_some(name)),
        );
        let is_known = |field: &str| {
            IGNORED_FIELDS.contains(&field) || OPTIONS.iter().any(|(it, ..)| *it == field)
        };
        let unknown_fields =
            self.entries("/HostConfig").filter(|(field, value)| !is_known(field) && has(value, ""));
        let unknown_fields = unknown_fields.map(|(field, _)| format!("HostConfig.{field}"));
        names.into_iter().map(str::to_owned).chain(unknown_fields).collect()
    }

    /// Whether podman has recorded an option in the command that created the container.
    fn was_given(&self, option: &str) -> bool {
        field_values(&self.container, "/Config/CreateCommand")
            .iter()
            .any(|arg| arg.split('=').next() == Some(option))
    }

    fn arguments(&self) -> Vec<String> {
        let mut args = Vec::new();
        let mut add = |option: &str, values: Vec<String>, defaults: &[&str]| {
            args.extend(
                values
                    .iter()
                    .filter(|it| !defaults.contains(&it.as_str()))
                    .map(|it| format!("--{option}={it}")),
            );
        };
        for (field, option, defaults) in OPTIONS {
            add(option, field_values(&self.container, &format!("/HostConfig/{field}")), defaults);
        }
        let (id, uname) = (field_text(&self.container, "/Id"), rustix::system::uname());
        add(
            "hostname",
            self.overrides("/Config/Hostname"),
            &[id.get(..12).unwrap_or_default(), &uname.nodename().to_string_lossy()],
        );
        // By default, engines allow as much swap as memory.
        let default_swap =
            self.numeric_limit("Memory").map(|bytes| (bytes * 2.0).to_string()).unwrap_or_default();
        if !default_swap.is_empty() {
            add(
                "memory-swap",
                field_values(&self.container, "/HostConfig/MemorySwap"),
                &[&default_swap],
            );
        }
        // For Docker, 0 turns swapping off. For podman, it means that nothing is set.
        let swappiness = self.container.pointer("/HostConfig/MemorySwappiness");
        if self.engine == ContainerEngine::Docker && swappiness.is_some_and(|it| *it == 0) {
            add("memory-swappiness", vec!["0".to_owned()], &[]);
        }
        add("domainname", self.overrides("/Config/Domainname"), &[]);
        add("workdir", self.overrides("/Config/WorkingDir"), &["/"]);
        // With these labels, Compose would take the next container for its own.
        add(
            "label",
            self.overrides("/Config/Labels")
                .into_iter()
                .filter(|it| !it.starts_with("com.docker.compose."))
                .collect(),
            &[],
        );
        add("tmpfs", self.tmpfs_mounts(), &[]);
        add("ulimit", self.items("/HostConfig/Ulimits").map(format_ulimit).collect(), &[]);
        let device = |mapping| {
            let parts = ["/PathOnHost", "/PathInContainer", "/CgroupPermissions"]
                .map(|part| field_text(mapping, part));
            parts.join(":").trim_end_matches(':').to_owned()
        };
        add("device", self.items("/HostConfig/Devices").map(device).collect(), &[]);
        if !self.overrides("/Config/User").is_empty()
            && !args.iter().any(|it| it.contains("no-new-privileges"))
        {
            args.push("--security-opt=no-new-privileges=false".to_owned());
        }
        args
    }

    fn tmpfs_mounts(&self) -> Vec<String> {
        let from_tmpfs_option = field_values(&self.container, "/HostConfig/Tmpfs")
            .into_iter()
            .map(|entry| entry.trim_end_matches('=').replacen('=', ":", 1));
        let from_mount_option =
            self.items("/HostConfig/Mounts").filter(|it| field_text(it, "/Type") == "tmpfs");
        from_tmpfs_option.chain(from_mount_option.map(|it| field_text(it, "/Target"))).collect()
    }

    /// Returns the signal that stops the container, unless it is the usual one or that of the
    /// image.
    pub(super) fn stop_signal(&self) -> Option<String> {
        self.overrides("/Config/StopSignal")
            .pop()
            .filter(|_| self.engine == ContainerEngine::Docker || self.was_given("--stop-signal"))
    }

    /// Whether a path in the container belongs to a mount, or leads to one.
    pub(super) fn is_mounted(&self, path: &str) -> bool {
        let mut mount_points = self
            .items("/Mounts")
            .map(|it| field_text(it, "/Destination"))
            .chain(self.tmpfs_mounts());
        mount_points.any(|mount_point| mount_point.starts_with(path))
    }
}

fn port_mapping([address, host_port, container_port]: [String; 3], service_port: u16) -> String {
    let host_port = if host_port == service_port.to_string() { PORT_VARIABLE } else { &host_port };
    match address.as_str() {
        "" if host_port.is_empty() => container_port,
        "" => format!("{host_port}:{container_port}"),
        _ if address.contains(':') => format!("[{address}]:{host_port}:{container_port}"),
        _ => format!("{address}:{host_port}:{container_port}"),
    }
}

fn volume_mapping(mount: &Value) -> Option<String> {
    let source = match field_text(mount, "/Type").as_str() {
        "volume" => field_text(mount, "/Name"),
        "bind" => field_text(mount, "/Source"),
        _ => return None,
    };
    let mut modes: Vec<_> = field_text(mount, "/Mode")
        .split(',')
        .filter(|it| !["", "ro", "rw"].contains(it))
        .map(str::to_owned)
        .collect();
    modes.extend(field_values(mount, "/RW").is_empty().then(|| "ro".to_owned()));
    Some(
        format!("{source}:{}:{}", field_text(mount, "/Destination"), modes.join(","))
            .trim_end_matches(':')
            .to_owned(),
    )
}

fn format_ulimit(limit: &Value) -> String {
    let number = |key| limit.get(key).and_then(Value::as_i64).unwrap_or(-1);
    format!(
        "{}={}:{}",
        field_text(limit, "/Name").trim_start_matches("RLIMIT_").to_lowercase(),
        number("Soft"),
        number("Hard")
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_from_the_image_are_not_carried_over() {
        let image = json!({ "Config": { "Env": ["VERSION=1"], "Cmd": ["serve"], "User": "app" } });
        let container = json!({
            "Config": { "Env": ["VERSION=1", "KEY=a b"], "Cmd": ["serve"], "User": "app" },
            "HostConfig": { "Memory": 1024, "NanoCpus": 1_500_000_000, "CapAdd": ["NET_ADMIN"], "Privileged": false },
        });
        let inspected = InspectedContainer { engine: ContainerEngine::Docker, container, image };
        let config = inspected.config(80);
        assert_eq!(inspected.variables(), ["KEY=a b"]);
        assert_eq!((inspected.command(), config.user), ((None, Vec::new()), None));
        assert_eq!(
            [config.memory.unwrap(), config.cpus.unwrap(), config.arguments.concat()],
            ["1024", "1.5", "--cap-add=NET_ADMIN"]
        );
    }

    #[test]
    fn each_option_is_carried_over_or_reported() {
        let container = json!({
            "Config": { "Tty": true, "OpenStdin": true },
            "HostConfig": {
                "CpuQuota": 50_000, "Memory": 1024, "MemorySwap": -1, "OomScoreAdj": 500,
                "BlkioDeviceReadBps": [{ "Path": "/dev/sda", "Rate": 1 }], "OfALaterEngine": 0,
            },
            "NetworkSettings": { "Networks": { "back": { "IPAMConfig": { "IPv4Address": "" }, "IPAddress": "172.18.0.3" } } },
        });
        let inspected =
            InspectedContainer { engine: ContainerEngine::Docker, container, image: Value::Null };
        let config = inspected.config(80);
        assert_eq!((config.cpus.as_deref(), config.ip), (Some("0.5"), None));
        assert_eq!(config.arguments, ["--oom-score-adj=500", "--memory-swap=-1"]);
        assert_eq!(
            inspected.dropped_settings(),
            ["--interactive", "--tty", "HostConfig.BlkioDeviceReadBps"]
        );
    }

    #[test]
    fn volume_that_a_stop_would_delete_blocks_adoption() {
        let container =
            json!({ "HostConfig": { "AutoRemove": true }, "Mounts": [{ "Name": "a".repeat(64) }] });
        assert!(
            InspectedContainer { engine: ContainerEngine::Docker, container, image: Value::Null }
                .blocker()
                .is_some()
        );
    }
}
