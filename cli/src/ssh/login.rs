//! The parameters of an ssh login, and error messages with advice for logins that fail.

use serde::{Deserialize, Serialize};

use crate::ssh::{last_line, shell_quote, sudo_user, without_user};

/// Part of the message about a server whose host key is not known.
pub const UNKNOWN_HOST_KEY: &str = "the host key is not known here";

/// Part of the warning that `ssh` prints about a key file that does not exist.
const KEY_FILE_MISSING: &str = "not accessible: No such file";

/// Command that prompts for a new host key and stores it for all users, whatever `~/.ssh/config`
/// says.
const ACCEPT_HOST_KEY_COMMAND: &str =
    "ssh -o StrictHostKeyChecking=ask -o UserKnownHostsFile=/etc/ssh/ssh_known_hosts";

/// Arguments with which `ssh` logs in to a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// Name of the server in messages.
    pub host: String,
    /// Address or ssh alias of the server, optionally preceded by `USER@`.
    pub destination: String,
    /// `None` leaves the port to `ssh`.
    pub port: Option<u16>,
    /// File with the private key. `None` leaves the choice to `ssh`.
    pub key_file: Option<String>,
}

impl From<&str> for Login {
    fn from(destination: &str) -> Self {
        let destination = destination.to_owned();
        Self { host: destination.clone(), destination, port: None, key_file: None }
    }
}

impl Login {
    /// Returns the options of `ssh` that come before the destination.
    pub fn options(&self) -> Vec<String> {
        let port = self.port.iter().flat_map(|port| ["-p".to_owned(), port.to_string()]);
        let key_file = self.key_file.iter().flat_map(|file| ["-i".to_owned(), file.clone()]);
        port.chain(key_file).collect()
    }

    /// Returns the command with which a user can log in by hand.
    pub fn command(&self) -> String {
        let is_plain = |c: char| c.is_alphanumeric() || "@%+=:,./~_-".contains(c);
        let quote_if_needed =
            |word: String| if word.chars().all(is_plain) { word } else { shell_quote(&word) };
        let options = self.options().into_iter().chain([self.destination.clone()]);
        format!("ssh {}", options.map(quote_if_needed).collect::<Vec<_>>().join(" "))
    }

    fn known_hosts_name(&self) -> String {
        let address = without_user(&self.destination);
        match self.port {
            None | Some(22) => address.to_owned(),
            Some(port) => shell_quote(&format!("[{address}]:{port}")),
        }
    }

    /// Explains a failed login from the standard error of `ssh`, and suggests a command.
    pub fn explain_failure(&self, stderr: &str) -> String {
        let (host, login_command) = (&self.host, self.command());
        if stderr.contains("HOST IDENTIFICATION HAS CHANGED") {
            return format!(
                "{host}: the server has another host key than before. If it was installed anew, forget the old key \
                 (ssh-keygen -R {}), and accept the new one ({login_command}). If not, somebody may be in between",
                self.known_hosts_name()
            );
        }
        if stderr.contains("Host key verification failed") {
            let store_key_command = login_command.replacen("ssh", ACCEPT_HOST_KEY_COMMAND, 1);
            return format!(
                "{host}: {UNKNOWN_HOST_KEY}. Compare it with the server's own, and accept it: {login_command}. \
                 If ssh does not ask, or is set up to store no keys: {store_key_command}"
            );
        }
        let reason = last_line(stderr).trim_end_matches('.');
        if !stderr.contains("Permission denied") {
            return format!("{host}: there is no connection: {reason}. Try it: {login_command}");
        }
        let missing_key_file = self.key_file.as_ref().filter(|_| stderr.contains(KEY_FILE_MISSING));
        let advice = match missing_key_file {
            Some(file) => format!(
                "The key {file} is not on this server: log in here with ssh -A to use the keys of your own machine"
            ),
            None if sudo_user().is_none() => {
                "baton uses your own keys, agent and ~/.ssh/config".to_owned()
            }
            None => {
                "With sudo, keys in an agent need: sudo --preserve-env=SSH_AUTH_SOCK baton init …"
                    .to_owned()
            }
        };
        format!("{host}: the server refuses the login: {reason}. Try it: {login_command}. {advice}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(destination: &str, stderr: &str) -> String {
        Login::from(destination).explain_failure(stderr)
    }

    #[test]
    fn an_unknown_and_a_changed_host_key_need_different_commands() {
        let unknown = "No ED25519 host key is known for web2 and you have requested strict checking.\r\n\
                       Host key verification failed.\r\n";
        let advice = explain("web2", unknown);
        insta::assert_snapshot!(advice, @"web2: the host key is not known here. Compare it with the server's own, and accept it: ssh web2. If ssh does not ask, or is set up to store no keys: ssh -o StrictHostKeyChecking=ask -o UserKnownHostsFile=/etc/ssh/ssh_known_hosts web2");
        let changed = format!("@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\n{unknown}");
        assert!(explain("root@web2", &changed).contains("(ssh-keygen -R web2)"));
    }

    #[test]
    fn other_failures_quote_the_message_of_ssh() {
        let timeout = "ssh: connect to host web2 port 22: Connection timed out\r\n\r\n";
        let expected = "web2: there is no connection: ssh: connect to host web2 port 22: Connection timed out. \
                        Try it: ssh web2";
        assert_eq!(explain("web2", timeout), expected);
        let denied = "banner\nadmin@web2: Permission denied (publickey).\n";
        assert!(
            explain("web2", denied).contains("refuses the login: admin@web2: Permission denied")
        );
    }

    #[test]
    fn suggested_commands_include_port_and_key_file() {
        let login = Login {
            host: "web2".to_owned(),
            destination: "admin@10.0.0.12".to_owned(),
            port: Some(2222),
            key_file: Some("~/.ssh/shop key".to_owned()),
        };
        let login_command = "ssh -p 2222 -i '~/.ssh/shop key' admin@10.0.0.12";
        let timeout =
            login.explain_failure("ssh: connect to host 10.0.0.12 port 2222: timed out\n");
        assert!(timeout.ends_with(login_command), "{timeout}");
        let changed =
            login.explain_failure("@ WARNING: REMOTE HOST IDENTIFICATION HAS CHANGED! @\n");
        insta::assert_snapshot!(changed, @"web2: the server has another host key than before. If it was installed anew, forget the old key (ssh-keygen -R '[10.0.0.12]:2222'), and accept the new one (ssh -p 2222 -i '~/.ssh/shop key' admin@10.0.0.12). If not, somebody may be in between");
        assert!(changed.contains(login_command), "{changed}");
        let no_key = "Warning: Identity file /root/.ssh/shop key not accessible: No such file or directory.\n\
                      admin@10.0.0.12: Permission denied (publickey).\n";
        let no_key = login.explain_failure(no_key);
        insta::assert_snapshot!(no_key, @"web2: the server refuses the login: admin@10.0.0.12: Permission denied (publickey). Try it: ssh -p 2222 -i '~/.ssh/shop key' admin@10.0.0.12. The key ~/.ssh/shop key is not on this server: log in here with ssh -A to use the keys of your own machine");
    }
}
