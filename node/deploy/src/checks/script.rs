//! Checks that a release contains the scripts that its commands pass to an interpreter, as in
//! `node dist/server.js`.

use std::path::{Component, Path, PathBuf};

use baton_api::text::list_paths;
use baton_files::exclusions::Exclusions;
use baton_source::contents::DirectoryScan;
use baton_spec::runtime::DIRECTORY as RUNTIME;
use baton_spec::service::ServiceSpec;

/// Interpreters, each with the file extensions of its scripts.
const INTERPRETERS: [(&str, &[&str]); 7] = [
    ("node", &["js", "mjs", "cjs", "ts", "mts"]),
    ("python", &["py", "pyz"]),
    ("ruby", &["rb"]),
    ("php", &["php", "phar"]),
    ("java", &["jar", "war"]),
    ("sh", &["sh"]),
    ("bash", &["sh"]),
];

/// Files in these directories are never suggested.
const THIRD_PARTY_DIRECTORIES: [&str; 4] = ["node_modules", "site-packages", "vendor", RUNTIME];

struct Script<'a> {
    /// Directory in which the command runs.
    directory: &'a Path,
    argument: &'a str,
    is_for_node: bool,
}

impl<'a> Script<'a> {
    /// Returns the script of a command, if its arguments leave no doubt about it.
    fn from_command(command: &'a [String]) -> Option<Self> {
        let (directory, command) = match command {
            [env, option, directory, rest @ ..] if env == "env" && option == "-C" => {
                (directory.as_str(), rest)
            }
            command => ("", command),
        };
        let (program, arguments) = command.split_first()?;
        let name =
            program.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
        let (_, extensions) = INTERPRETERS.iter().find(|(interpreter, _)| *interpreter == name)?;
        let index = arguments.iter().position(|word| !word.starts_with('-'))?;
        let (options, argument) = (arguments.get(..index)?, arguments.get(index)?);
        // The argument may be the value of an option, such as a module of `-m` or `--require`.
        let is_script = match options.last() {
            None => name != "java",
            Some(option) if option == "-jar" => true,
            Some(option) => {
                let takes_no_further_value = option.contains('=')
                    || option.starts_with("--no-")
                    || option.starts_with("--enable-")
                    || option == "-u";
                takes_no_further_value
                    && Path::new(argument).extension().is_some_and(|actual| {
                        extensions.iter().any(|extension| actual == *extension)
                    })
            }
        };
        let script =
            Self { directory: Path::new(directory), argument, is_for_node: name == "node" };
        let is_inside_release = script
            .directory
            .join(argument)
            .components()
            .all(|part| matches!(part, Component::Normal(_) | Component::CurDir));
        // A `$` starts a variable, and `inspect` is a subcommand of node.
        (is_script && is_inside_release && !argument.contains('$') && argument != "inspect")
            .then_some(script)
    }

    /// Returns the paths in the release at which the interpreter looks.
    fn candidate_paths(&self) -> Vec<PathBuf> {
        let extensions: &[_] =
            if self.is_for_node { &["", ".js", ".json", ".node"] } else { &[""] };
        let with_extension = |extension| {
            let path = self.directory.join(format!("{}{extension}", self.argument));
            path.components().filter(|part| *part != Component::CurDir).collect()
        };
        extensions.iter().map(with_extension).collect()
    }
}

/// Refuses a release whose service, worker or task would start a script that is neither among its
/// `files` nor on the server.
pub(super) fn check(
    spec: &ServiceSpec,
    files: &Path,
    is_on_server: impl Fn(&Path) -> bool,
) -> Result<(), String> {
    let exclusions = Exclusions::load(files).unwrap_or_default();
    let workers =
        spec.workers.iter().map(|(name, run)| (format!("the worker {name}"), &run.command));
    let tasks =
        spec.tasks.iter().map(|task| (format!("the task {}", task.summary.name), &task.command));
    for (owner, command) in
        [("the service".to_owned(), &spec.run.command)].into_iter().chain(workers).chain(tasks)
    {
        let Some(script) = Script::from_command(command) else { continue };
        let candidates = script.candidate_paths();
        let existing_path = candidates.iter().find(|path| files.join(path).exists());
        let remedy = match existing_path {
            _ if candidates.iter().any(|path| is_on_server(path)) => continue,
            Some(path) if !path.as_os_str().is_empty() && exclusions.excludes_file(path) => {
                "exclude in baton.toml leaves that out of the release".to_owned()
            }
            Some(_) => continue,
            None => match files_with_same_name(files, &candidates).as_slice() {
                [] => {
                    "the release has no such file. Correct the command or the build in baton.toml"
                        .to_owned()
                }
                similar_files => format!(
                    "the release has no such file. It has {}. If that is meant, write its path into the command in baton.toml",
                    list_paths(similar_files)
                ),
            },
        };
        return Err(format!(
            "nothing was deployed, because {owner} starts {}, and {remedy}",
            script.argument
        ));
    }
    Ok(())
}

/// Returns the files of a release that have the name of one of these paths, the most similar first.
fn files_with_same_name(files: &Path, candidates: &[PathBuf]) -> Vec<PathBuf> {
    let mut matching_files = DirectoryScan::new(files).files;
    matching_files.retain(|file| {
        candidates.iter().any(|path| path.file_name() == file.file_name())
            && !file.iter().any(|part| {
                THIRD_PARTY_DIRECTORIES.iter().any(|third_party_name| part == *third_party_name)
            })
    });
    matching_files.sort_by_key(|file| {
        (!candidates.iter().any(|path| file.ends_with(path)), file.iter().count(), file.clone())
    });
    matching_files
}

#[cfg(test)]
mod tests {
    use baton_spec::service::parse;

    use super::*;

    fn checked(command: &str) -> Result<(), String> {
        let files = tempfile::tempdir().unwrap();
        let text = format!(
            "exclude = ['/tools']\nrun.command = {:?}\nready.tcp = 80",
            Vec::from_iter(command.split(' '))
        );
        std::fs::write(files.path().join("baton.toml"), &text).unwrap();
        for path in
            ["build/bin/server.js", "node_modules/a/server.js", "dist/src/main.js", "tools/run.py"]
        {
            std::fs::create_dir_all(files.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(files.path().join(path), "").unwrap();
        }
        check(&parse(&text).unwrap().spec.unwrap(), files.path(), |path| path.starts_with("kept"))
    }

    #[test]
    fn missing_script_is_rejected_and_a_file_of_that_name_suggested() {
        for (command, expected) in [
            ("node bin/server.js", "It has build/bin/server.js. "),
            ("node --enable-source-maps ./bin/server.js", "It has build/bin/server.js. "),
            ("node dist/main", "It has dist/src/main.js. "),
            ("env -C dist node main.js", "It has dist/src/main.js. "),
            ("java -Xmx1g -jar app.jar", "no such file. Correct"),
            ("venv/bin/python3.12 tools/run.py", "exclude"),
        ] {
            let error = checked(command).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn a_command_that_may_work_is_not_refused() {
        for command in [
            "node dist/src/main",
            "node .",
            "node build/bin",
            "node --require hooks.js build/bin/server.js",
            "env -C build node bin/server.js",
            "python3 -m shop.py",
            "sh -c run.sh",
            "java com.shop.Main",
            "node /opt/server.js",
            "node ${entry}",
            "php kept/start.php",
        ] {
            assert_eq!(checked(command), Ok(()), "{command}");
        }
    }
}
