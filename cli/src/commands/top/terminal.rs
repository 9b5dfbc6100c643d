//! Full-screen terminal output and key input for `baton top`.

use std::io::{self, IsTerminal as _, Write as _};

use console::{Key, Term, truncate_str};
use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use tokio::sync::mpsc;

/// Escape sequences that switch to the alternate screen and hide the cursor, and that undo both.
const ENTER_ALTERNATE_SCREEN: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE_ALTERNATE_SCREEN: &str = "\x1b[?25h\x1b[?1049l";

/// The terminal in full-screen mode. Dropping this value restores it.
pub(super) struct Terminal {
    term: Term,
    original_mode: Termios,
    keys: mpsc::Receiver<Key>,
}

impl Terminal {
    pub(super) fn is_available() -> bool {
        io::stdin().is_terminal() && io::stdout().is_terminal()
    }

    pub(super) fn open() -> io::Result<Self> {
        let (term, saved_mode) = (Term::stdout(), tcgetattr(io::stdin())?);
        let (reader, (sender, keys)) = (term.clone(), mpsc::channel(16));
        std::thread::spawn(move || {
            // Stop after a quit key, because another read would put the terminal into raw mode
            // again.
            while let Ok(key) = reader.read_key_raw() {
                let is_quit_key = matches!(key, Key::Char('q') | Key::CtrlC);
                if sender.blocking_send(key).is_err() || is_quit_key {
                    break;
                }
            }
        });
        term.write_str(ENTER_ALTERNATE_SCREEN)?;
        Ok(Self { term, original_mode: saved_mode, keys })
    }

    /// Returns the height and the width.
    pub(super) fn size(&self) -> (usize, usize) {
        let (height, width) = self.term.size();
        (height.into(), width.into())
    }

    /// Waits for a key; `None` once the terminal is gone.
    pub(super) async fn next_key(&mut self) -> Option<Key> {
        self.keys.recv().await
    }

    /// Overwrites the previous frame, because clearing the screen first would flicker.
    pub(super) fn draw(&self, lines: &[String]) -> io::Result<()> {
        let (height, width) = self.size();
        let line = |(row, text): (usize, &String)| {
            format!("\x1b[{row}H\x1b[2K{}", truncate_str(text, width, "…"))
        };
        let screen: String = (1..=height).zip(lines).map(line).collect();
        let mut output = io::stdout().lock();
        output.write_all(screen.as_bytes()).and_then(|()| output.flush())
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.term.write_str(LEAVE_ALTERNATE_SCREEN);
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.original_mode);
    }
}
