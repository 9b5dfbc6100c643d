//! Network namespace with one link to this host. Tests can block its outgoing packets to simulate a
//! network fault.

use std::process::Command;

use crate::skip::skip;

/// Rate limit that holds back packets from inside practically forever, at 8 bits per second.
const MUTE: [&str; 6] = ["rate", "8bit", "burst", "100b", "limit", "100b"];

/// Network namespace. Dropping it removes the namespace and its link.
#[derive(Debug)]
pub struct Namespace {
    pub name: String,
    /// Address of this host on the link.
    pub outside: String,
    /// Address inside the namespace.
    pub inside: String,
}

impl Namespace {
    /// Creates a namespace. Skips the calling test if that is not possible.
    pub fn new() -> Option<Self> {
        // Running processes have different ids, and on most hosts their last 14 bits differ too.
        let number = std::process::id() % (1 << 14);
        let (high, low) = (number >> 6, number % (1 << 6) * 4);
        let address = |last| format!("10.217.{high}.{}", low + last);
        let name = format!("bt{number}");
        let namespace = Self { name, outside: address(1), inside: address(2) };
        match namespace.set_up() {
            Ok(()) => Some(namespace),
            Err(reason) => {
                skip(&format!("no network namespace can be made: {reason}"));
                None
            }
        }
    }

    fn set_up(&self) -> Result<(), String> {
        let Self { name, outside, inside } = self;
        let (out_end, in_end) = (format!("{name}o"), format!("{name}i"));
        run("ip", &["netns", "add", name])?;
        run(
            "ip",
            &["link", "add", &out_end, "type", "veth", "peer", "name", &in_end, "netns", name],
        )?;
        run("ip", &["addr", "add", &format!("{outside}/30"), "dev", &out_end])?;
        run("ip", &["link", "set", &out_end, "up"])?;
        run("ip", &["-n", name, "addr", "add", &format!("{inside}/30"), "dev", &in_end])?;
        run("ip", &["-n", name, "link", "set", &in_end, "up"])?;
        run("ip", &["-n", name, "link", "set", "lo", "up"])
    }

    /// Returns a command that runs `program` inside.
    pub fn command(&self, program: &std::path::Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name]).arg(program);
        command
    }

    /// Holds back all packets from inside.
    pub fn mute(&self) {
        let device = format!("{}i", self.name);
        let tbf = ["-n", &self.name, "qdisc", "replace", "dev", &device, "root", "tbf"];
        run("tc", &[&tbf[..], &MUTE[..]].concat()).unwrap();
    }

    /// Lets packets from inside pass again.
    pub fn unmute(&self) {
        let device = format!("{}i", self.name);
        run("tc", &["-n", &self.name, "qdisc", "del", "dev", &device, "root"]).unwrap();
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The link vanishes with the namespace, but only after a while, and another namespace may
        // need its name.
        let _ = run("ip", &["link", "del", &format!("{}o", self.name)]);
        let _ = run("ip", &["netns", "del", &self.name]);
    }
}

fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let failed =
        |reason: &dyn std::fmt::Display| format!("{program} {}: {reason}", arguments.join(" "));
    let output = Command::new(program).args(arguments).output().map_err(|error| failed(&error))?;
    if output.status.success() {
        return Ok(());
    }
    Err(failed(&String::from_utf8_lossy(&output.stderr).trim()))
}
