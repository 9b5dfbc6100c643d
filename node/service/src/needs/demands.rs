//! Needs of a release. Only those are certain without which it cannot start.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use baton_spec::runtime::{DIRECTORY, RuntimeTool};
use baton_spec::service::{BuildRecipe, BuildSpec, ReadinessProbe, ServiceFile, ServiceSpec};
use elf::ElfStream;
use elf::abi::{
    DT_NEEDED, DT_RPATH, DT_RUNPATH, EM_386, EM_AARCH64, EM_ARM, EM_RISCV, EM_X86_64, SHT_DYNSYM,
};
use elf::endian::AnyEndian;
use elf::string_table::StringTable;

use super::lacks::{is_well_known, processors};
use crate::runtime;
use baton_api::needs::{Demands, Need};
use baton_files::runnable::service_file;

/// Programs and libraries of a release that are read.
const FILES_MAX: usize = 200;

/// Bytes of a script's first line that the kernel reads.
const LINE_BYTES_MAX: u64 = 256;

/// Directories that no release can be in.
const OF_SYSTEM: [&str; 3] = ["/usr/bin/", "/usr/sbin/", "/bin/"];

/// Returns the first word of each command. A job may fail without harm to the service, as it could before.
fn programs(spec: &ServiceSpec) -> impl Iterator<Item = (&str, Need)> {
    let probe = match &spec.ready.probe {
        ReadinessProbe::Command(command) => Some(command),
        _ => None,
    };
    let certain = spec
        .processes()
        .map(|it| &it.command)
        .chain(spec.tasks.iter().map(|it| &it.command))
        .chain(probe);
    let all = certain
        .map(|it| (it, Need::Certain))
        .chain(spec.jobs.iter().map(|it| (&it.command, Need::Likely)));
    all.filter_map(|(command, need)| Some((command.first()?.as_str(), need)))
        .filter(|(it, _)| !it.contains('$') && spec.container.is_none())
}

fn add_program(demands: &mut Demands, program: &str, need: Need) {
    let is_of_system = !program.contains('/') || OF_SYSTEM.iter().any(|it| program.starts_with(it));
    if is_of_system || program.starts_with("/usr/local/bin/") {
        demands
            .programs
            .entry(program.to_owned())
            .and_modify(|it| *it = need.max(*it))
            .or_insert(need);
    }
}

fn is_brought(file: &ServiceFile, program: &str) -> bool {
    RuntimeTool::for_executable(program).is_some_and(|it| file.runtime.tools.contains_key(&it))
}

/// Returns what the servers need for a release that this machine has not built yet.
pub fn before_build(file: &ServiceFile) -> Demands {
    let mut demands = Demands { packages: file.runtime.packages.clone(), ..Demands::default() };
    let has_runtime = file.ships_runtime();
    for (program, need) in file.spec.iter().flat_map(programs) {
        // The build may make a program of any other name, also in a virtual environment.
        let is_foreign = program.starts_with('/') || is_well_known(program);
        if is_foreign
            && !(has_runtime
                && is_brought(file, program)
                && RuntimeTool::for_executable(program).is_some_and(RuntimeTool::is_shipped))
        {
            add_program(&mut demands, program, need);
        }
    }
    let is_image = matches!(file.build, Some(BuildSpec { recipe: BuildRecipe::Image(_), .. }));
    demands.processor = processors().into_iter().next().filter(|_| has_runtime || is_image);
    demands
}

/// Returns the programs that a step of a build starts, as far as its words show them.
fn programs_of_step(command: &[String]) -> Vec<&str> {
    match command {
        [shell, option, line] if shell.ends_with("sh") && option.ends_with('c') => {
            let programs =
                line.split("&&").map(|it| it.split_whitespace().next().unwrap_or_default());
            programs.skip_while(|it| *it == "cd").collect()
        }
        words => Vec::from_iter(words.first().map(String::as_str)),
    }
}

/// Returns what the server needs that runs a build.
pub fn of_build(file: &ServiceFile, build: &BuildSpec) -> Demands {
    let mut demands = Demands { packages: build.packages.clone(), ..Demands::default() };
    let programs = match &build.recipe {
        BuildRecipe::Command { command, install, .. } => install
            .iter()
            .map(|it| &it.command)
            .chain([command])
            .flat_map(|it| programs_of_step(it))
            .collect(),
        BuildRecipe::Image(_) => Vec::new(),
    };
    for (at, program) in programs
        .into_iter()
        .enumerate()
        .filter(|(_, it)| is_well_known(it) && !is_brought(file, it))
    {
        // An earlier step, or a variable PATH of the group, may bring it.
        add_program(&mut demands, program, if at == 0 { Need::Certain } else { Need::Likely });
    }
    demands
}

/// Returns what the servers need for the release with these files. Blocks.
pub fn of_release(spec: &ServiceSpec, tree: &Path) -> Demands {
    let packages = service_file(tree).map(|it| it.runtime.packages).unwrap_or_default();
    let mut reader = Reader {
        tree,
        spec,
        demands: Demands { packages, ..Demands::default() },
        seen: BTreeSet::new(),
    };
    programs(spec).for_each(|(program, need)| reader.follow(program, need));
    for program in ["node", "python3", "ruby", "java"].into_iter().filter(|_| spec.has_runtime) {
        reader.read(&tree.join(DIRECTORY).join("bin").join(program), Need::Certain);
    }
    reader.demands
}

/// Way through the programs of a release, and the libraries that it has for them.
struct Reader<'a> {
    tree: &'a Path,
    spec: &'a ServiceSpec,
    demands: Demands,
    seen: BTreeSet<PathBuf>,
}

/// Demands of one file in the format ELF.
#[derive(Default)]
struct Linked {
    processor: Option<&'static str>,
    libraries: Vec<String>,
    directories: Vec<String>,
    glibc: Option<u32>,
}

impl Reader<'_> {
    fn follow(&mut self, program: &str, need: Need) {
        let of_runtimes = runtime::directories(self.tree)
            .into_iter()
            .filter(|_| self.spec.has_runtime && !program.contains('/'));
        let mut places = [String::new()]
            .into_iter()
            .chain(of_runtimes)
            .chain((!program.contains('/')).then(|| runtime::NODE_PROGRAMS.to_owned()))
            .map(|it| self.tree.join(it).join(program));
        match places.find(|it| !program.starts_with('/') && it.is_file()) {
            Some(own) => self.read(&own, need),
            None => add_program(&mut self.demands, program, need),
        }
    }

    /// Returns the real place of a file of the release.
    fn inside(&self, path: &Path) -> Option<PathBuf> {
        path.canonicalize().ok().filter(|it| {
            it.is_file() && self.tree.canonicalize().is_ok_and(|tree| it.starts_with(tree))
        })
    }

    fn read(&mut self, path: &Path, need: Need) {
        let Some(path) = self
            .inside(path)
            .filter(|it| self.seen.len() < FILES_MAX && self.seen.insert(it.clone()))
        else {
            return;
        };
        let mut start = Vec::new();
        let _ = File::open(&path).and_then(|it| it.take(LINE_BYTES_MAX).read_to_end(&mut start));
        if let Some(script) = String::from_utf8_lossy(&start).strip_prefix("#!") {
            let mut words = script
                .lines()
                .next()
                .unwrap_or_default()
                .split_whitespace()
                .filter(|it| !it.starts_with('-'));
            match (words.next(), words.next()) {
                // A variable PATH may lead elsewhere.
                (Some("/usr/bin/env"), Some(program)) if !program.contains('=') => {
                    self.follow(program, Need::Likely)
                }
                (Some(program), _) => add_program(&mut self.demands, program, need),
                (None, _) => {}
            }
            return;
        }
        let Linked { processor, libraries, directories, glibc } = linked(&path).unwrap_or_default();
        self.demands.processor = self
            .demands
            .processor
            .take()
            .or(processor.filter(|_| need == Need::Certain).map(str::to_owned));
        self.demands.glibc = self.demands.glibc.max(glibc);
        let origin = path.parent().unwrap_or(&path).to_string_lossy();
        // The loader may also look in these, and in those of a variable.
        let has_other_places = directories.iter().any(|it| !it.contains("ORIGIN"))
            || self.spec.processes().any(|it| it.env.contains_key("LD_LIBRARY_PATH"));
        let own = directories
            .iter()
            .map(|it| PathBuf::from(it.replace("${ORIGIN}", &origin).replace("$ORIGIN", &origin)));
        let own = Vec::from_iter(own.chain([self.tree.join(DIRECTORY).join("lib")]));
        for library in libraries {
            match own.iter().find_map(|it| self.inside(&it.join(&library))) {
                Some(found) => self.read(&found, need),
                None => {
                    let need = if has_other_places { Need::Likely } else { need };
                    self.demands
                        .libraries
                        .entry(library)
                        .and_modify(|it| *it = need.max(*it))
                        .or_insert(need);
                }
            }
        }
    }
}

fn linked(path: &Path) -> Option<Linked> {
    let mut file = ElfStream::<AnyEndian, _>::open_stream(File::open(path).ok()?).ok()?;
    let processor = match file.ehdr.e_machine {
        EM_X86_64 => Some("amd64"),
        EM_AARCH64 => Some("arm64"),
        EM_ARM => Some("arm"),
        EM_386 => Some("386"),
        EM_RISCV => Some("riscv64"),
        _ => None,
    };
    let mut found = Linked { processor, ..Linked::default() };
    let entries =
        Vec::from_iter(file.dynamic().ok()?.into_iter().flatten().map(|it| (it.d_tag, it.d_val())));
    let symbols = file.section_headers().iter().find(|it| it.sh_type == SHT_DYNSYM);
    let Some(names) =
        symbols.and_then(|it| file.section_headers().get(it.sh_link as usize)).copied()
    else {
        return Some(found);
    };
    let (bytes, _) = file.section_data(&names).ok()?;
    let versions = bytes.split(|it| *it == 0).filter_map(|it| {
        str::from_utf8(it.strip_prefix(b"GLIBC_2.")?).ok()?.split('.').next()?.parse().ok()
    });
    found.glibc = versions.max();
    for (tag, offset) in entries.into_iter().take(FILES_MAX) {
        let table = StringTable::new(bytes);
        let text = usize::try_from(offset).ok().and_then(|it| table.get(it).ok());
        match tag {
            DT_NEEDED => found.libraries.extend(text.map(str::to_owned)),
            DT_RPATH | DT_RUNPATH => found
                .directories
                .extend(text.into_iter().flat_map(|it| it.split(':')).map(str::to_owned)),
            _ => {}
        }
    }
    Some(found)
}
