//! Sets the limits of a container that would otherwise depend on the version of its engine.
//!
//! - Docker's own copy of the output: the journal already has every line, and by default Docker's
//!   log file grows without bound.
//! - Open files: Docker 29 allows only 1,024, and a process under baton gets [`OPEN_FILES`].

use std::path::Path;

use rustix::process::{Resource, getrlimit};
use serde_json::Value;

use crate::systemd::unit_file::OPEN_FILES;
use baton_files::engine::ContainerEngine;
use baton_files::text_file;

/// Docker's default driver, and the options that keep its file small.
const DRIVER: &str = "json-file";
const LIMITS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "3")];

const CONFIG: &str = "/etc/docker/daemon.json";
const PODMAN_CONFIG: &str = "/etc/containers/containers.conf";
const CONFIG_BYTES_MAX: u64 = 1024 * 1024;

/// Returns the options of `run` for the limits that neither the container's `arguments` nor the
/// Docker daemon set.
pub(super) fn options(engine: ContainerEngine, arguments: &[String]) -> Vec<String> {
    let hard_limit = getrlimit(Resource::Nofile).maximum;
    if engine == ContainerEngine::Podman {
        return podman_options(arguments, hard_limit);
    }
    // Docker's API reports the daemon's log driver, but not the driver's options.
    let docker_pid = std::fs::read_to_string("/run/docker.pid")
        .ok()
        .and_then(|id| id.trim().parse::<u32>().ok());
    let command =
        docker_pid.and_then(|id| std::fs::read_to_string(format!("/proc/{id}/cmdline")).ok());
    let args = Vec::from_iter(command.unwrap_or_default().split('\0').map(str::to_owned));
    let config = text_file::read(
        Path::new(option_values(&args, "--config-file").last().unwrap_or(&CONFIG)),
        CONFIG_BYTES_MAX,
    );
    let args = [&args, arguments].concat();
    let config = serde_json::from_str(&config.unwrap_or_default()).unwrap_or_default();
    log_options(&args, &config)
        .into_iter()
        .chain(open_files_option(&args, &config, hard_limit))
        .collect()
}

/// One `--ulimit` replaces all of podman's `default_ulimits`. Without the one for processes, podman
/// would ask for more of them than some machines allow.
fn podman_options(arguments: &[String], hard_limit: Option<u64>) -> Vec<String> {
    let config = text_file::read(Path::new(PODMAN_CONFIG), CONFIG_BYTES_MAX).unwrap_or_default();
    let has_limits = !option_values(arguments, "--ulimit").is_empty()
        || config.lines().any(|line| line.trim_start().starts_with("default_ulimits"));
    let processes = getrlimit(Resource::Nproc).maximum.map(|max| format!("--ulimit=nproc={max}"));
    let open_files = open_files_option(&[], &Value::Null, hard_limit);
    open_files.into_iter().chain(processes).filter(|_| !has_limits).collect()
}

/// `hard_limit` is that of this daemon. systemd lowers a limit that the machine does not allow, as
/// in an LXC guest, but an engine would refuse to start the container.
fn open_files_option(args: &[String], config: &Value, hard_limit: Option<u64>) -> Option<String> {
    let limits =
        [option_values(args, "--ulimit"), option_values(args, "--default-ulimit")].concat();
    let is_set = limits.iter().any(|limit| limit.starts_with("nofile") || *limit == "host")
        || config["default-ulimits"].get("nofile").is_some();
    let [soft, hard] = OPEN_FILES.map(|limit| limit.min(hard_limit.unwrap_or(u64::MAX)));
    (!is_set).then(|| format!("--ulimit=nofile={soft}:{hard}"))
}

fn log_options(args: &[String], config: &Value) -> Vec<String> {
    let driver =
        option_values(args, "--log-driver").last().copied().or(config["log-driver"].as_str());
    let is_set = |name: &str| {
        config["log-opts"].get(name).is_some()
            || option_values(args, "--log-opt").iter().any(|option| option.starts_with(name))
    };
    if driver.is_some_and(|driver| driver != DRIVER) || is_set("max-size") {
        return Vec::new();
    }
    // Pin the driver: the unit outlives a change of the daemon's default, and another driver would
    // reject these options.
    let limits = LIMITS
        .iter()
        .filter(|(name, _)| !is_set(name))
        .map(|(name, value)| format!("--log-opt={name}={value}"));
    [format!("--log-driver={DRIVER}")].into_iter().chain(limits).collect()
}

/// Returns the values of an option, given as `--option value` or `--option=value`.
fn option_values<'a>(args: &'a [String], option: &str) -> Vec<&'a str> {
    let value = |(index, arg): (usize, &'a String)| match arg.strip_prefix(option)? {
        "" => args.get(index + 1).map(String::as_str),
        rest => rest.strip_prefix('='),
    };
    args.iter().enumerate().filter_map(value).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn container_may_open_as_many_files_as_a_process_unless_the_user_names_a_limit() {
        let option = |args: &str, config, hard_limit| {
            let args = Vec::from_iter(args.split(' ').map(String::from));
            open_files_option(&args, &config, hard_limit).unwrap_or_default()
        };
        assert_eq!(option("--ulimit core=0", Value::Null, None), "--ulimit=nofile=65536:524288");
        assert_eq!(option("", Value::Null, Some(20_000)), "--ulimit=nofile=20000:20000");
        assert_eq!(option("--ulimit=nofile=99", Value::Null, None), "");
        assert_eq!(option("dockerd --default-ulimit nofile=99", Value::Null, None), "");
        assert_eq!(option("", json!({"default-ulimits": {"nofile": {}}}), None), "");
    }

    #[test]
    fn configured_driver_or_size_takes_precedence() {
        let added = |args: &str, config| {
            log_options(&Vec::from_iter(args.split(' ').map(String::from)), &config).join(" ")
        };
        assert_eq!(
            added("dockerd", Value::Null),
            "--log-driver=json-file --log-opt=max-size=10m --log-opt=max-file=3"
        );
        assert_eq!(
            added("--log-opt max-file=9", json!({"log-driver": "json-file"})),
            "--log-driver=json-file --log-opt=max-size=10m"
        );
        assert_eq!(added("", json!({"log-driver": "journald"})), "");
        assert_eq!(added("", json!({"log-opts": {"max-size": "1g"}})), "");
        assert_eq!(added("dockerd --log-driver local", Value::Null), "");
        assert_eq!(added("--log-opt=max-size=1g", Value::Null), "");
    }
}
