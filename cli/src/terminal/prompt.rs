//! Prompts for a secret on the terminal. The input is read completely or rejected, because the user
//! cannot see what was read.
//!
//! The terminal's own line editing is turned off: it would stop at the first line of a pasted key,
//! and cut a line at 4,095 bytes.

use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _, Write as _};
use std::os::fd::AsFd as _;
use std::time::Duration;

use baton_api::exit::CommandError;
use baton_base::limits::VARIABLE_BYTES_MAX;
use baton_host::kernel::wait_for_input;
use rustix::termios::{
    InputModes, LocalModes, OptionalActions, SpecialCodeIndex, Termios, tcgetattr, tcsetattr,
};

/// A pause this long after a newline ends the input. Terminals without bracketed paste need this.
const END_OF_INPUT_DELAY: Duration = Duration::from_millis(400);

/// Escape sequences that turn bracketed paste on and off, and that enclose pasted text.
const BRACKETED_PASTE_ON: &str = "\x1b[?2004h";
const BRACKETED_PASTE_OFF: &str = "\x1b[?2004l";
const PASTE_START: &[u8] = b"\x1b[200~";
const PASTE_END: &[u8] = b"\x1b[201~";

const CTRL_C: u8 = 3;
const CTRL_D: u8 = 4;
const CTRL_U: u8 = 21;
const BACKSPACES: [u8; 2] = [8, 127];

/// Enough to detect an input that is too long, plus the end-of-paste sequence.
const BUFFER_BYTES_MAX: usize = VARIABLE_BYTES_MAX + 2 + PASTE_END.len();

/// The input so far, with minimal line editing.
#[derive(Default)]
struct SecretInput {
    bytes: Vec<u8>,
    state: InputState,
    is_too_long: bool,
    last_key: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum InputState {
    #[default]
    Typing,
    Pasting,
    /// The last key was Enter, or a paste without brackets has reached the end of a line.
    LineEnded,
    Ended,
    Canceled,
}

impl SecretInput {
    fn handle_key(&mut self, key: u8) {
        let follows_return = std::mem::replace(&mut self.last_key, key) == b'\r';
        let is_pasted = self.state == InputState::Pasting;
        match key {
            _ if matches!(self.state, InputState::Ended | InputState::Canceled) => {}
            CTRL_C => self.state = InputState::Canceled,
            b'\n' if follows_return => {}
            b'\r' | b'\n' if is_pasted => self.push(b'\n'),
            b'\r' | b'\n' => {
                self.push(b'\n');
                self.state = InputState::LineEnded;
            }
            _ if is_pasted => self.push(key),
            CTRL_D => self.state = InputState::Ended,
            CTRL_U => *self = Self::default(),
            _ if BACKSPACES.contains(&key) => {
                // Remove a whole character: UTF-8 continuation bytes start with the bits 10.
                while self.bytes.pop().is_some_and(|it| it & 0xc0 == 0x80) {}
                self.state = InputState::Typing;
            }
            _ => {
                self.state = InputState::Typing;
                self.push(key);
            }
        }
    }

    fn push(&mut self, byte: u8) {
        // Keep reading an input that is too long, or the shell would run the rest.
        if self.bytes.len() >= BUFFER_BYTES_MAX {
            self.is_too_long = true;
            self.bytes.drain(..BUFFER_BYTES_MAX / 2);
        }
        self.bytes.push(byte);
        for (marker, state) in [(PASTE_START, InputState::Pasting), (PASTE_END, InputState::Typing)]
        {
            if let Some(without_marker) = self.bytes.strip_suffix(marker) {
                self.bytes.truncate(without_marker.len());
                self.state = state;
            }
        }
    }

    fn into_text(self) -> Result<String, String> {
        if self.state == InputState::Canceled {
            return Err("canceled".to_owned());
        }
        let text = String::from_utf8(self.bytes);
        match text.as_deref().map(|it| it.trim_end_matches('\n')) {
            decoded if self.is_too_long || decoded.is_ok_and(|it| it.len() > VARIABLE_BYTES_MAX) => {
                Err(format!("the answer has more than {} KiB", VARIABLE_BYTES_MAX / 1024))
            }
            Err(_) => Err("the answer is not text in UTF-8".to_owned()),
            Ok("") => Err("the answer is empty".to_owned()),
            Ok(text) if text.contains(|c: char| c.is_control() && !matches!(c, '\n' | '\t')) => {
                Err("the answer has a control character, such as that of an arrow key. Only Backspace and Ctrl-U edit it".to_owned())
            }
            Ok(text) => Ok(text.to_owned()),
        }
    }
}

/// A terminal in raw mode, without echo. Its settings are restored on drop.
struct RawTerminal {
    input: File,
    original_settings: Termios,
    has_bracketed_paste: bool,
}

impl RawTerminal {
    fn open(question: &str) -> io::Result<Self> {
        // A script may have redirected standard input of a command that prompts for the `sudo`
        // password.
        let input = match io::stdin().is_terminal() {
            true => io::stdin().as_fd().try_clone_to_owned()?.into(),
            false => File::open("/dev/tty")?,
        };
        let original_settings = tcgetattr(&input)?;
        let mut raw = original_settings.clone();
        raw.local_modes -=
            LocalModes::ECHO | LocalModes::ICANON | LocalModes::ISIG | LocalModes::IEXTEN;
        raw.input_modes -= InputModes::ICRNL | InputModes::IXON;
        raw.special_codes[SpecialCodeIndex::VMIN] = 1;
        raw.special_codes[SpecialCodeIndex::VTIME] = 0;
        // Keep input that was typed ahead. Otherwise the tail of a paste could be mistaken for the
        // whole secret.
        tcsetattr(&input, OptionalActions::Now, &raw)?;
        let has_bracketed_paste = std::env::var("TERM").is_ok_and(|it| it != "dumb");
        let terminal = Self { input, original_settings, has_bracketed_paste };
        write!(
            io::stderr(),
            "{}",
            [if has_bracketed_paste { BRACKETED_PASTE_ON } else { "" }, question, ": "].concat()
        )?;
        Ok(terminal)
    }

    fn read(&mut self) -> io::Result<SecretInput> {
        let (mut answer, mut keys) = (SecretInput::default(), [0; 4096]);
        while !matches!(answer.state, InputState::Ended | InputState::Canceled) {
            if !wait_for_input(
                &self.input,
                (answer.state == InputState::LineEnded).then_some(END_OF_INPUT_DELAY),
            )? {
                break;
            }
            match self.input.read(&mut keys)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => keys.iter().take(count).for_each(|key| answer.handle_key(*key)),
            }
        }
        Ok(answer)
    }
}

impl Drop for RawTerminal {
    fn drop(&mut self) {
        let _ = writeln!(
            io::stderr(),
            "{}",
            if self.has_bracketed_paste { BRACKETED_PASTE_OFF } else { "" }
        );
        let _ = tcsetattr(&self.input, OptionalActions::Flush, &self.original_settings);
    }
}

/// Prompts on the terminal without echo. The result has no trailing newline.
pub fn prompt_secret(question: &str) -> Result<String, CommandError> {
    if !io::stderr().is_terminal() {
        return Err(CommandError::refused(
            "standard error is no terminal, so nothing can be asked: give the value on standard input",
        ));
    }
    let answer = RawTerminal::open(question).and_then(|mut terminal| terminal.read());
    let answer = answer.map_err(|error| CommandError::error(format!("the terminal: {error}")))?;
    answer
        .into_text()
        .map_err(|reason| CommandError::refused(format!("{reason}. Nothing was changed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(keys: &str) -> SecretInput {
        let mut answer = SecretInput::default();
        keys.bytes().for_each(|key| answer.handle_key(key));
        answer
    }

    #[test]
    fn typed_and_pasted_input_is_read_completely() {
        let longest = "x".repeat(VARIABLE_BYTES_MAX);
        for (keys, value) in [
            ("one\rtwo\r\nthree\n", "one\ntwo\nthree"),
            ("\x1b[200~{\r\t\"a\": 1\r}\r\x1b[201~\r", "{\n\t\"a\": 1\n}"),
            ("wrong\x15~Vä\x7fx\r", "~Vx"),
            (&format!("\x1b[200~{longest}\x1b[201~\r"), &longest),
        ] {
            assert!(answer(keys).state == InputState::LineEnded);
            assert_eq!(answer(keys).into_text().unwrap(), value);
        }
        assert!(
            answer("\x1b[200~one\r").state == InputState::Pasting,
            "a slow paste is waited for"
        );
    }

    #[test]
    fn empty_canceled_garbled_or_long_input_is_rejected() {
        let too_long =
            [1, 20, VARIABLE_BYTES_MAX].map(|more| "x".repeat(VARIABLE_BYTES_MAX + more) + "\r");
        for keys in ["\x04", "\r", "secret\x03", "sec\x1b[Dret\r"]
            .into_iter()
            .chain(too_long.iter().map(String::as_str))
        {
            assert!(answer(keys).into_text().is_err(), "{} keys", keys.len());
        }
    }
}
