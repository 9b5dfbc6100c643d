//! Finds out how an ssh login becomes root, and prompts for the `sudo` password if one is needed.

use std::sync::{Mutex, OnceLock, PoisonError};

use baton_api::exit::CommandError;

use super::login::Login;
use super::{last_line, without_user};

/// Prints one line with the state of baton's daemon, followed by `root`, `sudo`, or the reason why
/// `sudo` fails. `sudo` reads from `/dev/null`, because with `log_input` it would leave standard
/// input non-blocking.
pub const LOGIN_PROBE_SCRIPT: &str = r#"if [ "$(id -u)" = 0 ]; then way=root; else way=$(LC_ALL=C sudo -n true </dev/null 2>&1) && way=sudo; fi
printf '\nbaton login: %s: %s\n' "$(systemctl is-active baton 2>/dev/null)" "$(printf %s "$way" | tail -n 1)"
"#;

/// Maximum number of password prompts for one server.
const ATTEMPTS_MAX: usize = 3;

/// Tried first on the command's other servers, so that the user usually types it only once.
static LAST_ACCEPTED_PASSWORD: Mutex<Option<String>> = Mutex::new(None);

/// Result of [`LOGIN_PROBE_SCRIPT`].
pub struct LoginProbe {
    pub is_daemon_stopped: bool,
    sudo_result: String,
}

impl LoginProbe {
    /// Parses a line of the probe's output. Returns `None` for other lines, such as those of the
    /// shell's startup files.
    pub fn parse_line(line: &str) -> Option<Self> {
        let (daemon, sudo_result) = line.strip_prefix("baton login: ")?.split_once(": ")?;
        Some(Self {
            is_daemon_stopped: matches!(daemon, "inactive" | "failed"),
            sudo_result: sudo_result.trim().to_owned(),
        })
    }

    /// Returns the result for a probe that did not run, with the last error line as the reason.
    pub fn from_stderr(errors: &str) -> Self {
        Self { is_daemon_stopped: false, sudo_result: last_line(errors).to_owned() }
    }

    /// Returns how the login becomes root. A `sudo` that needs a password is accepted only if the
    /// user can be prompted.
    pub fn root_access(&self, login: &Login, can_prompt: bool) -> Result<RootAccess, CommandError> {
        match self.sudo_result.as_str() {
            "root" => Ok(RootAccess::AlreadyRoot),
            "sudo" => Ok(RootAccess::Sudo),
            reason
                if can_prompt
                    && (reason.contains("password is required")
                        || reason.contains("authentication is required")) =>
            {
                Ok(RootAccess::Password(OnceLock::new()))
            }
            reason if reason.contains("must have a tty") => Err(CommandError::refused(format!(
                "{}: its sudo demands a terminal. Remove `Defaults requiretty` from its sudoers, or name root@{}",
                login.host,
                without_user(&login.destination)
            ))),
            reason => Err(CommandError::refused(format!(
                "{}: this login cannot become root: {reason}. Name root@{}, or allow sudo without a password there",
                login.host,
                without_user(&login.destination)
            ))),
        }
    }
}

/// How a login becomes root.
pub enum RootAccess {
    /// The probe has not answered yet. A script then runs only if that needs no password.
    Unknown,
    AlreadyRoot,
    /// `sudo` needs no password.
    Sudo,
    /// `sudo` needs a password. The user is prompted on first use.
    Password(OnceLock<String>),
}

impl std::fmt::Debug for RootAccess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.prefix(false))
    }
}

impl RootAccess {
    /// Returns the prefix that runs a command as root. On a terminal, `sudo` prompts by itself.
    /// Otherwise it reads the first line of the input, and `-k` makes it do so even if it has
    /// cached credentials.
    pub fn prefix(&self, has_terminal: bool) -> &'static str {
        match self {
            Self::Unknown => r#"$([ "$(id -u)" = 0 ] || echo sudo -n) "#,
            Self::AlreadyRoot => "",
            Self::Sudo => "sudo -n ",
            Self::Password(_) if has_terminal => "sudo ",
            Self::Password(_) => "sudo -k -S -p '' ",
        }
    }

    pub fn has_password(&self) -> bool {
        matches!(self, Self::Password(cached) if cached.get().is_some())
    }

    /// Returns the password, if one is needed. Prompts until the server `accepts` one, up to
    /// [`ATTEMPTS_MAX`] times.
    pub fn password(
        &self,
        host: &str,
        accepts: impl Fn(&str) -> Result<bool, CommandError>,
    ) -> Result<Option<&str>, CommandError> {
        let Self::Password(cached) = self else { return Ok(None) };
        let mut last_accepted =
            LAST_ACCEPTED_PASSWORD.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(password) = cached.get() {
            return Ok(Some(password));
        }
        let terminal = console::Term::stderr();
        let prompt = |_| {
            terminal
                .write_str(&format!("Password for sudo on {host}: "))
                .and_then(|()| terminal.read_secure_line())
        };
        for password in
            last_accepted.take().map(Ok).into_iter().chain((0..ATTEMPTS_MAX).map(prompt))
        {
            let password = password.map_err(CommandError::error)?;
            if accepts(&password)? {
                *last_accepted = Some(password.clone());
                return Ok(Some(cached.get_or_init(|| password)));
            }
        }
        Err(CommandError::refused(format!(
            "{host}: sudo refuses the password, or this login may not use sudo"
        )))
    }
}
