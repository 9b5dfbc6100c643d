//! Limits Docker's own copy of a container's output. The journal already has every line, and by
//! default Docker's log file grows without bound.

use std::path::Path;

use serde_json::Value;

use baton_files::text_file;

/// Docker's default driver, and the options that keep its file small.
const DRIVER: &str = "json-file";
const LIMITS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "3")];

const CONFIG: &str = "/etc/docker/daemon.json";
const CONFIG_BYTES_MAX: u64 = 1024 * 1024;

/// Returns the `docker run` options that limit the log. Empty if the container's `arguments` or the
/// Docker daemon already set another driver or a size.
pub(super) fn options(arguments: &[String]) -> Vec<String> {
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
    missing_options(
        &[&args, arguments].concat(),
        &serde_json::from_str(&config.unwrap_or_default()).unwrap_or_default(),
    )
}

fn missing_options(args: &[String], config: &Value) -> Vec<String> {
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
    fn configured_driver_or_size_takes_precedence() {
        let added = |args: &str, config| {
            missing_options(&Vec::from_iter(args.split(' ').map(String::from)), &config).join(" ")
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
