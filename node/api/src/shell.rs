//! Writes suggested commands as the user of this process has to type them. On a laptop, they get
//! `--mesh` or `--ssh`. In the daemon, they stay bare.

use std::sync::OnceLock;

use baton_problem::fix::prose;

use crate::fix::{Fix, ShellContext};

/// Holds the [`ShellContext`] of the laptop that has started this process over `ssh`, as JSON.
pub const CONTEXT_VARIABLE: &str = "BATON_LAPTOP";

static CONTEXT: OnceLock<ShellContext> = OnceLock::new();

/// Returns how the user who typed this command reaches the mesh.
pub fn context() -> &'static ShellContext {
    static FROM_ENVIRONMENT: OnceLock<ShellContext> = OnceLock::new();
    CONTEXT.get().unwrap_or_else(|| {
        FROM_ENVIRONMENT.get_or_init(|| {
            let text = std::env::var(CONTEXT_VARIABLE).unwrap_or_default();
            serde_json::from_str(&text).unwrap_or_default()
        })
    })
}

/// Sets the context on a laptop. Only the first call has an effect.
pub fn set_context(context: ShellContext) {
    CONTEXT.get_or_init(|| context);
}

/// Returns the command of a fix, for use inside a sentence.
pub fn suggest(fix: Fix) -> String {
    fix.parts(context()).1
}

/// Adapts a text from the daemon. `fixes` are the commands that the daemon knows the text to have.
/// Others can be in the stored texts and reports that it quotes.
pub fn adapt(text: &str, fixes: &[Fix]) -> String {
    let shell = context();
    if shell.user.is_none() {
        return text.to_owned();
    }
    let replace = |text: String, fix: &Fix| text.replacen(&fix.to_string(), &fix.parts(shell).1, 1);
    prose::adapt_commands(&fixes.iter().fold(text.to_owned(), replace), shell)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn untrusted_name_stays_one_argument_in_local_and_remote_shell() {
        let name = "a b'; echo $HOME";
        let laptop = ShellContext { user: Some("dev@".to_owned()), ..ShellContext::default() };
        let line = Fix::start_unit(name).on("web2").to_text(&laptop);
        let script =
            format!(r#"sudo() {{ printf %s "$3"; }}; ssh() {{ shift 2; eval "$*"; }}; {line}"#);
        let output = std::process::Command::new("sh").args(["-c", &script]).output().unwrap();
        assert_eq!(output.stdout, name.as_bytes());
    }
}
