//! Versions of runtimes, from the places at which a project declares them.

use baton_protocol::baton_toml::runtime::Tool;

use super::files::Project;
use super::recognition::pattern;

/// Files, and the pattern whose first group is a version or a range. `TOOL` stands for the names that version managers have for it.
type Place = (&'static str, &'static str);

const MANAGERS: [Place; 2] = [
    (".tool-versions", r"^(?:TOOL)\s+\D*(\d[\d.]*)"),
    ("mise.toml .mise.toml", r#"^(?:TOOL)\s*=\s*["']\D*(\d[\d.]*)"#),
];
const ONE: &str = r"\A\s*(?:v|[a-z]+-)?(\d[\d.]*)";
const NODE: [Place; 3] = [
    (".nvmrc .node-version", ONE),
    ("package.json", r#""volta"\s*:[^}]*"node"\s*:\s*"([^"]+)"#),
    ("package.json", r#""engines"\s*:[^}]*"node"\s*:\s*"([^"]+)"#),
];
const PYTHON: [Place; 3] = [
    (".python-version runtime.txt", ONE),
    (
        "pyproject.toml setup.cfg setup.py",
        r#"^\s*(?:requires-python|python|python_requires)\s*=\s*["']?([<>=~^\d][^"'\n]*)"#,
    ),
    ("Pipfile", r#"^python_(?:full_)?version\s*=\s*["']([\d.]+)"#),
];
const RUBY: [Place; 2] = [("Gemfile", r#"^ruby\s*\(?["']([^"']+)"#), (".ruby-version", ONE)];
const JAVA: [Place; 3] = [
    (".java-version .sdkmanrc system.properties", r"(?:\A|java=|version=)(?:1\.)?(\d+)"),
    ("pom.xml", r"<(?:java\.version|maven\.compiler\.(?:release|target|source))>(?:1\.)?(\d+)"),
    (
        "build.gradle build.gradle.kts",
        r#"(?:JavaLanguageVersion\.of\(|jvmToolchain\(|sourceCompatibility\s*=\s*(?:JavaVersion\.VERSION_|["'])?)(?:1[._])?(\d+)"#,
    ),
];
const GO: [Place; 2] = [("go.mod", r"^toolchain go([\d.]+)"), ("go.mod", r"^go ([\d.]+)")];
const PNPM: [Place; 2] = [
    ("package.json", r#""packageManager"\s*:\s*"pnpm@([\d.]+)"#),
    ("package.json", r#""engines"\s*:[^}]*"pnpm"\s*:\s*"([^"]+)"#),
];
const YARN: [Place; 1] = [("package.json", r#""packageManager"\s*:\s*"yarn@([\d.]+)"#)];

/// Returns what baton knows of a tool: its places, its names for managers and as an image, and the versions for a range, the usual one first.
fn knowledge(tool: Tool) -> (&'static [Place], &'static str, &'static [&'static str]) {
    match tool {
        Tool::Node => (&NODE, "node|nodejs", &["24", "22", "26", "20", "18", "16"]),
        Tool::Python => {
            (&PYTHON, "python", &["3.13", "3.12", "3.14", "3.11", "3.10", "3.9", "3.15"])
        }
        Tool::Ruby => (&RUBY, "ruby", &["3.4", "3.3", "4.0", "3.2", "3.1"]),
        Tool::Java => (&JAVA, "java|eclipse-temurin|openjdk", &["21"]),
        Tool::Go => (&GO, "go|golang", &["latest"]),
        Tool::Pnpm => (&PNPM, "pnpm", &["10", "9", "11", "8"]),
        Tool::Yarn => (&YARN, "yarn", &["1"]),
        Tool::Maven => (&[], "maven", &["3"]),
        Tool::Uv | Tool::Poetry | Tool::Gradle => (&[], "", &["latest"]),
    }
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|it| it.parse().ok()).collect()
}

/// Returns whether the newest release that begins with `version` is in a range of npm, pip, Poetry or Bundler.
pub(super) fn is_in(version: &str, range: &str) -> bool {
    let Ok(comparison) = pattern(r"(>=|<=|~>|~=|!=|==|[<>^~=])?\s*v?(\d[\d.]*)") else {
        return false;
    };
    let own = Vec::from_iter(numbers(version).into_iter().chain([u32::MAX]));
    range.split("||").any(|all| {
        comparison.captures_iter(&all.replace(" - ", " <=")).all(|found| {
            let (sign, bound) = (
                found.get(1).map_or("=", |it| it.as_str()),
                numbers(found.get(2).map_or("", |it| it.as_str())),
            );
            let shares = |count: usize| {
                own.iter().zip(&bound).take(count.min(own.len() - 1)).all(|(a, b)| a == b)
            };
            match sign {
                "=" if all.contains(" - ") => own >= bound,
                ">=" | ">" => own >= bound,
                "<" => own < bound,
                "<=" => own < bound || shares(bound.len()),
                "!=" => bound.len() > 2 || !shares(bound.len()),
                "^" => own >= bound && shares(1),
                "~" => own >= bound && shares(2),
                "~>" | "~=" => own >= bound && shares(bound.len().max(2) - 1),
                _ => shares(bound.len()),
            }
        })
    })
}

/// Returns the version for `[runtime]`, and the declaration that it follows, if any. `images` are those of the project's Dockerfiles.
pub(super) fn of(project: &Project, tool: Tool, images: &[&str]) -> (String, Option<String>) {
    let (places, names, usual) = knowledge(tool);
    let managers = MANAGERS.iter().filter(|_| !names.is_empty());
    let (first, others) = places.split_at(places.len().min(1));
    let found = first.iter().chain(managers).chain(others).find_map(|(files, wanted)| {
        let wanted = pattern(&wanted.replace("TOOL", names)).ok()?;
        // A member of a workspace has what its top declares.
        let paths = files
            .split(' ')
            .flat_map(|it| [it.to_owned(), format!("/{it}")])
            .flat_map(|it| project.find(&it));
        paths.into_iter().find_map(|path| {
            Some((
                wanted.captures(&project.read(&path).ok()?)?.get(1)?.as_str().trim().to_owned(),
                path,
            ))
        })
    });
    let of_image = || {
        let wanted = pattern(&format!(r"(?:^|/)(?:{names}):(\d[\d.]*)"))
            .ok()
            .filter(|_| !names.is_empty())?;
        images.iter().find_map(|it| {
            Some((wanted.captures(it)?.get(1)?.as_str().to_owned(), "the Dockerfile".to_owned()))
        })
    };
    let default = usual.first().copied().unwrap_or("latest");
    let Some((declared, file)) = found.or_else(of_image) else {
        return (of_lock_file(project, tool).unwrap_or(default).to_owned(), None);
    };
    let is_one = declared.chars().all(|it| it.is_ascii_digit() || it == '.');
    // Bundler and the package managers insist on their exact version. Otherwise any patch will do, as not each is available.
    let is_pinned =
        project.read("Gemfile").is_ok_and(|it| it.lines().any(|it| it.starts_with("ruby")));
    let kept = match tool {
        Tool::Pnpm | Tool::Yarn if is_one => 3,
        Tool::Ruby if is_one && is_pinned => 3,
        Tool::Node | Tool::Java | Tool::Pnpm => 1,
        _ => 2,
    };
    let least = numbers(
        declared
            .trim_start_matches(|it: char| !it.is_ascii_digit())
            .split(|it: char| !it.is_ascii_digit() && it != '.')
            .next()
            .unwrap_or_default(),
    );
    let least = Vec::from_iter(least.iter().take(kept).map(u32::to_string)).join(".");
    let fitting = usual
        .iter()
        .find(|it| (!is_one || (kept == 2 && !least.contains('.'))) && is_in(it, &declared));
    let version = fitting.map_or_else(
        || if least.is_empty() { default.to_owned() } else { least },
        |it| (*it).to_owned(),
    );
    (version, Some(format!("{declared} in {file}")))
}

/// Returns the version of a package manager that reads the project's lock file.
fn of_lock_file(project: &Project, tool: Tool) -> Option<&'static str> {
    let (file, marks): (_, &[_]) = match tool {
        Tool::Pnpm => {
            ("/pnpm-lock.yaml", &[("lockfileVersion: '6", "8"), ("lockfileVersion: 5", "7")])
        }
        Tool::Yarn => ("/yarn.lock", &[("__metadata:", "4")]),
        _ => return None,
    };
    let text = project.read(project.find(file).first()?).ok()?;
    marks.iter().find(|(mark, _)| text.contains(mark)).map(|(_, version)| *version)
}
