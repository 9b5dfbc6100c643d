//! Parses the instructions in the README and the guide, so that tests can run them exactly as
//! written.
//!
//! Each command that runs is appended, with its output, to the file that `BATON_FOLLOWED` names.
//! Each part of `./check` compares that file with the pages that it covers.

use std::io::Write as _;

use crate::binaries::{ExitOutput, run_with_input};
use crate::lab::Lab;
use crate::lab::laptop::LAPTOP;
use crate::mesh::TestMesh;

/// Prefix of each output line in the `BATON_FOLLOWED` file.
pub const OUTPUT_PREFIX: &str = "| ";

/// Instruction on a documentation page.
#[derive(Debug, PartialEq)]
pub enum GuideStep<'a> {
    /// `web1$ baton init acme`
    Run { server: &'a str, command: &'a str },
    /// A block whose first line is `# PATH on SERVER and SERVER`, with `: add at the end` if the
    /// file exists.
    Write { path: &'a str, servers: Vec<&'a str>, append: bool, text: &'a str },
}

/// Returns the instructions in the code blocks of a section.
pub fn steps<'a>(readme: &'a str, section: &str) -> Vec<GuideStep<'a>> {
    let (_, section) = readme.split_once(&format!("\n## {section}\n")).expect("the section exists");
    first_steps(section)
}

/// Returns the instructions before the next heading.
pub fn first_steps(text: &str) -> Vec<GuideStep<'_>> {
    all_steps(text.split("\n## ").next().unwrap())
}

/// Returns the instructions of a section, which must have exactly `N` of them.
#[track_caller]
pub fn exact_steps<'a, const N: usize>(page: &'a str, section: &str) -> [GuideStep<'a>; N] {
    steps(page, section).try_into().expect("the test knows each instruction of the section")
}

/// Returns the first command on a page that starts with `prefix`.
#[track_caller]
pub fn command<'a>(page: &'a str, prefix: &str) -> GuideStep<'a> {
    let is_match = |step: &GuideStep<'_>| matches!(step, GuideStep::Run { command, .. } if command.starts_with(prefix));
    all_steps(page).into_iter().find(is_match).expect("the page has the command")
}

/// Returns the instructions in all code blocks.
pub fn all_steps(text: &str) -> Vec<GuideStep<'_>> {
    // Every second part lies between two fences. Its first line names the language.
    let blocks = text.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .flat_map(|(_, block)| parse_block(block))
        .collect()
}

fn parse_block(block: &str) -> Vec<GuideStep<'_>> {
    let first = block.lines().next().unwrap_or_default();
    if let Some((path, location)) =
        first.strip_prefix("# ").and_then(|line| line.split_once(" on "))
    {
        let servers = location.split(':').next().unwrap().split(" and ").collect();
        return vec![GuideStep::Write {
            path,
            servers,
            append: location.contains(": add at the end"),
            text: block,
        }];
    }
    let run =
        |line| str::split_once(line, "$ ").map(|(server, command)| (server.trim(), command.trim()));
    block
        .lines()
        .filter_map(run)
        .map(|(server, command)| GuideStep::Run { server, command })
        .collect()
}

fn run_on(lab: &Lab, server: &str, line: &str, input: &str) -> ExitOutput {
    let shell = match server {
        LAPTOP => Some(lab[server].user_command(line)),
        _ => lab[server].command(&["bash", "--login", "-c", line]),
    };
    run_with_input(&mut shell.expect("the server is on"), input)
}

impl GuideStep<'_> {
    /// Follows the instruction. A command must end with this exit code.
    pub fn follow(&self, lab: &Lab, code: i32) {
        match self {
            GuideStep::Run { .. } => _ = self.run(lab).assert_code(code),
            GuideStep::Write { path, servers, append, text } => {
                let redirect = if *append { ">>" } else { ">" };
                for server in servers {
                    lab[server].put_file("/tmp/block", text);
                    let line =
                        format!("mkdir -p $(dirname {path}) && cat /tmp/block {redirect}{path}");
                    lab[server].shell(&line).assert_code(0);
                }
            }
        }
    }

    /// Runs the command on its server.
    pub fn run(&self, lab: &Lab) -> ExitOutput {
        self.run_with_input(lab, "")
    }

    /// Runs the command on its server, and types `input` when the command asks.
    pub fn run_with_input(&self, lab: &Lab, input: &str) -> ExitOutput {
        self.record(|server, line| run_on(lab, server, line, input))
    }

    /// Runs `outer` with the command substituted for `{}`, for example because the command does not
    /// exit by itself.
    pub fn run_wrapped(&self, lab: &Lab, outer: &str) -> ExitOutput {
        self.record(|server, line| run_on(lab, server, &outer.replace("{}", line), ""))
    }

    /// Runs the command in a mesh on this machine. The first node stands for `web1`, the second for
    /// `web2`, and so on.
    pub fn run_in_mesh(&self, mesh: &TestMesh) -> ExitOutput {
        self.run_in_mesh_with_input(mesh, "")
    }

    /// Like [`GuideStep::run_in_mesh`], and types `input` when the command asks.
    pub fn run_in_mesh_with_input(&self, mesh: &TestMesh, input: &str) -> ExitOutput {
        self.record(|server, line| {
            let number = server.strip_prefix("web").and_then(|it| it.parse::<usize>().ok());
            run_with_input(&mut mesh.shell(number.expect("a web server") - 1, line), input)
        })
    }

    /// Calls `run` with the server and the command line, and records that a test has followed the
    /// command.
    fn record(&self, run: impl FnOnce(&str, &str) -> ExitOutput) -> ExitOutput {
        let GuideStep::Run { server, command } = self else { panic!("{self:?} is not a command") };
        let (result, line) = (run(server, command), format!("{server}$ {command}\n"));
        eprintln!("{line}{}{}", result.stdout, result.stderr);
        if let Some(path) = std::env::var_os("BATON_FOLLOWED") {
            // A single write keeps the lines of tests that run at the same time apart.
            let file = std::fs::File::options().create(true).append(true).open(path);
            let output = result.stdout.lines().chain(result.stderr.lines());
            let entry = output.fold(line, |entry, it| format!("{entry}{OUTPUT_PREFIX}{it}\n"));
            file.unwrap().write_all(entry.as_bytes()).unwrap();
        }
        result
    }
}

#[test]
fn blocks_become_files_and_commands() {
    let readme = "\n## A\n```\n# /etc/b on web1 and web2\nc\n```\ntext\n```\nweb1$ d e   \nf\n```\n## B\n```\nweb1$ g\n```\n";
    let write = GuideStep::Write {
        path: "/etc/b",
        servers: vec!["web1", "web2"],
        append: false,
        text: "# /etc/b on web1 and web2\nc\n",
    };
    assert_eq!(steps(readme, "A"), [write, GuideStep::Run { server: "web1", command: "d e" }]);
}
