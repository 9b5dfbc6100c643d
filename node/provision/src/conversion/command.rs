//! Translates a unit's `ExecStart` into a `command` for `baton.toml`.

use std::path::Path;

/// Replaces the port with `${port}` wherever it stands as a number of its own.
pub(super) fn with_placeholder(text: &str, port: &str) -> String {
    let (text, mut new, mut copied) = (text.replace("${", "$${"), String::new(), 0);
    for (at, _) in text.match_indices(port).filter(|_| !port.is_empty()) {
        let (before, after) =
            (text.get(..at).unwrap_or_default(), text.get(at + port.len()..).unwrap_or_default());
        let begins =
            before.is_empty() || before.ends_with([':', '=', ' ', '\'']) || before.ends_with("-p");
        if begins && (after.is_empty() || after.starts_with([' ', '\'', '/', '?'])) {
            new.extend([before.get(copied..).unwrap_or_default(), "${port}"]);
            copied = at + port.len();
        }
    }
    new + text.get(copied..).unwrap_or_default()
}

/// Returns the arguments for a value of `ExecStart`. baton expands no variables, so a command with
/// a variable runs in a shell.
pub(super) fn from_exec_start(line: &str, port: &str) -> Result<Vec<String>, String> {
    let line = line.trim_start_matches('-');
    let is_literal = line.starts_with(':');
    let is_special = line.starts_with(['@', '+', '!', '|'])
        || line.contains('\\')
        || line.replace("%%", "").contains('%')
        || line.contains(" #");
    let args = shlex::split(&line.trim_start_matches(':').replace("%%", "%"))
        .filter(|args| !is_special && !args.is_empty());
    let mut args = args.ok_or("its ExecStart has a prefix, a backslash, a # or a specifier that baton cannot translate. Put the command into a script")?;
    // With its bare name, the executable can later come from `[runtime]`.
    if let Some(program) = args.first_mut()
        && let Some(name) = program.strip_prefix("/usr/bin/")
        && ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin"]
            .iter()
            .all(|earlier| !Path::new(earlier).join(name).exists())
    {
        *program = name.to_owned();
    }
    if !is_literal && args.iter().any(|word| word.contains('$')) {
        let script = Vec::from_iter(args.iter().map(|word| quote_for_shell(word))).join(" ");
        args = vec!["sh".to_owned(), "-fc".to_owned(), format!("exec {script}")];
    }
    Ok(args.iter().map(|word| with_placeholder(word, port)).collect())
}

/// Quotes an argument so that a shell expands it like systemd, which splits `$NAME` if that is a
/// whole word, expands `${NAME}` anywhere, and reads `$$` as `$`.
fn quote_for_shell(word: &str) -> String {
    let is_name = |name: &str| {
        !name.is_empty()
            && name.chars().all(|character| character.is_ascii_alphanumeric() || character == '_')
    };
    if word.strip_prefix('$').is_some_and(is_name) {
        return word.to_owned();
    }
    let quoted = |text: &str| shlex::try_quote(text).unwrap_or_default().into_owned();
    let (mut script, mut literal, mut rest) = (String::new(), String::new(), word);
    while let Some((before, after)) = rest.split_once('$') {
        literal += before;
        match after
            .strip_prefix('{')
            .and_then(|inner| inner.split_once('}'))
            .filter(|(name, _)| is_name(name))
        {
            Some((name, further)) => {
                script.extend((!literal.is_empty()).then(|| quoted(&std::mem::take(&mut literal))));
                (script, rest) = (format!("{script}\"${name}\""), further);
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
