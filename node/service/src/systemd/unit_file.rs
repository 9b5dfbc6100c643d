//! Generates the unit file for a service that has no unit of its own. With this file, systemd
//! starts the service at boot and after a crash, even without baton.

use std::io;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use baton_base::collect::CollectTree as _;
use baton_spec::service::ProcessSpec;

use super::environment::ExportHandling;
use super::stop::StopSettings;
use super::{UNIT_DIR, environment};
use crate::boot::UNIT_LINES;
use crate::directory::persist;
use baton_api::systemctl::quote_argument;
use baton_files::access::FileAccess;
use baton_host::config::UnitConfig;
use baton_host::store::write_atomically_with;

/// Soft and hard limit on the open files of a service.
pub(crate) const OPEN_FILES: [u64; 2] = [65_536, 524_288];

/// Directory with links to the units that systemd starts at boot.
const WANTED_BY: &str = "multi-user.target.wants";

/// Everything that a unit needs to run a release.
pub struct UnitSpec<'a> {
    /// Name and version of the release, for display.
    pub title: String,
    /// Directory of the release's files.
    pub tree: &'a Path,
    /// Lines that mount the paths of `writable`.
    pub writable_mounts: String,
    /// Lines with the protections of systemd.
    pub sandbox_lines: String,
    /// Lines from the unit that the service had before its conversion.
    pub inherited_lines: String,
    /// Additional path at which the release is mounted, with its paths of `persist` and `writable`.
    pub former_directory: Option<&'a Path>,
    /// How the release is started and stopped.
    pub run: &'a ProcessSpec,
    /// User that it runs as.
    pub user: &'a str,
    /// Home directory, instead of the one that the system has for that user.
    pub home: Option<PathBuf>,
    /// Directory of the daemon, which the service cannot see.
    pub data_dir: &'a Path,
    /// File with the release's environment variables.
    pub variables: &'a Path,
}

/// Prefixes of an `ExecStart` executable that have a special meaning, such as running as root
/// (systemd.service(5)).
const EXEC_PREFIXES: [char; 6] = ['@', '-', ':', '+', '!', '|'];

/// Rejects a release that would gain root privileges through this unit.
pub fn check_privileges(unit: &UnitConfig, run: &ProcessSpec) -> Result<(), String> {
    let program = run.command.first().map(String::as_str).unwrap_or_default();
    if program.starts_with(EXEC_PREFIXES) {
        return Err(format!(
            "a command in its baton.toml begins with {program}: write ./{program}"
        ));
    }
    match find_loader_variable(run).filter(|_| !unit.environment.command.is_empty()) {
        Some(name) => Err(format!(
            "run.env in its baton.toml sets {name}, which is refused where node.toml has an env_command"
        )),
        None => Ok(()),
    }
}

/// Returns a variable of the release that loads code into every process of its unit, including
/// those that run as root.
fn find_loader_variable(run: &ProcessSpec) -> Option<&String> {
    run.env.keys().find(|name| is_loader_variable(name))
}

/// Returns whether a variable makes the dynamic loader or glibc load code.
pub(crate) fn is_loader_variable(name: &str) -> bool {
    name.starts_with("LD_") || name == "GCONV_PATH"
}

/// The unit names the directory of one specific release, so the files and the command change in one
/// step. `pre_start_lines` has extra lines that precede the command.
pub fn render(unit: &UnitConfig, spec: &UnitSpec<'_>, pre_start_lines: &str) -> String {
    let UnitSpec { title, tree, run, data_dir, .. } = spec;
    let lines = format!(
        "{}{pre_start_lines}ExecStart={}\n{}",
        settings(unit, spec),
        command(tree, &unit.directory, &run.command),
        StopSettings::from_run(run).lines(),
    );
    render_template(unit, title, data_dir, "", &lines)
}

/// Returns a complete unit file with `lines` in its `[Service]` section. The unit starts after the
/// units in `dependencies`.
///
/// Without `OOMPolicy=continue`, systemd stops all processes, without a drain, if the kernel kills one
/// worker for lack of memory.
pub(crate) fn render_template(
    unit: &UnitConfig,
    title: &str,
    data_dir: &Path,
    dependencies: &str,
    lines: &str,
) -> String {
    let dependencies = format!("network-online.target {dependencies}");
    format!(
        "# Written by baton at each deployment. To change settings: systemctl edit {stem}\n\
         [Unit]\n\
         Description={title}, deployed by baton\n\
         Wants={dependencies}\n\
         After={dependencies}\n\
         # At a shutdown, baton drains the service before systemd stops it.\n\
         Before=baton.service\n\
         {UNIT_LINES}\
         RequiresMountsFor={data_dir}\n\
         StartLimitIntervalSec=0\n\
         \n\
         [Service]\n\
         Type=exec\n\
         {lines}\
         Restart=always\n\
         RestartSec=1s\n\
         OOMPolicy=continue\n\
         \n\
         [Install]\n\
         WantedBy=multi-user.target\n",
        stem = unit.stem(),
        title = title.replace('%', "%%"),
        data_dir = data_dir.display(),
        dependencies = dependencies.trim_end(),
    )
}

/// Returns the lines that give a program its user, files and environment.
pub fn settings(unit: &UnitConfig, spec: &UnitSpec<'_>) -> String {
    let UnitSpec {
        tree,
        writable_mounts: writable,
        inherited_lines,
        sandbox_lines,
        user,
        data_dir,
        variables,
        ..
    } = spec;
    let mounts = format!(
        "BindReadOnlyPaths={}:{}\n{}{writable}",
        tree.display(),
        unit.directory.display(),
        persist::bind_mount_lines(unit)
    );
    let mirrored_mounts = spec
        .former_directory
        .map(|former_directory| mirror_mounts(&mounts, &unit.directory, former_directory))
        .unwrap_or_default();
    let home = spec.home.as_ref().map(|home| format!("Environment=HOME={}\n", home.display()));
    let (home, [soft_files, hard_files]) = (home.unwrap_or_default(), OPEN_FILES);
    format!(
        "{inherited_lines}User={user}\n\
         NoNewPrivileges=yes\n\
         {sandbox_lines}\
         WorkingDirectory={directory}\n\
         TemporaryFileSystem={data_dir}:ro\n\
         {mounts}\
         {mirrored_mounts}\
         {home}\
         EnvironmentFile={variables}\n\
         {environment}\
         LimitNOFILE={soft_files}:{hard_files}\n",
        directory = unit.directory.display(),
        data_dir = data_dir.display(),
        variables = variables.display(),
        environment = environment::lines(unit, ExportHandling::Stripped),
    )
}

/// Repeats below `former_directory` the `mounts` that are below `directory`. A symlink would be
/// simpler, but systemd cannot create one.
fn mirror_mounts(mounts: &str, directory: &Path, former_directory: &Path) -> String {
    let mirror_line = |line: &str| {
        let (key, paths) = line.split_once('=')?;
        let (source, target) = paths.split_once(':').unwrap_or((paths, paths));
        let target: PathBuf = former_directory
            .iter()
            .chain(Path::new(target).strip_prefix(directory).ok()?)
            .collect();
        Some(format!("{key}={source}:{}\n", target.display()))
    };
    mounts.lines().filter_map(mirror_line).collect()
}

/// Returns the value of `ExecStart`. An executable of the release is named by its path, and systemd
/// looks up all others. `:` keeps systemd from expanding variables.
pub fn command(tree: &Path, directory: &Path, command: &[String]) -> String {
    let Some((program, arguments)) = command.split_first() else { return String::new() };
    let is_in_release = program.contains('/') || tree.join(program).is_file();
    let program = if is_in_release { directory.join(program) } else { program.into() };
    let quoted_program = quote_argument(&format!(":{}", program.display()));
    let args = [quoted_program].into_iter().chain(arguments.iter().map(|arg| quote_argument(arg)));
    args.collect::<Vec<_>>().join(" ")
}

pub fn path(unit: &UnitConfig) -> PathBuf {
    Path::new(UNIT_DIR).join(&unit.name)
}

/// Writes the unit file, and enables the unit if it is new. Returns whether systemd must reload.
pub fn install(unit: &UnitConfig, text: &str) -> io::Result<bool> {
    let path = path(unit);
    if !path.exists() {
        // Enable the unit only before its file is first written, because an admin may disable it
        // later.
        let wants = Path::new(UNIT_DIR).join(WANTED_BY);
        FileAccess::Public.ensure_directory(&wants)?;
        match symlink(&path, wants.join(&unit.name)) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    write(&unit.name, text)
}

/// Removes the unit file. A running process of the unit keeps running.
pub fn remove(unit: &UnitConfig) -> io::Result<()> {
    remove_named(&unit.name)
}

/// Like [`remove`], for a unit of which only the name is known.
pub(crate) fn remove_named(name: &str) -> io::Result<()> {
    let files = [Path::new(UNIT_DIR).join(WANTED_BY).join(name), Path::new(UNIT_DIR).join(name)];
    files.iter().filter(|file| file.symlink_metadata().is_ok()).try_for_each(std::fs::remove_file)
}

/// Makes the drop-in files of the unit `first` apply to `second`, too.
pub fn share_drop_ins(first: &UnitConfig, second: &UnitConfig) -> io::Result<()> {
    let [first, second] =
        [first, second].map(|unit| Path::new(UNIT_DIR).join(format!("{}.d", unit.name)));
    FileAccess::Public.ensure_directory(&first)?;
    if second.exists() { Ok(()) } else { symlink(first, second) }
}

/// Returns the ids of the groups that drop-in files name for the unit. systemd cannot tell before
/// the unit exists.
pub(crate) fn custom_groups(unit: &UnitConfig) -> Vec<u32> {
    let files = Path::new(UNIT_DIR).join(format!("{}.d", unit.name)).read_dir();
    let mut paths = Vec::from_iter(files.into_iter().flatten().flatten().map(|file| file.path()));
    paths.retain(|path| path.extension().is_some_and(|it| it == "conf"));
    paths.sort();
    groups_in(&Vec::from_iter(paths.iter().flat_map(std::fs::read_to_string)).join("\n"))
}

/// As in systemd, the last `Group` counts, and an empty `SupplementaryGroups` resets that list.
fn groups_in(drop_ins: &str) -> Vec<u32> {
    let (mut primary, mut others) = (None, Vec::new());
    for (key, names) in drop_ins.lines().filter_map(|line| line.split_once('=')) {
        match (key.trim(), names.trim()) {
            ("Group", name) => primary = Some(name),
            ("SupplementaryGroups", "") => others.clear(),
            ("SupplementaryGroups", names) => others.extend(names.split_whitespace()),
            _ => {}
        }
    }
    primary.into_iter().chain(others).filter_map(baton_host::user::group_id).collect()
}

/// Writes the file of any unit, and returns whether it has changed.
pub(crate) fn write(name: &str, text: &str) -> io::Result<bool> {
    write_into(UNIT_DIR, name, text)
}

pub(super) fn write_into(directory: &str, name: &str, text: &str) -> io::Result<bool> {
    let text = &*baton_host::systemd_compat::adapt_unit(text)?;
    let path = Path::new(directory).join(name);
    if std::fs::read_to_string(&path).is_ok_and(|current| current == text) {
        return Ok(false);
    }
    write_atomically_with(FileAccess::Public, &path, text.as_bytes()).map_err(io::Error::other)?;
    Ok(true)
}

/// Returns the text of a file for `EnvironmentFile=`.
pub fn render_env_file<'a>(variables: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let variables = variables.collect_map();
    let line = |(name, value): (&str, &str)| {
        let mut escaped = String::with_capacity(value.len());
        for character in value.chars() {
            if matches!(character, '"' | '\\' | '`' | '$') {
                escaped.push('\\');
            }
            escaped.push(character);
        }
        format!("{name}=\"{escaped}\"\n")
    };
    variables.into_iter().map(line).collect()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn command_quotes_arguments_and_resolves_release_executables() {
        let tree = tempfile::tempdir().unwrap();
        std::fs::write(tree.path().join("server"), "").unwrap();
        let command = |args: &[&str]| {
            let args: Vec<_> = args.iter().map(|arg| (*arg).to_owned()).collect();
            command(tree.path(), Path::new("/srv/shop"), &args)
        };
        assert_eq!(command(&["./server", "a b"]), r#"":/srv/shop/./server" "a b""#);
        assert_eq!(command(&["server"]), r#"":/srv/shop/server""#);
        assert_eq!(command(&["python3", "100%", "\n"]), r#"":python3" "100%%" "\x0a""#);
    }

    #[test]
    fn the_unit_hides_the_daemons_files_and_shows_those_of_the_release() {
        let unit = UnitConfig::adopted("baton-web.service", "/srv/shop", &["uploads".to_owned()]);
        let run =
            ProcessSpec { command: vec!["./server".to_owned()], ..ProcessSpec::for_custom_unit() };
        let program = UnitSpec {
            title: "shop v1".to_owned(),
            tree: Path::new("/var/lib/baton/releases/shop/ab/tree"),
            run: &ProcessSpec { stop_timeout: Duration::from_millis(1500), ..run },
            writable_mounts: String::new(),
            sandbox_lines: String::new(),
            inherited_lines: String::new(),
            former_directory: None,
            user: "baton-web",
            home: None,
            data_dir: Path::new("/var/lib/baton"),
            variables: Path::new("/var/lib/baton/run/web/variables"),
        };
        let text = render(&unit.unwrap(), &program, "");
        let mounts = "\nTemporaryFileSystem=/var/lib/baton:ro\n\
             BindReadOnlyPaths=/var/lib/baton/releases/shop/ab/tree:/srv/shop\nBindPaths=/srv/shop/uploads\n";
        assert!(text.contains(mounts), "{text}");
        assert!(text.contains("\nUser=baton-web\nNoNewPrivileges=yes\n"), "{text}");
        assert!(text.contains("\nTimeoutStopSec=1500ms\n"), "{text}");
    }

    #[test]
    fn release_cannot_gain_root_privileges() {
        let mut unit = UnitConfig::adopted("baton-web.service", "/srv/shop", &[]).unwrap();
        let run = |program: &str, variable: &str| ProcessSpec {
            command: vec![program.to_owned()],
            env: [(variable.to_owned(), "x".to_owned())].into(),
            ..ProcessSpec::for_custom_unit()
        };
        assert!(check_privileges(&unit, &run("+sh", "A")).unwrap_err().contains("./+sh"));
        check_privileges(&unit, &run("sh", "LD_PRELOAD")).unwrap();
        unit.environment.command = vec!["vault".to_owned()];
        assert!(
            check_privileges(&unit, &run("sh", "LD_PRELOAD")).unwrap_err().contains("LD_PRELOAD")
        );
        check_privileges(&unit, &run("./+sh", "LDAP_HOST")).unwrap();
    }

    #[test]
    fn drop_in_grants_only_the_groups_that_it_names() {
        let text = "[Service]\nGroup = 33\n#Group=34\nUser=35\nSupplementaryGroups=root 36 no-such";
        assert_eq!(groups_in(text), [33, 0, 36]);
        let overridden = format!("{text}\nGroup=37\nSupplementaryGroups=\nSupplementaryGroups=38");
        assert_eq!(groups_in(&overridden), [37, 38]);
    }

    #[test]
    fn variables_keep_their_values() {
        let text = render_env_file([("B", "a \"$b\""), ("A", "\\")].into_iter());
        assert_eq!(text, "A=\"\\\\\"\nB=\"a \\\"\\$b\\\"\"\n");
    }
}
