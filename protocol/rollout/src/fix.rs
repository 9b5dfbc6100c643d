//! Suggested fixes for problems. A fix stores its command as a list of arguments, and is rendered
//! for the admin's shell: on a laptop, it gets the options or the `ssh` call that reach the right
//! server.

use std::collections::BTreeMap;
use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// Step that ends a problem, or shows its cause.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Fix {
    /// Condition or purpose of the command. Without a command, what a person is to do.
    pub hint: Option<String>,
    /// Server on which to run the command as root; missing if any one will do.
    pub server: Option<String>,
    /// Program and arguments. A word in capitals is for a person to replace.
    command: Vec<String>,
}

/// Defines the only constructors of commands, so that a test can parse each.
macro_rules! commands {
    ($($name:ident($($field:ident),*) => $template:literal,)*) => {
        impl Fix {
            /// All kinds of commands, with their parameters in braces.
            pub const TEMPLATES: &[&str] = &[$($template),*];
            $(
                #[doc = concat!("Returns `", $template, "`.")]
                pub fn $name($($field: impl Display),*) -> Self {
                    Self::from_template($template, &[$((concat!("{", stringify!($field), "}"), $field.to_string())),*])
                }
            )*
        }
    };
}

commands! {
    add_server() => "baton server add USER@HOST",
    admit(server, group) => "baton server allow {server} --group {group}",
    advertise(port) => "baton config set advertise ADDRESS:{port}",
    allow_downtime(group) => "baton group set {group} --allow-downtime",
    apply_haproxy(group) => "baton lb haproxy -g {group} --apply /etc/haproxy/haproxy.cfg",
    apply_nginx(group) => "baton lb nginx -g {group} --apply",
    deploy(version, group) => "baton deploy {version} -g {group}",
    doctor() => "baton doctor",
    drop_balancer(group) => "baton group create {group} --balancer none",
    end_quarantine(server, group) => "baton server quarantine {server} -g {group} --end",
    follow(group, source) => "baton follow -g {group} {source}",
    logs(group) => "baton logs -g {group}",
    new_token() => "baton token",
    notify() => "baton notify",
    override_permit(permit) => "baton rollout override {permit} --fenced --reason WHY",
    prepare(group) => "baton server prepare -g {group}",
    serve_as_is(server, group) => "baton server add {server} -g {group} --prepared --as-is",
    recover() => "baton recover",
    reload_config() => "baton config reload",
    renew_group(group) => "baton group create {group}",
    resume(group) => "baton rollout resume -g {group}",
    replace_server(server) => "baton server replace {server} USER@HOST",
    restart(group) => "baton restart -g {group}",
    restart_server(group, server) => "baton restart -g {group} --server {server}",
    roll_back(group) => "baton rollback -g {group}",
    roll_back_to(group, version) => "baton rollback -g {group} --to {version}",
    set_variable(group) => "baton env set NAME -g {group}",
    scrub() => "baton release scrub",
    second_port(group, port) => "baton group set {group} --second-port {port}",
    separate_files(group) => "baton group set {group} --separate-files",
    server_off(server) => "baton server off {server}",
    show_rollout(group) => "baton rollout show -g {group}",
    unadopt(group) => "baton unadopt -g {group}",
    undo_preparation(group) => "baton server prepare -g {group} --undo",
    undo_settings(group) => "baton env undo -g {group}",
    upgrade() => "baton upgrade FILE",
    allow_haproxy() => "setsebool -P haproxy_connect_any on",
    change_owner(user, path) => "chown {user} {path}",
    disable_unit(unit) => "systemctl disable --now {unit}",
    enable_unit(unit) => "systemctl enable {unit}",
    journal(unit) => "journalctl -u {unit} -n 50",
    large_directories(inodes, path) => "du --inodes -xd3 --threshold={inodes} {path}",
    large_files(kibibytes, path) => "du -xahd3 --threshold={kibibytes}K {path}",
    listeners(port) => "ss -tlnp sport = :{port}",
    make_private(path) => "chmod 600 {path}",
    open_ports(address, ports) => "ufw allow proto tcp from {address} to any port {ports}",
    restart_unit(unit) => "systemctl restart {unit}",
    start_unit(unit) => "systemctl start {unit}",
    synchronize_clock() => "timedatectl set-ntp true",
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

    /// Creates a fix from a command found in a stored message. The command line parser must have
    /// accepted `args`.
    pub fn from_args(args: &[&str]) -> Self {
        Self { command: args.iter().map(ToString::to_string).collect(), ..Self::default() }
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
            (Some((executable, arguments)), route) if executable == "baton" => {
                let options = route.as_ref().map_or(&shell.options, |route| &route.options);
                shell_join([executable].into_iter().chain(options).chain(arguments))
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

/// Returns a message with its fixes as further sentences, as a shell on a server needs them.
pub fn join(text: &str, fixes: &[Fix]) -> String {
    let sentences = fixes.iter().map(|fix| fix.to_sentence(&ShellContext::default()));
    Vec::from_iter([text.to_owned()].into_iter().chain(sentences)).join(". ")
}

fn shell_join<'a>(args: impl IntoIterator<Item = &'a String>) -> String {
    Vec::from_iter(args.into_iter().map(|word| shell_quote(word))).join(" ")
}

fn shell_quote(word: &str) -> String {
    match !word.is_empty()
        && word
            .chars()
            .all(|character| character.is_alphanumeric() || "@%+=:,./_-".contains(character))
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
