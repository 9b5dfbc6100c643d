//! Runtimes in a release, and the way in which its processes find them.

use std::path::Path;

use baton_spec::runtime::DIRECTORY;
use baton_spec::service::{ReadinessProbe, ServiceSpec};

use super::needs::PROGRAMS;

/// Authorities that Debian, Ubuntu and Red Hat trust. A runtime would look for its own at the place of its build.
const CERTIFICATES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// Variables that lead a runtime to its files. Another group sees them at another place than the build did.
const PLACES: [(&str, &str); 2] = [("JAVA_HOME", "lib/jvm"), ("PYTHONTZPATH", "share/zoneinfo")];

/// Directory in which npm, pnpm and Yarn put the programs of packages.
pub(crate) const NODE_PROGRAMS: &str = "node_modules/.bin";

/// Returns the directories with the programs of a release that has runtimes. A virtual environment has the same Python, with its packages.
pub(crate) fn directories(tree: &Path) -> Vec<String> {
    let virtual_ones =
        ["venv", ".venv"].into_iter().filter(|it| tree.join(it).join("pyvenv.cfg").is_file());
    virtual_ones.chain([DIRECTORY]).map(|it| format!("{it}/bin")).collect()
}

/// Lets all commands of a release use its runtimes. They see the files of the `tree` at `seen`.
pub(crate) fn put_first(spec: &mut ServiceSpec, tree: &Path, seen: &Path) {
    let (own, shown) = (directories(tree), |path: &str| seen.join(path).display().to_string());
    let certificates = CERTIFICATES.into_iter().find(|it| Path::new(it).is_file());
    let certificates =
        certificates.map_or_else(|| shown(&format!("{DIRECTORY}/ssl/cacert.pem")), str::to_owned);
    let places = PLACES.map(|(name, it)| (name, format!("{DIRECTORY}/{it}")));
    let places = Vec::from_iter(places.iter().filter(|(_, it)| tree.join(it).is_dir()));
    for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
        let usual = run.env.remove("PATH").unwrap_or_else(|| PROGRAMS.join(":"));
        run.env.insert(
            "PATH".to_owned(),
            Vec::from_iter(own.iter().map(|it| shown(it)).chain([usual])).join(":"),
        );
        run.env.entry("SSL_CERT_FILE".to_owned()).or_insert_with(|| certificates.clone());
        for (name, path) in &places {
            run.env.entry((*name).to_owned()).or_insert_with(|| shown(path));
        }
    }
    for program in programs(spec) {
        let mut places = own.iter().map(|it| format!("{it}/{program}"));
        let found = places.find(|it| is_bare(program, tree) && tree.join(it).is_file());
        found.into_iter().for_each(|path| *program = path);
    }
}

/// Lets all commands of a release find the programs of its npm packages. These come last, because packages bring programs with names
/// such as `which`, which must not hide those of the system.
pub(crate) fn add_node_programs(spec: &mut ServiceSpec, tree: &Path, seen: &Path) {
    if !tree.join(NODE_PROGRAMS).is_dir() {
        return;
    }
    // Without systemd, a service gets the search path of the daemon.
    let inherited = std::env::var("PATH").ok().filter(|_| !crate::systemd::runs_this_process());
    let usual = inherited.unwrap_or_else(|| PROGRAMS.join(":"));
    for run in [&mut spec.run].into_iter().chain(spec.workers.values_mut()) {
        let path = run.env.entry("PATH".to_owned()).or_insert_with(|| usual.clone());
        *path = format!("{path}:{}", seen.join(NODE_PROGRAMS).display());
    }
    for program in programs(spec) {
        let own = format!("{NODE_PROGRAMS}/{program}");
        let is_of_system = usual.split(':').any(|place| Path::new(place).join(&program).is_file());
        if is_bare(program, tree) && !is_of_system && tree.join(&own).is_file() {
            *program = own;
        }
    }
}

/// Returns whether a program is named without its place.
fn is_bare(program: &str, tree: &Path) -> bool {
    !program.contains('/') && !tree.join(program).is_file()
}

/// Returns the first word of each command. systemd does not look for that in `PATH`.
fn programs(spec: &mut ServiceSpec) -> impl Iterator<Item = &mut String> {
    let probe = match &mut spec.ready.probe {
        ReadinessProbe::Command(command) => Some(command),
        _ => None,
    };
    let processes =
        [&mut spec.run].into_iter().chain(spec.workers.values_mut()).map(|it| &mut it.command);
    let beside = spec
        .tasks
        .iter_mut()
        .map(|it| &mut it.command)
        .chain(spec.jobs.iter_mut().map(|it| &mut it.command));
    processes.chain(beside).chain(probe).filter_map(|it| it.first_mut())
}

#[cfg(test)]
mod tests {
    use baton_spec::service::parse;

    use super::*;

    #[test]
    fn commands_find_the_programs_of_npm_packages_after_those_of_the_system() {
        let tree = tempfile::tempdir().unwrap();
        let programs = tree.path().join(NODE_PROGRAMS);
        std::fs::create_dir_all(&programs).unwrap();
        for name in ["sh", "own-migrator"] {
            std::fs::write(programs.join(name), "").unwrap();
        }
        let text = "run.command = ['sh']\nready.tcp = 80\ntask = [{ name = 'a', command = ['own-migrator'] }]";
        let mut spec = parse(text).unwrap().spec.unwrap();
        add_node_programs(&mut spec, tree.path(), Path::new("/srv/shop"));
        assert_eq!(spec.run.command, ["sh"]);
        assert_eq!(spec.tasks[0].command, ["node_modules/.bin/own-migrator"]);
        assert!(spec.run.env["PATH"].ends_with(":/srv/shop/node_modules/.bin"));
    }
}
