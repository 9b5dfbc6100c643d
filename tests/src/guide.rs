//! Instructions in the README and the guide, which tests follow word for word.

use crate::lab::Lab;

/// Instruction of a page to its reader.
#[derive(Debug, PartialEq)]
#[allow(missing_docs)]
pub enum Step<'a> {
    /// `web1$ baton init acme`
    Run { server: &'a str, command: &'a str },
    /// A block whose first line is `# PATH on SERVER and SERVER`, with `: add at the end` if the file exists.
    Write { path: &'a str, servers: Vec<&'a str>, append: bool, text: &'a str },
}

/// Returns the instructions in the code blocks of a section.
pub fn steps<'a>(readme: &'a str, section: &str) -> Vec<Step<'a>> {
    let (_, section) = readme.split_once(&format!("\n## {section}\n")).expect("the section exists");
    first_steps(section)
}

/// Returns the instructions before the next heading.
pub fn first_steps(text: &str) -> Vec<Step<'_>> {
    let section = text.split("\n## ").next().unwrap();
    // Every second part lies between two fences. Its first line names the language.
    let blocks = section.split("```").skip(1).step_by(2);
    blocks
        .filter_map(|block| block.split_once('\n'))
        .flat_map(|(_, block)| steps_of(block))
        .collect()
}

fn steps_of(block: &str) -> Vec<Step<'_>> {
    let first = block.lines().next().unwrap_or_default();
    if let Some((path, place)) = first.strip_prefix("# ").and_then(|line| line.split_once(" on ")) {
        let servers = place.split(':').next().unwrap().split(" and ").collect();
        return vec![Step::Write {
            path,
            servers,
            append: place.ends_with(": add at the end"),
            text: block,
        }];
    }
    let run = |line| str::split_once(line, "$ ").map(|(server, command)| (server, command.trim()));
    block.lines().filter_map(run).map(|(server, command)| Step::Run { server, command }).collect()
}

impl Step<'_> {
    /// Follows the instruction. A command must end with this exit code.
    pub fn follow(&self, lab: &Lab, code: i32) {
        match self {
            Step::Run { server, command } => {
                eprintln!("{server}$ {command}\n{}", lab[server].shell(command).code(code).stdout)
            }
            Step::Write { path, servers, append, text } => {
                let redirect = if *append { ">>" } else { ">" };
                for server in servers {
                    lab[server].put_file("/tmp/block", text);
                    let line =
                        format!("mkdir -p $(dirname {path}) && cat /tmp/block {redirect}{path}");
                    lab[server].shell(&line).code(0);
                }
            }
        }
    }
}

#[test]
fn blocks_become_files_and_commands() {
    let readme = "\n## A\n```\n# /etc/b on web1 and web2\nc\n```\ntext\n```\nweb1$ d e   \nf\n```\n## B\n```\nweb1$ g\n```\n";
    let write = Step::Write {
        path: "/etc/b",
        servers: vec!["web1", "web2"],
        append: false,
        text: "# /etc/b on web1 and web2\nc\n",
    };
    assert_eq!(steps(readme, "A"), [write, Step::Run { server: "web1", command: "d e" }]);
}
