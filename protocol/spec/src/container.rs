//! The `[container]` section of `baton.toml`.
//!
//! The container engine runs as root, so a release may only use settings that give it no privileges
//! on the server.

use core::num::NonZeroU16;

use serde::{Deserialize, Serialize};

use baton_base::codec::Field;

/// Options of `docker run` and `podman run` that a release may use. Those that end with `=` take
/// any value.
const ALLOWED_OPTIONS: [&str; 9] = [
    "--init",
    "--read-only",
    "--no-healthcheck",
    "--security-opt=no-new-privileges",
    "--cap-drop=",
    "--hostname=",
    "--shm-size=",
    "--tmpfs=",
    "--workdir=",
];

/// Settings of the containers that run the image of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ContainerSpec {
    /// Port inside the container; `None` if the service listens at the server's `port` there, too.
    pub port: Option<NonZeroU16>,
    /// Overrides the image's entry point.
    pub entrypoint: Option<String>,
    /// User inside the container. This is harmless, because the image could set the same user.
    pub user: Option<String>,
    /// Memory limit, such as `512m`.
    pub memory: Option<String>,
    /// CPU limit, such as `1.5`.
    pub cpus: Option<String>,
    /// Further options for the engine.
    pub arguments: Vec<String>,
    /// Whether tasks, jobs, workers and `baton run` start their commands themselves, and not as
    /// arguments of the entry point.
    #[serde(with = "Field::<6>")]
    pub bypass_entrypoint: bool,
}

/// Why a release cannot run in a container.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ContainerError {
    /// An option could give rights on the server.
    #[error(
        "container.arguments: a release cannot use \"{0}\", only {harmless}. Other options \
         belong in [groups.NAME.container] of each server's node.toml",
        harmless = ALLOWED_OPTIONS.join(" ")
    )]
    Argument(String),
    /// A variable does not fit into the engine's environment file.
    #[error(
        "env: {0:?} cannot be passed to a container: a name has only letters, digits and _ . -, \
         and a value has one line"
    )]
    Variable(String),
    /// The release has `assets`.
    #[error(
        "assets: baton cannot add files to an image. Serve the static files from a volume, or \
         from another server"
    )]
    Assets,
}

impl ContainerSpec {
    /// Rejects options that could give privileges on the server.
    pub(super) fn check(&self) -> Result<(), ContainerError> {
        let is_harmless = |argument: &str| {
            ALLOWED_OPTIONS.iter().any(|option| {
                argument == *option || (option.ends_with('=') && argument.starts_with(option))
            })
        };
        let forbidden_argument = self.arguments.iter().find(|argument| !is_harmless(argument));
        forbidden_argument
            .map_or(Ok(()), |argument| Err(ContainerError::Argument(argument.clone())))
    }
}

/// Rejects a variable that does not fit into one `NAME=value` line. For any other line, engines
/// pass on their own variables.
pub fn check_variable(name: &str, value: &str) -> Result<(), ContainerError> {
    let is_name_char = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '.' | '-');
    let fits =
        !name.is_empty() && name.chars().all(is_name_char) && !value.contains(['\n', '\r', '\0']);
    fits.then_some(()).ok_or_else(|| ContainerError::Variable(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use crate::service::{fill, parse};

    fn file(rest: &str) -> String {
        format!("[ready]\nhttp = 'http://127.0.0.1:80/'\n[container]\n{rest}")
    }

    #[test]
    fn an_image_needs_no_command() {
        let spec = parse(&file("[run]\nenv = { A = 'b' }")).unwrap().spec.unwrap();
        assert!(!spec.needs_custom_unit());
    }

    #[test]
    fn privileged_options_are_rejected() {
        assert!(parse(&file("arguments = ['--init', '--tmpfs=/tmp']")).is_ok());
        for argument in [
            "--privileged",
            "-v/:/host",
            "--init-path=/etc/shadow",
            "--tmpfs",
            "--security-opt=seccomp=unconfined",
            "alpine",
        ] {
            let error =
                parse(&file(&format!("arguments = ['{argument}']"))).unwrap_err().to_string();
            assert!(error.contains(argument) && error.contains("node.toml"), "{error}");
        }
        let error = parse(&file("volumes = ['/:/host']")).unwrap_err().to_string();
        insta::assert_snapshot!(error, @"container.volumes: each server decides this itself, in [groups.NAME.container] of its node.toml");
    }

    #[test]
    fn variable_with_a_line_break_is_rejected_after_substitution() {
        let spec = parse(&file("[run]\nenv = { A = '${a}' }")).unwrap().spec.unwrap();
        assert!(fill(&spec, &[("a".to_owned(), "1\nSECRET".to_owned())].into()).is_err());
    }
}
