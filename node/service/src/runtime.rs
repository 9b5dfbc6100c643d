//! Runtimes in a release, and the way in which its processes find them.

use std::path::Path;

use baton_protocol::baton_toml::runtime::DIRECTORY;
use baton_protocol::baton_toml::service::{Probe, ServiceSpec};

use super::needs::PROGRAMS;

/// Authorities that Debian, Ubuntu and Red Hat trust. A runtime would look for its own at the place of its build.
const CERTIFICATES: [&str; 2] =
    ["/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt"];

/// Variables that lead a runtime to its files. Another group sees them at another place than the build did.
const PLACES: [(&str, &str); 2] = [("JAVA_HOME", "lib/jvm"), ("PYTHONTZPATH", "share/zoneinfo")];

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
    let probe = match &mut spec.ready.probe {
        Probe::Command(command) => Some(command),
        _ => None,
    };
    let processes =
        [&mut spec.run].into_iter().chain(spec.workers.values_mut()).map(|it| &mut it.command);
    let beside = spec
        .tasks
        .iter_mut()
        .map(|it| &mut it.command)
        .chain(spec.jobs.iter_mut().map(|it| &mut it.command));
    // systemd does not look for the first program in PATH.
    for program in processes.chain(beside).chain(probe).filter_map(|it| it.first_mut()) {
        let mut places = own.iter().map(|it| format!("{it}/{program}"));
        let found = places.find(|it| {
            !program.contains('/') && !tree.join(&program).is_file() && tree.join(it).is_file()
        });
        found.into_iter().for_each(|path| *program = path);
    }
}
