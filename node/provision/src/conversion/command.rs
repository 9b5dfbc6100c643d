//! Translates a unit's `ExecStart` into a `command` for `baton.toml`.

use std::path::Path;

/// Replaces the port with `${port}` wherever it stands as a number of its own.
pub(super) fn with_port_placeholder(text: &str, port: &str) -> String {
    let (text, mut result, mut copied_len) = (text.replace("${", "$${"), String::new(), 0);
    for (index, _) in text.match_indices(port).filter(|_| !port.is_empty()) {
        let (before, after) = (
            text.get(..index).unwrap_or_default(),
            text.get(index + port.len()..).unwrap_or_default(),
        );
        let starts_at_boundary =
            before.is_empty() || before.ends_with([':', '=', ' ', '\'']) || before.ends_with("-p");
        if starts_at_boundary && (after.is_empty() || after.starts_with([' ', '\'', '/', '?'])) {
            result.extend([before.get(copied_len..).unwrap_or_default(), "${port}"]);
            copied_len = index + port.len();
        }
    }
    result + text.get(copied_len..).unwrap_or_default()
}

/// Returns the arguments for a value of `ExecStart`. baton expands no variables, so a command with
/// a variable runs in a shell.
pub(super) fn from_exec_start(line: &str, port: &str) -> Result<Vec<String>, String> {
    let line = line.trim_start_matches('-');
    let is_literal = line.starts_with(':');
    let has_unsupported_syntax = line.starts_with(['@', '+', '!', '|'])
        || line.contains('\\')
        || line.replace("%%", "").contains('%')
        || line.contains(" #");
    let args = shlex::split(&line.trim_start_matches(':').replace("%%", "%"))
        .filter(|args| !has_unsupported_syntax && !args.is_empty());
    let mut args = args.ok_or("its ExecStart has a prefix, a backslash, a # or a specifier that baton cannot translate. Put the command into a script")?;
    // With its bare name, the executable can later come from `[runtime]`.
    if let Some(program) = args.first_mut()
        && let Some(name) = program.strip_prefix("/usr/bin/")
        && ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin"]
            .iter()
            .all(|earlier_directory| !Path::new(earlier_directory).join(name).exists())
    {
        *program = name.to_owned();
    }
    if !is_literal && args.iter().any(|arg| arg.contains('$')) {
        let script = Vec::from_iter(args.iter().map(|arg| quote_for_shell(arg))).join(" ");
        args = vec!["sh".to_owned(), "-fc".to_owned(), format!("exec {script}")];
    }
    Ok(args.iter().map(|arg| with_port_placeholder(arg, port)).collect())
}

/// Quotes an argument so that a shell expands it like systemd, which splits `$NAME` if that is a
/// whole word, expands `${NAME}` anywhere, and reads `$$` as `$`.
fn quote_for_shell(arg: &str) -> String {
    let is_name = |name: &str| {
        !name.is_empty()
            && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
    };
    if arg.strip_prefix('$').is_some_and(is_name) {
        return arg.to_owned();
    }
    let quoted = |text: &str| shlex::try_quote(text).unwrap_or_default().into_owned();
    let (mut script, mut literal, mut rest) = (String::new(), String::new(), arg);
    while let Some((before, after)) = rest.split_once('$') {
        literal += before;
        match after
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'))
            .filter(|(name, _)| is_name(name))
        {
            Some((name, after_variable)) => {
                script.extend((!literal.is_empty()).then(|| quoted(&std::mem::take(&mut literal))));
                (script, rest) = (format!("{script}\"${name}\""), after_variable);
            }
            None => (literal, rest) = (literal + "$", after.strip_prefix('$').unwrap_or(after)),
        }
    }
    literal += rest;
    if literal.is_empty() && !script.is_empty() { script } else { script + &quoted(&literal) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_port_itself_becomes_a_placeholder() {
        let args = from_exec_start(
            "/opt/gunicorn -b 0.0.0.0:8000 --limit 18000 --log /var/log/8000 'a b' 5%%",
            "8000",
        )
        .unwrap();
        assert_eq!(
            args,
            [
                "/opt/gunicorn",
                "-b",
                "0.0.0.0:${port}",
                "--limit",
                "18000",
                "--log",
                "/var/log/8000",
                "a b",
                "5%"
            ]
        );
    }

    #[test]
    fn shell_passes_the_same_arguments_as_systemd() {
        let args = from_exec_start(
            "/usr/bin/printf [%%s] $MANY ${MANY} x${ONE}y $$ONE 'a $ONE' ''",
            "8000",
        )
        .unwrap();
        let output = std::process::Command::new(&args[0])
            .args(&args[1..])
            .envs([("MANY", "* b"), ("ONE", "1")])
            .output()
            .unwrap();
        assert_eq!(String::from_utf8_lossy(&output.stdout), "[*][b][* b][x1y][$ONE][a $ONE][]");
    }
}
