//! Detects the requirements of a release. A requirement is `Certain` only if the release cannot
//! start without it.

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

use super::missing::{is_well_known, supported_architectures};
use crate::runtime;
use baton_api::requirements::{Necessity, ReleaseRequirements};
use baton_files::runnable::load_service_file;

/// Limit on the executables and libraries of a release that are inspected.
const FILES_MAX: usize = 200;

/// Bytes of a script's first line that the kernel reads.
const LINE_BYTES_MAX: u64 = 256;

/// Directories that cannot contain a release.
const SYSTEM_DIRS: [&str; 3] = ["/usr/bin/", "/usr/sbin/", "/bin/"];

/// Returns the executable of each command. That of a job is only `Likely`, because a job may fail
/// without harm to the service.
fn programs(spec: &ServiceSpec) -> impl Iterator<Item = (&str, Necessity)> {
    let probe = match &spec.ready.probe {
        ReadinessProbe::Command(command) => Some(command),
        _ => None,
    };
    let required_commands = spec
        .processes()
        .map(|it| &it.command)
        .chain(spec.tasks.iter().map(|it| &it.command))
        .chain(probe);
    let commands = required_commands
        .map(|it| (it, Necessity::Certain))
        .chain(spec.jobs.iter().map(|it| (&it.command, Necessity::Likely)));
    commands
        .filter_map(|(command, necessity)| Some((command.first()?.as_str(), necessity)))
        .filter(|(program, _)| !program.contains('$') && spec.container.is_none())
}

fn add_program(requirements: &mut ReleaseRequirements, program: &str, necessity: Necessity) {
    let is_system_program =
        !program.contains('/') || SYSTEM_DIRS.iter().any(|it| program.starts_with(it));
    if is_system_program || program.starts_with("/usr/local/bin/") {
        requirements
            .programs
            .entry(program.to_owned())
            .and_modify(|it| *it = necessity.max(*it))
            .or_insert(necessity);
    }
}

fn is_bundled(file: &ServiceFile, program: &str) -> bool {
    RuntimeTool::for_executable(program).is_some_and(|it| file.runtime.tools.contains_key(&it))
}

/// Returns what the servers need for a release that this machine has not built yet.
pub fn before_build(file: &ServiceFile) -> ReleaseRequirements {
    let mut requirements = ReleaseRequirements {
        packages: file.runtime.packages.clone(),
        ..ReleaseRequirements::default()
    };
    let has_runtime = file.ships_runtime();
    for (program, necessity) in file.spec.iter().flat_map(programs) {
        // The build may produce an executable of any other name, including one in a virtual
        // environment.
        let is_external = program.starts_with('/') || is_well_known(program);
        if is_external
            && !(has_runtime
                && is_bundled(file, program)
                && RuntimeTool::for_executable(program).is_some_and(RuntimeTool::is_shipped))
        {
            add_program(&mut requirements, program, necessity);
        }
    }
    let is_image = matches!(file.build, Some(BuildSpec { recipe: BuildRecipe::Image(_), .. }));
    requirements.processor =
        supported_architectures().into_iter().next().filter(|_| has_runtime || is_image);
    requirements
}

/// Returns the executables that a build step runs, as far as its arguments show them.
fn programs_of_step(command: &[String]) -> Vec<&str> {
    match command {
        [shell, option, line] if shell.ends_with("sh") && option.ends_with('c') => {
            let programs =
                line.split("&&").map(|part| part.split_whitespace().next().unwrap_or_default());
            programs.skip_while(|it| *it == "cd").collect()
        }
        args => Vec::from_iter(args.first().map(String::as_str)),
    }
}

/// Returns the requirements of the server that runs a build.
pub fn for_build(file: &ServiceFile, build: &BuildSpec) -> ReleaseRequirements {
    let mut requirements =
        ReleaseRequirements { packages: build.packages.clone(), ..ReleaseRequirements::default() };
    let programs = match &build.recipe {
        BuildRecipe::Command { command, install, .. } => install
            .iter()
            .map(|it| &it.command)
            .chain([command])
            .flat_map(|it| programs_of_step(it))
            .collect(),
        BuildRecipe::Image(_) => Vec::new(),
    };
    for (index, program) in programs
        .into_iter()
        .enumerate()
        .filter(|(_, program)| is_well_known(program) && !is_bundled(file, program))
    {
        // An earlier step, or the group's `PATH` variable, may provide it.
        add_program(
            &mut requirements,
            program,
            if index == 0 { Necessity::Certain } else { Necessity::Likely },
        );
    }
    requirements
}

/// Returns the requirements of the release whose files are in `tree`. Does blocking I/O.
pub fn for_release(spec: &ServiceSpec, tree: &Path) -> ReleaseRequirements {
    let packages = load_service_file(tree).map(|it| it.runtime.packages).unwrap_or_default();
    let mut scanner = DependencyScanner {
        tree,
        spec,
        requirements: ReleaseRequirements { packages, ..ReleaseRequirements::default() },
        visited: BTreeSet::new(),
    };
    programs(spec).for_each(|(program, necessity)| scanner.scan_program(program, necessity));
    for program in ["node", "python3", "ruby", "java"].into_iter().filter(|_| spec.has_runtime) {
        scanner.scan_file(&tree.join(DIRECTORY).join("bin").join(program), Necessity::Certain);
    }
    scanner.requirements
}

/// Follows the executables of a release to their interpreters and libraries.
struct DependencyScanner<'a> {
    tree: &'a Path,
    spec: &'a ServiceSpec,
    requirements: ReleaseRequirements,
    visited: BTreeSet<PathBuf>,
}

#[derive(Default)]
struct ElfDependencies {
    architecture: Option<&'static str>,
    libraries: Vec<String>,
    directories: Vec<String>,
    glibc_minor_version: Option<u32>,
}

impl DependencyScanner<'_> {
    fn scan_program(&mut self, program: &str, necessity: Necessity) {
        let runtime_dirs = runtime::bin_directories(self.tree)
            .into_iter()
            .filter(|_| self.spec.has_runtime && !program.contains('/'));
        let mut candidates = [String::new()]
            .into_iter()
            .chain(runtime_dirs)
            .chain((!program.contains('/')).then(|| runtime::NODE_BIN_DIR.to_owned()))
            .map(|it| self.tree.join(it).join(program));
        match candidates.find(|path| !program.starts_with('/') && path.is_file()) {
            Some(bundled_program) => self.scan_file(&bundled_program, necessity),
            None => add_program(&mut self.requirements, program, necessity),
        }
    }

    /// Returns the canonical path of a file; `None` unless it is inside the release.
    fn resolve_in_tree(&self, path: &Path) -> Option<PathBuf> {
        path.canonicalize().ok().filter(|resolved| {
            resolved.is_file()
                && self.tree.canonicalize().is_ok_and(|tree| resolved.starts_with(tree))
        })
    }

    fn scan_file(&mut self, path: &Path, necessity: Necessity) {
        let Some(path) = self.resolve_in_tree(path).filter(|resolved| {
            self.visited.len() < FILES_MAX && self.visited.insert(resolved.clone())
        }) else {
            return;
        };
        let mut first_bytes = Vec::new();
        let _ = File::open(&path)
            .and_then(|file| file.take(LINE_BYTES_MAX).read_to_end(&mut first_bytes));
        if let Some(script) = String::from_utf8_lossy(&first_bytes).strip_prefix("#!") {
            let mut args = script
                .lines()
                .next()
                .unwrap_or_default()
                .split_whitespace()
                .filter(|it| !it.starts_with('-'));
            match (args.next(), args.next()) {
                // A custom `PATH` may resolve it elsewhere.
                (Some("/usr/bin/env"), Some(program)) if !program.contains('=') => {
                    self.scan_program(program, Necessity::Likely)
                }
                (Some(program), _) => add_program(&mut self.requirements, program, necessity),
                (None, _) => {}
            }
            return;
        }
        let ElfDependencies {
            architecture: processor,
            libraries,
            directories,
            glibc_minor_version: glibc,
        } = read_elf(&path).unwrap_or_default();
        self.requirements.processor = self
            .requirements
            .processor
            .take()
            .or(processor.filter(|_| necessity == Necessity::Certain).map(str::to_owned));
        self.requirements.glibc = self.requirements.glibc.max(glibc);
        let origin = path.parent().unwrap_or(&path).to_string_lossy();
        // The loader may also search absolute run paths, and `LD_LIBRARY_PATH`.
        let has_other_search_paths = directories.iter().any(|it| !it.contains("ORIGIN"))
            || self.spec.processes().any(|it| it.env.contains_key("LD_LIBRARY_PATH"));
        let library_dirs = directories.iter().map(|directory| {
            PathBuf::from(directory.replace("${ORIGIN}", &origin).replace("$ORIGIN", &origin))
        });
        let library_dirs =
            Vec::from_iter(library_dirs.chain([self.tree.join(DIRECTORY).join("lib")]));
        for library in libraries {
            match library_dirs.iter().find_map(|it| self.resolve_in_tree(&it.join(&library))) {
                Some(library_path) => self.scan_file(&library_path, necessity),
                None => {
                    let necessity =
                        if has_other_search_paths { Necessity::Likely } else { necessity };
                    self.requirements
                        .libraries
                        .entry(library)
                        .and_modify(|it| *it = necessity.max(*it))
                        .or_insert(necessity);
                }
            }
        }
    }
}

fn read_elf(path: &Path) -> Option<ElfDependencies> {
    let mut file = ElfStream::<AnyEndian, _>::open_stream(File::open(path).ok()?).ok()?;
    let architecture = match file.ehdr.e_machine {
        EM_X86_64 => Some("amd64"),
        EM_AARCH64 => Some("arm64"),
        EM_ARM => Some("arm"),
        EM_386 => Some("386"),
        EM_RISCV => Some("riscv64"),
        _ => None,
    };
    let mut dependencies = ElfDependencies { architecture, ..ElfDependencies::default() };
    let entries =
        Vec::from_iter(file.dynamic().ok()?.into_iter().flatten().map(|it| (it.d_tag, it.d_val())));
    let symbols = file.section_headers().iter().find(|it| it.sh_type == SHT_DYNSYM);
    let Some(string_section) =
        symbols.and_then(|section| file.section_headers().get(section.sh_link as usize)).copied()
    else {
        return Some(dependencies);
    };
    let (bytes, _) = file.section_data(&string_section).ok()?;
    let versions = bytes.split(|it| *it == 0).filter_map(|symbol| {
        str::from_utf8(symbol.strip_prefix(b"GLIBC_2.")?).ok()?.split('.').next()?.parse().ok()
    });
    dependencies.glibc_minor_version = versions.max();
    for (tag, offset) in entries.into_iter().take(FILES_MAX) {
        let table = StringTable::new(bytes);
        let text = usize::try_from(offset).ok().and_then(|it| table.get(it).ok());
        match tag {
            DT_NEEDED => dependencies.libraries.extend(text.map(str::to_owned)),
            DT_RPATH | DT_RUNPATH => dependencies
                .directories
                .extend(text.into_iter().flat_map(|it| it.split(':')).map(str::to_owned)),
            _ => {}
        }
    }
    Some(dependencies)
}
