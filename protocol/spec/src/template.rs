//! Substitution of variables (`${name}`) in a service definition. `$${` stands for a literal `${`,
//! for example in a shell command.

use core::net::Ipv6Addr;
use std::collections::BTreeMap;

/// Variable with the address on which a service listens so that its balancers reach it.
pub const LISTEN_IP_VARIABLE: &str = "listen_ip";

/// Why the variables in a text cannot be replaced.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TemplateError {
    /// The variable has no value.
    #[error("no value for the variable \"{0}\"")]
    Missing(String),
    /// A `${` is not followed by a valid name and a `}`.
    #[error(
        "\"{0}\": a \"${{\" needs a name of a-z A-Z 0-9 _ - and a \"}}\"; write \"$${{\" for the \
         sign itself"
    )]
    Malformed(String),
}

/// Replaces each `${name}` in `text` by the result of `lookup` for that name.
pub(super) fn fill(
    text: &str,
    lookup: impl Fn(&str) -> Option<String>,
) -> Result<String, TemplateError> {
    let mut filled = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, after)) = rest.split_once("${") {
        filled.push_str(before);
        if before.ends_with('$') {
            filled.push('{');
            rest = after;
            continue;
        }
        let (name, after) =
            split_name(after).ok_or_else(|| TemplateError::Malformed(text.into()))?;
        let value = lookup(name).ok_or_else(|| TemplateError::Missing(name.into()))?;
        // As in a URL, an IPv6 address needs brackets before a port.
        match name == LISTEN_IP_VARIABLE
            && after.starts_with(':')
            && value.parse::<Ipv6Addr>().is_ok()
        {
            true => filled.extend(["[", &value, "]"]),
            false => filled.push_str(&value),
        }
        rest = after;
    }
    filled.push_str(rest);
    Ok(filled)
}

pub(super) fn fill_from(
    text: &str,
    values: &BTreeMap<String, String>,
) -> Result<String, TemplateError> {
    let default = |name: &str| (name == LISTEN_IP_VARIABLE).then(|| "0.0.0.0".to_owned());
    fill(text, |name| values.get(name).cloned().or_else(|| default(name)))
}

fn split_name(text: &str) -> Option<(&str, &str)> {
    let (name, after) = text.split_once('}')?;
    let allowed = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    (!name.is_empty() && name.chars().all(allowed)).then_some((name, after))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn filled(text: &str) -> Result<String, TemplateError> {
        fill_from(text, &[("port".to_owned(), "80".to_owned())].into())
    }

    #[test]
    fn listen_ip_has_a_default_and_gets_brackets_before_a_port() {
        let text = "--bind ${listen_ip}:80 --host ${listen_ip}";
        assert_eq!(fill_from(text, &[].into()).unwrap(), "--bind 0.0.0.0:80 --host 0.0.0.0");
        let values = [("listen_ip".to_owned(), "::".to_owned())].into();
        assert_eq!(fill_from(text, &values).unwrap(), "--bind [::]:80 --host ::");
    }

    #[test]
    fn variables_are_substituted_unless_escaped() {
        assert_eq!(filled("a:${port}/${port}$"), Ok("a:80/80$".into()));
        assert_eq!(filled("sh -c 'echo $${HOME} $PATH'"), Ok("sh -c 'echo ${HOME} $PATH'".into()));
        assert_eq!(filled("${prot}"), Err(TemplateError::Missing("prot".into())));
        for bad in ["${", "${}", "${a b}", "x${port"] {
            assert_eq!(filled(bad), Err(TemplateError::Malformed(bad.into())));
        }
    }
}
