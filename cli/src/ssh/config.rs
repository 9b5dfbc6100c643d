//! The admin's ssh configuration for one server. An option on the command line of `ssh` wins over
//! that configuration, so baton passes a default only where the admin has set nothing.

use std::io;
use std::process::Stdio;

use super::login::Login;

/// Each option that keeps `ssh` from waiting forever: its name, the value that `ssh -G` prints if it
/// is not set, and baton's default in seconds.
const TIMEOUTS: [(&str, &str, u32); 2] =
    [("connecttimeout", "none", 10), ("serveraliveinterval", "0", 10)];

/// Output of `ssh -G`.
#[derive(Debug)]
pub struct SshConfig(pub String);

impl SshConfig {
    /// A configuration that `ssh` refuses gives no values. The login then fails with its message.
    pub fn read(login: &Login) -> io::Result<Self> {
        let mut ssh = super::ssh();
        ssh.args(login.options()).args(["-G", "--", &login.destination]).stdin(Stdio::null());
        Ok(Self(String::from_utf8_lossy(&ssh.output()?.stdout).into_owned()))
    }

    /// Returns the value of an option, whose name is in lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    pub fn missing_timeouts(&self) -> impl Iterator<Item = String> {
        let missing =
            TIMEOUTS.iter().filter(|(name, unset, _)| self.get(name).is_none_or(|it| it == *unset));
        missing.map(|(name, _, seconds)| format!("-o{name}={seconds}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_timeout_that_the_admin_has_not_set_gets_a_default() {
        let options = |text: &str| Vec::from_iter(SshConfig(text.to_owned()).missing_timeouts());
        let [connect, alive] = ["-oconnecttimeout=10", "-oserveraliveinterval=10"];
        assert_eq!(options("serveraliveinterval 0\nconnecttimeout none\n"), [connect, alive]);
        assert_eq!(options("serveraliveinterval 0\nconnecttimeout 60\n"), [alive]);
        assert_eq!(options("serveraliveinterval 120\nconnecttimeout none\n"), [connect]);
    }
}
