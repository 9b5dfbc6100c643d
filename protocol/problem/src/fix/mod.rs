//! Suggested fixes for problems. A fix stores its command as a list of arguments, and is rendered
//! for the admin's shell: on a laptop, it gets the options or the `ssh` call that reach the right
//! server.

mod catalog;
mod explanation;
pub mod prose;

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

pub use catalog::{is_per_server, log_hint};
pub use explanation::{Explanation, explain};

/// Step that ends a problem, or shows its cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, derive_more::Display)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[display("{}", shell_join(command))]
pub struct Fix {
    /// Condition or purpose of the command. Without a command, what a person is to do.
    pub hint: Option<String>,
    /// Server on which to run the command as root; missing if any one will do.
    pub server: Option<String>,
    /// Program and arguments. A word in capitals is for a person to replace.
    command: Vec<String>,
}

/// Where the admin types commands. The default is a shell on a server.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ShellContext {
    /// Options with which baton reaches the mesh.
    pub options: Vec<String>,
    /// Routes to the servers whose SSH logins the laptop knows.
    pub servers: BTreeMap<String, SshRoute>,
    /// Set only on a laptop: the prefix (`USER@` or empty) that turns the name of any other server
    /// into an SSH login.
    pub user: Option<String>,
    /// Service of the project in which the admin types, which chooses among several groups.
    pub service: Option<baton_base::id::ServiceName>,
}

/// How a laptop reaches one server.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SshRoute {
    /// Options that make baton address this server.
    pub options: Vec<String>,
    /// Arguments of `ssh`, the destination last.
    pub ssh: Vec<String>,
}

impl ShellContext {
    /// Returns `baton` with the options that take the command `args` to the mesh, or to `server`.
    pub fn baton_for(&self, args: &str, server: Option<&str>) -> String {
        let server = server.or(is_per_server(args).then_some("SERVER"));
        let route = server.and_then(|server| self.route_to(server));
        let options = route.as_ref().map_or(&self.options, |route| &route.options);
        shell_join([&"baton".to_owned()].into_iter().chain(options))
    }

    fn route_to(&self, server: &str) -> Option<SshRoute> {
        self.servers.get(server).cloned().or_else(|| {
            let login = format!("{}{server}", self.user.as_ref()?);
            Some(SshRoute { options: vec!["--ssh".to_owned(), login.clone()], ssh: vec![login] })
        })
    }
}

impl Fix {
    fn from_template(template: &str, values: &[(&str, String)]) -> Self {
        let fill = |word: &str| match values.iter().find(|(name, _)| word.contains(name)) {
            Some((name, value)) => word.replace(name, value),
            None => word.to_owned(),
        };
        Self { command: template.split(' ').map(fill).collect(), ..Self::default() }
    }

    /// Returns a step for which there is no command.
    pub fn manual(instruction: impl Display) -> Self {
        Self::default().hint(instruction)
    }

    /// Says when or why to run the command.
    #[must_use]
    pub fn hint(self, hint: impl Display) -> Self {
        Self { hint: Some(hint.to_string()), ..self }
    }

    /// Says where to run the command.
    #[must_use]
    pub fn on(self, server: impl Display) -> Self {
        Self { server: Some(server.to_string()), ..self }
    }

    /// Appends options that the admin passed earlier.
    #[must_use]
    pub fn with_options(mut self, options: impl IntoIterator<Item = String>) -> Self {
        self.command.extend(options);
        self
    }

    #[must_use]
    pub fn option(self, name: &str, value: impl Display) -> Self {
        self.with_options([name.to_owned(), value.to_string()])
    }

    #[must_use]
    pub fn flag(self, name: &str) -> Self {
        self.with_options([name.to_owned()])
    }

    /// Returns the text that precedes the command, and the command for the admin's shell. Either
    /// may be empty.
    pub fn parts(&self, shell: &ShellContext) -> (String, String) {
        let route = self
            .server
            .as_ref()
            .filter(|_| !self.command.is_empty())
            .and_then(|server| shell.route_to(server));
        let location =
            self.server.as_ref().filter(|_| route.is_none()).map(|server| format!("on {server}"));
        let prefix = Vec::from_iter(self.hint.clone().into_iter().chain(location)).join(", ");
        let command = match (self.command.split_first(), &route) {
            (Some((executable, arguments)), _) if executable == "baton" => {
                let arguments = shell_join(arguments);
                format!("{} {arguments}", shell.baton_for(&arguments, self.server.as_deref()))
            }
            (_, Some(SshRoute { ssh, .. })) => {
                let sudo = if ssh.last().is_some_and(|login| login.starts_with("root@")) {
                    ""
                } else {
                    " sudo"
                };
                // Quote twice: both the local and the remote shell parse these arguments.
                let args = Vec::from_iter(self.command.iter().map(|word| shell_quote(word)));
                format!("ssh -t {}{sudo} {}", shell_join(ssh), shell_join(&args))
            }
            (_, None) => shell_join(&self.command),
        };
        (prefix, command)
    }

    /// Like [`Self::to_text`], with a capital letter unless the step is a bare command.
    pub fn to_sentence(&self, shell: &ShellContext) -> String {
        let mut text = self.to_text(shell);
        if let Some(first_letter) = text.get_mut(..1).filter(|_| !self.parts(shell).0.is_empty()) {
            first_letter.make_ascii_uppercase();
        }
        text
    }

    /// Returns the step in one line, which ends with its command.
    pub fn to_text(&self, shell: &ShellContext) -> String {
        match self.parts(shell) {
            (prefix, command) if prefix.is_empty() || command.is_empty() => prefix + &command,
            (prefix, command) => format!("{prefix}: {command}"),
        }
    }
}

fn shell_join<'a>(args: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(args.into_iter().map(|word| shell_quote(word))).join(" ")
}

fn shell_quote(word: &str) -> String {
    match !word.is_empty()
        && word
            .chars()
            .all(|character| character.is_alphanumeric() || "@%+=:,./_-…".contains(character))
    {
        true => word.to_owned(),
        false => format!("'{}'", word.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn laptop() -> ShellContext {
        let args = |line: &str| line.split(' ').map(str::to_owned).collect();
        let route = SshRoute {
            options: args("--mesh staging --ssh web1"),
            ssh: args("-p 2222 root@10.0.0.1"),
        };
        ShellContext {
            service: None,
            options: args("--mesh staging"),
            servers: [("web1".to_owned(), route)].into(),
            user: Some("dev@".to_owned()),
        }
    }

    #[test]
    fn command_is_rendered_for_a_server_or_a_laptop() {
        for (fix, on_server, on_laptop) in [
            (Fix::restart("web"), "baton restart -g web", "baton --mesh staging restart -g web"),
            (
                Fix::notify().on("web1"),
                "on web1: baton notify",
                "baton --mesh staging --ssh web1 notify",
            ),
            (
                Fix::notify().on("web2").hint("then"),
                "then, on web2: baton notify",
                "then: baton --ssh dev@web2 notify",
            ),
            (Fix::reload_config(), "baton config reload", "baton --ssh dev@SERVER config reload"),
            (
                Fix::start_unit("x").on("web1"),
                "on web1: systemctl start x",
                "ssh -t -p 2222 root@10.0.0.1 systemctl start x",
            ),
        ] {
            assert_eq!(
                [fix.to_text(&ShellContext::default()), fix.to_text(&laptop())],
                [on_server, on_laptop]
            );
        }
    }
}
