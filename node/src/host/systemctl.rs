//! Commands for systemd, and words in the files of its units.

/// Returns a text as one word of a command in a unit file (systemd.service(5), "Command lines").
pub fn quoted(word: &str) -> String {
    let mut quoted = String::from("\"");
    for sign in word.chars() {
        match sign {
            '"' | '\\' => quoted.extend(['\\', sign]),
            '%' => quoted.push_str("%%"),
            sign if sign.is_ascii_control() => {
                quoted.push_str(&format!("\\x{:02x}", u32::from(sign)))
            }
            sign => quoted.push(sign),
        }
    }
    quoted + "\""
}
