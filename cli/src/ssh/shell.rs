//! Protects a remote command from the user's login shell.
//!
//! The script is sent in base64, so the login shell interprets none of it. The script prints a
//! marker first, so that output of the shell's startup files can be dropped.

use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, Read as _, Write};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::process::{Child, ExitStatus};

use rustix::event::{PollFd, PollFlags, poll};

use super::shell_quote;

/// Printed before a script's own output. A terminal passes these bytes through unchanged.
const MARKER: &[u8] = b"\x1ebaton\x1e";

/// Command that prints [`MARKER`].
pub const PRINT_MARKER: &str = r"printf '\036baton\036'";

/// Maximum number of bytes before the marker that are kept, to be shown if no marker comes.
const NOISE_BYTES_MAX: usize = 64 * 1024;

/// Prefixes a script with commands that print the marker to standard output and standard error.
pub fn with_markers(script: &str) -> String {
    format!("{PRINT_MARKER}; {PRINT_MARKER} >&2\n{script}")
}

/// Returns a command line that runs `script` with `sh`. It means the same in bash, dash, zsh, fish
/// and tcsh, whose quoting rules differ.
pub fn for_any_shell(script: &str) -> String {
    format!(
        r#"exec sh -c 'eval "$(printf %s "$1" | base64 -d)"' sh {}"#,
        data_encoding::BASE64.encode(script.as_bytes())
    )
}

/// Quotes an argument for `sh`, even if it is not UTF-8.
pub fn quote_os_str(arg: &OsStr) -> String {
    let mut text = if arg.is_empty() { shell_quote("") } else { String::new() };
    for chunk in arg.as_bytes().utf8_chunks() {
        text += &shell_quote(chunk.valid());
        chunk.invalid().iter().for_each(|byte| _ = write!(text, r#""$(printf '\{byte:o}')""#));
    }
    text
}

/// Returns the bytes after the marker. Without a marker, the script never started, and all bytes
/// are returned because they may say why.
pub fn script_output(bytes: &[u8]) -> &[u8] {
    after_marker(bytes).unwrap_or(bytes)
}

fn after_marker(bytes: &[u8]) -> Option<&[u8]> {
    bytes.get(bytes.windows(MARKER.len()).position(|it| it == MARKER)? + MARKER.len()..)
}

/// A script's standard output or standard error, with its destination.
struct OutputStream<'a> {
    source: File,
    sink: &'a mut dyn Write,
    /// The last bytes before the marker; `None` once the marker has arrived.
    noise: Option<Vec<u8>>,
}

impl OutputStream<'_> {
    /// Forwards what can be read now. Returns `false` at the end of the stream.
    fn forward_available(&mut self, buffer: &mut [u8]) -> io::Result<bool> {
        let length = self.source.read(buffer)?;
        let chunk = buffer.get(..length).unwrap_or_default();
        match &mut self.noise {
            None => self.sink.write_all(chunk)?,
            Some(noise) => {
                noise.extend(chunk);
                if let Some(output) = after_marker(noise) {
                    self.sink.write_all(output)?;
                    self.noise = None;
                } else {
                    noise.drain(..noise.len().saturating_sub(NOISE_BYTES_MAX));
                }
            }
        }
        self.sink.flush().map(|()| length > 0)
    }
}

/// Forwards the standard output and standard error of a [`with_markers`] script as they arrive, and
/// blocks until it exits.
///
/// # Errors
/// Fails if the output cannot be written. A broken pipe is not an error.
pub fn forward_output(
    mut child: Child,
    output: &mut dyn Write,
    errors: &mut dyn Write,
) -> io::Result<ExitStatus> {
    let pipes = [child.stdout.take().map(OwnedFd::from), child.stderr.take().map(OwnedFd::from)];
    let sinks: [&mut dyn Write; 2] = [output, &mut *errors];
    let mut streams = Vec::from_iter(pipes.into_iter().zip(sinks).filter_map(|(from, to)| {
        Some(OutputStream { source: from?.into(), sink: to, noise: Some(Vec::new()) })
    }));
    let (mut buffer, mut output_without_marker, mut failure) =
        (vec![0; 64 * 1024], Vec::new(), None);
    while !streams.is_empty() {
        let mut poll_fds =
            Vec::from_iter(streams.iter().map(|it| PollFd::new(&it.source, PollFlags::IN)));
        rustix::io::retry_on_intr(|| poll(&mut poll_fds, None))?;
        let mut is_ready =
            Vec::from_iter(poll_fds.iter().map(|it| !it.revents().is_empty())).into_iter();
        streams.retain_mut(|stream| {
            let is_open = is_ready.next() != Some(true)
                || stream.forward_available(&mut buffer).unwrap_or_else(|error| {
                    failure = Some(error)
                        .filter(|it| it.kind() != io::ErrorKind::BrokenPipe)
                        .or(failure.take());
                    false
                });
            output_without_marker.extend(stream.noise.take_if(|_| !is_open).unwrap_or_default());
            is_open
        });
    }
    drop(streams);
    let _ = errors.write_all(&output_without_marker);
    let status = child.wait()?;
    failure.map_or(Ok(status), Err)
}

/// Returns the command line that runs a server's baton, with the context of this machine's shell.
pub fn baton_command(args: &[std::ffi::OsString]) -> String {
    let args = String::from_iter(args.iter().map(|it| format!(" {}", quote_os_str(it))));
    let context = serde_json::to_string(baton_api::shell::context()).unwrap_or_default();
    format!("env {}={} baton{args}", baton_api::shell::CONTEXT_VARIABLE, shell_quote(&context))
}

#[cfg(test)]
mod tests {
    use std::io::Seek as _;
    use std::process::{Command, Stdio};

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Runs a script as sshd would with this login shell, after a startup file that prints to both
    /// streams.
    fn run_through(shell: &str, script: &str, input: &[u8]) -> (Option<i32>, Vec<u8>, Vec<u8>) {
        let (home, mut file) = (tempfile::tempdir().unwrap(), tempfile::tempfile().unwrap());
        file.write_all(input).and_then(|()| file.rewind()).unwrap();
        let noise = "sh -c 'printf hello; echo world >&2'";
        let line = format!(
            "{noise}; {}",
            for_any_shell(&format!("exec env sh -c {}", shell_quote(&with_markers(script))))
        );
        let mut login = Command::new(shell);
        login
            .args(["-c", &line])
            .env("HOME", home.path())
            .stdin(file)
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let child =
            login.spawn().unwrap_or_else(|error| panic!("{shell}: {error}. ./check installs it"));
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        (forward_output(child, &mut output, &mut errors).unwrap().code(), output, errors)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]
        #[test]
        fn args_and_input_survive_any_login_shell(
            words in vec(prop_oneof![vec(1..=255_u8, 0..12), "[\\\\'\"$!`*~ \n{}()a-]{0,12}".prop_map(String::into_bytes)], 1..6),
            input in vec(any::<u8>(), 0..300),
        ) {
            let quoted = String::from_iter(words.iter().map(|bytes| format!(" {}", quote_os_str(OsStr::from_bytes(bytes)))));
            let (script, input) = (format!(r"cat; printf '%s\0'{quoted} >&2; exit 7"), [&input, MARKER].concat());
            let expected_stderr = Vec::from_iter(words.iter().flat_map(|it| it.iter().copied().chain([0])));
            for shell in ["bash", "dash", "zsh", "fish", "tcsh"] {
                prop_assert_eq!(run_through(shell, &script, &input), (Some(7), input.clone(), expected_stderr.clone()), "{}", shell);
            }
        }
    }

    #[test]
    fn output_without_a_marker_goes_to_stderr() {
        let child = Command::new("sh")
            .args(["-c", "echo not available"])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        forward_output(child, &mut output, &mut errors).unwrap();
        assert_eq!((&output[..], &errors[..]), (&b""[..], &b"not available\n"[..]));
    }
}
