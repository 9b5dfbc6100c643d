//! Sets `PATH` and other variables so that a release's processes find the language runtimes and npm
//! executables that it bundles.

use std::path::Path;

use baton_spec::runtime::DIRECTORY;
use baton_spec::service::{ReadinessProbe, ServiceSpec};

use super::requirements::SYSTEM_PATH;

/// System CA bundles of Debian, Ubuntu and Red Hat. By default, a runtime would look for its bundle
/// at the path where it was built.
const CA_BUNDLES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// Variables that point a runtime to its files. Another group sees those files at a different path
/// than the build did.
const PATH_VARIABLES: [(&str, &str); 2] =
    [("JAVA_HOME", "lib/jvm"), ("PYTHONTZPATH", "share/zoneinfo")];

/// Directory in which npm, pnpm and Yarn put the executables of packages.
pub(crate) const NODE_BIN_DIR: &str = "node_modules/.bin";

/// Returns the executable directories of a release that bundles runtimes. A virtual environment
/// comes first: it has the same Python, plus its packages.
pub(crate) fn bin_directories(tree: &Path) -> Vec<String> {
    let virtual_envs =
        ["venv", ".venv"].into_iter().filter(|name| tree.join(name).join("pyvenv.cfg").is_file());
    virtual_envs.chain([DIRECTORY]).map(|it| format!("{it}/bin")).collect()
}

/// Makes all commands of a release prefer its bundled runtimes. `runtime_root` is the path at which
/// the commands see `tree`.
pub(crate) fn use_bundled_runtimes(spec: &mut ServiceSpec, tree: &Path, runtime_root: &Path) {
    let (bin_dirs, runtime_path) =
        (bin_directories(tree), |path: &str| runtime_root.join(path).display().to_string());
    let certificates = CA_BUNDLES.into_iter().find(|it| Path::new(it).is_file());
    let certificates = certificates
        .map_or_else(|| runtime_path(&format!("{DIRECTORY}/ssl/cacert.pem")), str::to_owned);
    let paths = PATH_VARIABLES.map(|(name, it)| (name, format!("{DIRECTORY}/{it}")));
    let paths = Vec::from_iter(paths.iter().filter(|(_, it)| tree.join(it).is_dir()));
    for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
        let default_path = run.env.remove("PATH").unwrap_or_else(|| SYSTEM_PATH.join(":"));
        run.env.insert(
            "PATH".to_owned(),
            Vec::from_iter(bin_dirs.iter().map(|it| runtime_path(it)).chain([default_path]))
                .join(":"),
        );
        run.env.entry("SSL_CERT_FILE".to_owned()).or_insert_with(|| certificates.clone());
        for (name, path) in &paths {
            run.env.entry((*name).to_owned()).or_insert_with(|| runtime_path(path));
        }
    }
    for program in executables_mut(spec) {
        let mut paths = bin_dirs.iter().map(|it| format!("{it}/{program}"));
        let bundled_program =
            paths.find(|candidate| is_bare_name(program, tree) && tree.join(candidate).is_file());
        bundled_program.into_iter().for_each(|path| *program = path);
    }
}

/// Lets all commands of a release find the executables of its npm packages. They come last in
/// `PATH`, because packages bring executables such as `which` that must not shadow the system's.
pub(crate) fn add_node_bin_dir(spec: &mut ServiceSpec, tree: &Path, runtime_root: &Path) {
    if !tree.join(NODE_BIN_DIR).is_dir() {
        return;
    }
    // Without systemd, a service gets the search path of the daemon.
    let inherited_path =
        std::env::var("PATH").ok().filter(|_| !crate::systemd::runs_this_process());
    let default_path = inherited_path.unwrap_or_else(|| SYSTEM_PATH.join(":"));
    for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
        let path = run.env.entry("PATH".to_owned()).or_insert_with(|| default_path.clone());
        *path = format!("{path}:{}", runtime_root.join(NODE_BIN_DIR).display());
    }
    for program in executables_mut(spec) {
        let bundled_program = format!("{NODE_BIN_DIR}/{program}");
        let is_system_program =
            default_path.split(':').any(|dir| Path::new(dir).join(&program).is_file());
        if is_bare_name(program, tree)
            && !is_system_program
            && tree.join(&bundled_program).is_file()
        {
            *program = bundled_program;
        }
    }
}

/// Returns whether `program` is a plain name that must be looked up in `PATH`.
fn is_bare_name(program: &str, tree: &Path) -> bool {
    !program.contains('/') && !tree.join(program).is_file()
}

/// Returns the executable of each command. systemd does not look it up in `PATH`.
fn executables_mut(spec: &mut ServiceSpec) -> impl Iterator<Item = &mut String> {
    let probe = match &mut spec.ready.probe {
        ReadinessProbe::Command(command) => Some(command),
        _ => None,
    };
    let processes =
        [&mut spec.run].into_iter().chain(spec.workers.values_mut()).map(|it| &mut it.command);
    let task_commands = spec
        .tasks
        .iter_mut()
        .map(|it| &mut it.command)
        .chain(spec.jobs.iter_mut().map(|it| &mut it.command));
    processes.chain(task_commands).chain(probe).filter_map(|it| it.first_mut())
}

#[cfg(test)]
mod tests {
    use baton_spec::service::parse;

    use super::*;

    #[test]
    fn system_executables_take_precedence_over_npm_ones() {
        let tree = tempfile::tempdir().unwrap();
        let programs = tree.path().join(NODE_BIN_DIR);
        std::fs::create_dir_all(&programs).unwrap();
        for name in ["sh", "own-migrator"] {
            std::fs::write(programs.join(name), "").unwrap();
        }
        let text = "run.command = ['sh']\nready.tcp = 80\ntask = [{ name = 'a', command = ['own-migrator'] }]";
        let mut spec = parse(text).unwrap().spec.unwrap();
        add_node_bin_dir(&mut spec, tree.path(), Path::new("/srv/shop"));
        assert_eq!(spec.run.command, ["sh"]);
        assert_eq!(spec.tasks[0].command, ["node_modules/.bin/own-migrator"]);
        assert!(spec.run.env["PATH"].ends_with(":/srv/shop/node_modules/.bin"));
    }
}
