//! Runs the operator's commands on the laptop, and writes the transcript of a drill.

use std::fs::File;
use std::io::{Read as _, Seek as _, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};

use baton_tests::lab::LabServer;
use rustix::process::{Pid, Signal, kill_process_group, test_kill_process_group};

use crate::project::SECRET_SUFFIX;

/// Time that a command gets to exit after Ctrl-C before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone, Debug, Default)]
pub struct TerminalOutput {
    /// `None` if the operator interrupted the command.
    pub code: Option<i32>,
    /// Standard output and standard error.
    pub text: String,
}

pub struct DrillTerminal {
    began: Instant,
    transcript: File,
    commands: Mutex<Vec<String>>,
    /// Description of the first command whose output leaked the value of a variable.
    leak: Mutex<Option<String>>,
}

impl DrillTerminal {
    pub fn open(transcript: &Path) -> Self {
        let (commands, leak) = Default::default();
        Self {
            began: Instant::now(),
            transcript: File::create(transcript).unwrap(),
            commands,
            leak,
        }
    }

    /// Converts an instant to the transcript's timestamp, in seconds.
    pub fn seconds(&self, at: Instant) -> f32 {
        at.saturating_duration_since(self.began).as_secs_f32()
    }

    /// Writes a text to the transcript.
    pub fn note(&self, text: &str) {
        let line = format!("[{:.1}] {}\n", self.seconds(Instant::now()), text.trim_end());
        (&self.transcript).write_all(line.as_bytes()).unwrap();
    }

    /// Writes a line to the transcript, and to the short list that a failure prints.
    pub fn record(&self, line: &str) {
        self.note(line);
        self.commands.lock().unwrap().push(line.to_owned());
    }

    pub fn commands(&self) -> String {
        self.commands.lock().unwrap().join("\n")
    }

    pub fn leak(&self) -> Option<String> {
        self.leak.lock().unwrap().clone()
    }

    /// Records a leak if the output of a command contains the value of a variable.
    pub fn check_for_leak(&self, line: &str, output: &str) {
        if let Some(quote) = output.lines().find(|printed| printed.contains(SECRET_SUFFIX)) {
            self.leak.lock().unwrap().get_or_insert(format!("`{line}` shows: {quote}"));
        }
    }

    /// Runs a command and records it. `stop` is polled with the elapsed time, and returns a signal
    /// once the command is to be interrupted.
    pub fn run_and_record(
        &self,
        laptop: &LabServer,
        line: &str,
        stop: impl Fn(Duration) -> Option<Signal>,
    ) -> TerminalOutput {
        self.record(&format!("laptop$ {line}"));
        let result = self.run(laptop, line, stop);
        let end =
            result.code.map_or("was interrupted".to_owned(), |code| format!("ends with {code}"));
        self.note(&format!("{line} {end}:\n{}", result.text));
        if result.code != Some(0) {
            self.commands.lock().unwrap().push(format!("# {line} {end}"));
        }
        result
    }

    /// Runs a command without recording it.
    pub fn run(
        &self,
        laptop: &LabServer,
        line: &str,
        stop: impl Fn(Duration) -> Option<Signal>,
    ) -> TerminalOutput {
        // Use a file instead of a pipe, because an ssh master connection may outlive the command.
        let (mut output, typing) = (tempfile::tempfile().unwrap(), laptop.user_command(line));
        // A shell starts its background jobs with Ctrl-C ignored.
        let mut command = Command::new("env");
        command
            .arg("--default-signal=INT")
            .arg(typing.get_program())
            .args(typing.get_args())
            .process_group(0);
        command
            .stdin(Stdio::null())
            .stdout(output.try_clone().unwrap())
            .stderr(output.try_clone().unwrap());
        let (mut child, began) = (command.spawn().unwrap(), Instant::now());
        let group = Pid::from_child(&child);
        let code = loop {
            std::thread::sleep(Duration::from_millis(50));
            if let Some(status) = child.try_wait().unwrap() {
                break status.code();
            }
            let Some(signal) = stop(began.elapsed()) else { continue };
            let signalled = Instant::now();
            let _ = kill_process_group(group, signal);
            while child.try_wait().unwrap().is_none() || test_kill_process_group(group).is_ok() {
                if signalled.elapsed() > STOP_TIMEOUT {
                    let _ = kill_process_group(group, Signal::KILL);
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
            child.wait().unwrap();
            break None;
        };
        let mut bytes = Vec::new();
        output.rewind().and_then(|()| output.read_to_end(&mut bytes)).unwrap();
        let text = String::from_utf8_lossy(&bytes).into_owned();
        self.check_for_leak(line, &text);
        TerminalOutput { code, text }
    }
}

/// Returns a `stop` callback that presses Ctrl-C after `limit`.
pub fn interrupt_after(limit: Duration) -> impl Fn(Duration) -> Option<Signal> {
    move |age| (age > limit).then_some(Signal::INT)
}
