//! Recognizes the variables whose values are no secrets, so that a build may have them.

use super::declarations::{has_word, mask_passwords};

/// Frameworks write the variables with these prefixes into the files that browsers get.
const PUBLIC_PREFIXES: [&str; 7] =
    ["NEXT_PUBLIC_", "NUXT_PUBLIC_", "EXPO_PUBLIC_", "PUBLIC_", "VITE_", "REACT_APP_", "GATSBY_"];

/// A number whose name has one of these, also within a word, may be the secret itself.
const SECRET_STEMS: [&str; 9] =
    ["SECRET", "PASS", "PW", "PIN", "CODE", "KEY", "TOKEN", "SALT", "SEED"];

/// With one of these words, the number only describes the secret.
const MEASURE_WORDS: &str = "ttl min max length size limit timeout age lifetime expiry expires expiration \
    rounds attempts interval enabled disabled required ms seconds minutes hours days";

/// Whoever knows an address with one of these words in its name can use it.
const SECRET_ADDRESS_WORDS: [&str; 8] =
    ["secret", "private", "hook", "webhook", "dsn", "ping", "database", "db"];

/// A year in milliseconds has 11 digits. A longer number may be a key.
const NUMBER_CHARS_MAX: usize = 11;

/// A longer word in an address may be a key. With digits among its letters, the second limit holds.
const WORD_CHARS_MAX: usize = 19;
const MIXED_WORD_CHARS_MAX: usize = 5;

/// Returns whether a variable is a number, a switch or a web address without a secret, or has a
/// name that a framework publishes.
pub fn is_public_variable(name: &str, value: &str) -> bool {
    let is_published = has_public_name(name) && mask_passwords(value) == value;
    is_published || is_setting(name, value) || is_open_address(name, value)
}

pub(super) fn has_public_name(name: &str) -> bool {
    PUBLIC_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
        && !has_word(name, &["secret", "private", "password"])
}

/// Returns whether a variable is a number or a switch.
pub(super) fn is_setting(name: &str, value: &str) -> bool {
    let is_switch = ["true", "false", "yes", "no", "on", "off"].contains(&&*value.to_lowercase());
    let is_number = value.len() <= NUMBER_CHARS_MAX && value.parse().is_ok_and(f64::is_finite);
    let names_secret = SECRET_STEMS.iter().any(|stem| name.to_uppercase().contains(stem))
        && !has_word(name, &Vec::from_iter(MEASURE_WORDS.split_whitespace()));
    is_switch || (is_number && !names_secret)
}

/// A build must not reach the production data, so a database's scheme or name rules an address out.
fn is_open_address(name: &str, value: &str) -> bool {
    let Some(("http" | "https" | "ws" | "wss", rest)) = value.split_once("://") else {
        return false;
    };
    let is_key = |word: &str| {
        let is_mixed = word.contains(char::is_numeric) && word.contains(char::is_alphabetic);
        word.len() > if is_mixed { MIXED_WORD_CHARS_MAX } else { WORD_CHARS_MAX }
    };
    !rest.contains(['@', '?', '#'])
        && !rest.split(|it: char| !it.is_alphanumeric()).any(is_key)
        && !has_word(name, &SECRET_ADDRESS_WORDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_and_open_addresses_are_public_and_secrets_of_the_same_form_are_not() {
        let public = "TOKEN_TTL=900 PASSWORD_MIN_LENGTH=8 AUTH_ENABLED=True RATE=0.5 \
            AUTH_URL=https://shop.example/api/auth API=http://10.0.0.1:4000 NEXT_PUBLIC_KEY=pk_live_a1";
        let secret = "DB_PASSWORD=123456 ADMIN_PIN=1234 ACCOUNT=4111111111111111 NODE_ENV=production \
            API_URL=https://a:b@shop.example API_URL=https://shop.example/?key=1 \
            SLACK_WEBHOOK_URL=https://hooks.example/a RPC_URL=https://rpc.example/v3/9aa3d95b3bc440fa88ea \
            PGPASSWORD=123456 JWT_SECRET_2=98765432 PUBLIC_DB=postgres://u:pw@db/x VITE_SECRET_KEY=a \
            NTFY_URL=https://ntfy.example/k3j9x2 FLOW_URL=https://eo1a2b3c4d5e.flows.example \
            DATABASE_URL=http://10.0.0.2:8080 DB_URL=ws://10.0.0.2:8080 \
            DATABASE_URL=postgres://db/shop SESSION_SECRET=0f1e2d EMPTY=";
        for (lines, expected) in [(public, true), (secret, false)] {
            for (name, value) in lines.split_whitespace().filter_map(|line| line.split_once('=')) {
                assert_eq!(is_public_variable(name, value), expected, "{name}={value}");
            }
        }
    }
}
