//! Chooses the version of each runtime tool for `[runtime]`, from the files in which a project
//! declares it, such as `.nvmrc` or `go.mod`.

use baton_base::text::shorten;
use baton_spec::runtime::RuntimeTool;
use serde_json::Value;

use super::detection::multiline_regex;
use super::files::Project;

/// How a file states a version or a range.
#[derive(Clone, Copy)]
enum VersionFormat {
    /// The first word of the file.
    Word,
    /// The value at a path in JSON or TOML.
    Key(&'static str),
    /// `packageManager` of `package.json`.
    PackageManager,
    /// The tool's line in asdf's `.tool-versions`.
    ToolVersions,
    /// The table `[tools]` of mise.
    Mise,
    /// The first capture group of a regex, for files that are code or XML.
    Pattern(&'static str),
}

/// Space-separated file names, and their format.
type VersionSource = (&'static str, VersionFormat);

const VERSION_MANAGERS: [VersionSource; 2] = [
    (".tool-versions", VersionFormat::ToolVersions),
    ("mise.toml .mise.toml .config/mise.toml", VersionFormat::Mise),
];
const NODE: [VersionSource; 3] = [
    (".nvmrc .node-version", VersionFormat::Word),
    ("package.json", VersionFormat::Key("/volta/node")),
    ("package.json", VersionFormat::Key("/engines/node")),
];
const PYTHON: [VersionSource; 6] = [
    (".python-version runtime.txt", VersionFormat::Word),
    ("pyproject.toml", VersionFormat::Key("/project/requires-python")),
    ("pyproject.toml", VersionFormat::Key("/tool/poetry/dependencies/python")),
    (
        "setup.cfg setup.py",
        VersionFormat::Pattern(r#"^\s*python_requires\s*=\s*["']?([<>=~\d][^"'\n]*)"#),
    ),
    ("Pipfile", VersionFormat::Key("/requires/python_full_version")),
    ("Pipfile", VersionFormat::Key("/requires/python_version")),
];
const RUBY: [VersionSource; 2] = [
    // A range has one text for each bound.
    (
        "Gemfile",
        VersionFormat::Pattern(
            r#"^ruby[ \t]*\(?["']([^"'\n]+(?:["'][ \t]*,[ \t]*["'][<>=~!][^"'\n]+)*)"#,
        ),
    ),
    (".ruby-version", VersionFormat::Word),
];
const JAVA: [VersionSource; 4] = [
    (".java-version", VersionFormat::Word),
    (
        ".sdkmanrc system.properties",
        VersionFormat::Pattern(r"^(?:java|java\.runtime\.version) *= *(\S+)"),
    ),
    (
        "pom.xml",
        VersionFormat::Pattern(
            r"<(?:java\.version|maven\.compiler\.(?:release|target|source))>(?:1\.)?(\d+)",
        ),
    ),
    (
        "build.gradle build.gradle.kts",
        VersionFormat::Pattern(
            r#"(?:JavaLanguageVersion\.of\(|jvmToolchain\(|sourceCompatibility\s*=\s*(?:JavaVersion\.VERSION_|["'])?)(?:1[._])?(\d+)"#,
        ),
    ),
];
const GO: [VersionSource; 2] = [
    ("go.mod", VersionFormat::Pattern(r"^toolchain go([\d.]+)")),
    ("go.mod", VersionFormat::Pattern(r"^go ([\d.]+)")),
];
const PNPM: [VersionSource; 2] = [
    ("package.json", VersionFormat::PackageManager),
    ("package.json", VersionFormat::Key("/engines/pnpm")),
];
const YARN: [VersionSource; 1] = [("package.json", VersionFormat::PackageManager)];

/// Codenames of the LTS releases of Node.js (nodejs/Release, `CODENAMES.md`).
const CODENAMES: [(&str, &str); 9] = [
    ("dubnium", "10"),
    ("erbium", "12"),
    ("fermium", "14"),
    ("gallium", "16"),
    ("hydrogen", "18"),
    ("iron", "20"),
    ("jod", "22"),
    ("krypton", "24"),
    ("lithium", "26"),
];

const QUOTE_LEN_MAX: usize = 40;

impl VersionFormat {
    /// Returns the version that a file declares for the tool, which may appear under any of
    /// `names`.
    fn read(self, project: &Project, path: &str, names: &[&str]) -> Option<String> {
        let text = || project.read(path).ok();
        let version = match self {
            Self::Word => text()?
                .split(|c: char| c.is_whitespace() || c == '#')
                .find(|word| !word.is_empty())?
                .to_owned(),
            Self::Key(key) => version_of(project.read_structured(path).pointer(key)?)?,
            Self::PackageManager => {
                let file = project.read_structured(path);
                let (name, version) = file.get("packageManager")?.as_str()?.split_once('@')?;
                names.contains(&name).then(|| version.split('+').next())??.to_owned()
            }
            Self::ToolVersions => text()?.lines().find_map(|line| {
                let mut words = line.split_whitespace();
                names.contains(&words.next()?).then(|| words.next())?.map(str::to_owned)
            })?,
            Self::Mise => {
                let file = project.read_structured(path);
                names.iter().find_map(|name| version_of(file.get("tools")?.get(name)?))?
            }
            Self::Pattern(regex) => multiline_regex(regex)
                .ok()?
                .captures(&text()?)?
                .get(1)?
                .as_str()
                .replace(['"', '\''], ""),
        };
        Some(version.trim().to_owned()).filter(|text| !text.is_empty())
    }
}

/// Extracts a version from a plain value, from the first item of a list, or from a table's
/// `version` key.
fn version_of(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Array(items) => version_of(items.first()?),
        other => version_of(other.get("version")?),
    }
}

/// Converts a declaration to a version or a range; `None` for an unsupported one such as `system`
/// or `pypy3.10`.
fn normalize(tool: RuntimeTool, declared: &str) -> Option<String> {
    let text = declared.to_ascii_lowercase();
    if let Some(line) = text.strip_prefix("lts").filter(|_| tool == RuntimeTool::Node) {
        return match line.trim_start_matches(['/', '-']) {
            "" | "*" => Some("*".to_owned()),
            line => {
                CODENAMES.iter().find(|(name, _)| *name == line).map(|(_, it)| (*it).to_owned())
            }
        };
    }
    if ["latest", "stable", "current", "node", "*", "x"].contains(&text.as_str()) {
        return Some("*".to_owned());
    }
    if text.starts_with(['<', '>', '=', '~', '^', '!']) || text.contains([' ', '|', ',']) {
        return text.contains(|c: char| c.is_ascii_digit()).then_some(text);
    }
    // A Java version may start with the vendor's name, and Java 8 is also written "1.8".
    let prefix = match tool {
        RuntimeTool::Java => r"(?:[a-z][a-z0-9]*-)*(?:1\.)?".to_owned(),
        _ => format!("(?:v|{}-|prefix:)?", tool.name()),
    };
    let captures = multiline_regex(&format!(r"\A{prefix}(\d+(?:\.\d+)*)")).ok()?.captures(&text)?;
    Some(captures.get(1)?.as_str().to_owned())
}

/// Returns three things about a tool:
/// - the files that may declare its version
/// - its names in version managers and images, separated by `|`
/// - the versions to try for a range, the default first
fn tool_info(
    tool: RuntimeTool,
) -> (&'static [VersionSource], &'static str, &'static [&'static str]) {
    match tool {
        RuntimeTool::Node => (&NODE, "node|nodejs", &["26", "24", "22", "20", "18", "16"]),
        RuntimeTool::Python => {
            (&PYTHON, "python", &["3.13", "3.12", "3.14", "3.11", "3.10", "3.9", "3.15"])
        }
        RuntimeTool::Ruby => (&RUBY, "ruby", &["3.4", "3.3", "4.0", "3.2", "3.1", "3.0", "2.7"]),
        RuntimeTool::Java => (&JAVA, "java|eclipse-temurin|openjdk", &["21"]),
        RuntimeTool::Go => (&GO, "go|golang", &["latest"]),
        RuntimeTool::Pnpm => (&PNPM, "pnpm", &["10", "9", "11", "8"]),
        RuntimeTool::Yarn => (&YARN, "yarn", &["1"]),
        RuntimeTool::Maven => (&[], "maven", &["3"]),
        RuntimeTool::Uv | RuntimeTool::Poetry | RuntimeTool::Gradle => (&[], "", &["latest"]),
    }
}

fn numbers(version: &str) -> Vec<u32> {
    version.split('.').map_while(|it| it.parse().ok()).collect()
}

/// Returns whether the newest release with the prefix `version` satisfies a range in the syntax of
/// npm, pip, Poetry, Bundler or Composer.
pub(crate) fn satisfies_range(version: &str, range: &str) -> bool {
    let Ok(comparison) = multiline_regex(r"(>=|<=|~>|~=|!=|==|[<>^~=])?\s*v?(\d[\d.]*)") else {
        return false;
    };
    let newest_release = Vec::from_iter(numbers(version).into_iter().chain([u32::MAX]));
    range.split('|').filter(|alternative| !alternative.is_empty()).any(|alternative| {
        comparison.captures_iter(&alternative.replace(" - ", " <=")).all(|captures| {
            let (operator, bound) = (
                captures.get(1).map_or("=", |it| it.as_str()),
                numbers(captures.get(2).map_or("", |it| it.as_str())),
            );
            let shares_prefix = |count: usize| {
                newest_release
                    .iter()
                    .zip(&bound)
                    .take(count.min(newest_release.len() - 1))
                    .all(|(a, b)| a == b)
            };
            match operator {
                "=" if alternative.contains(" - ") => newest_release >= bound,
                ">=" | ">" => newest_release >= bound,
                "<" => newest_release < bound,
                "<=" => newest_release < bound || shares_prefix(bound.len()),
                "!=" => bound.len() > 2 || !shares_prefix(bound.len()),
                "^" => newest_release >= bound && shares_prefix(1),
                "~" => newest_release >= bound && shares_prefix(2),
                "~>" | "~=" => newest_release >= bound && shares_prefix(bound.len().max(2) - 1),
                _ => shares_prefix(bound.len()),
            }
        })
    })
}

pub(super) struct VersionChoice {
    pub version: String,
    /// Declaration that the version comes from; `None` for a default.
    pub source: Option<String>,
    /// Declarations that cannot be read, or that name another version.
    pub unused: Vec<String>,
}

/// Chooses the version of a tool. `images` are the base images of the project's Dockerfiles.
pub(super) fn choose(project: &Project, tool: RuntimeTool, images: &[&str]) -> VersionChoice {
    let (sources, names, candidate_versions) = tool_info(tool);
    let (primary_source, other_sources) = sources.split_at(sources.len().min(1));
    let (mut declarations, spellings) = (Vec::new(), Vec::from_iter(names.split_terminator('|')));
    for (files, format) in primary_source.iter().chain(&VERSION_MANAGERS).chain(other_sources) {
        // A workspace member inherits the declarations at the workspace root.
        let paths = files.split(' ').flat_map(|it| [it.to_owned(), format!("/{it}")]);
        for path in paths.flat_map(|it| project.find(&it)) {
            let Some(declared) = format.read(project, &path, &spellings) else { continue };
            let source = format!("{} in {path}", shorten(&declared, QUOTE_LEN_MAX));
            let entry = (normalize(tool, &declared), source);
            declarations.extend((!declarations.contains(&entry)).then_some(entry));
        }
    }
    let from_image = || {
        let regex = multiline_regex(&format!(r"(?:^|/)(?:{names}):(\d[\d.]*)"))
            .ok()
            .filter(|_| !names.is_empty())?;
        let version = images.iter().find_map(|it| regex.captures(it)?.get(1))?.as_str();
        Some((version.to_owned(), format!("{version} in the Dockerfile")))
    };
    let first_supported =
        declarations.iter().find_map(|(range, source)| Some((range.clone()?, source.clone())));
    let (version, source) = match first_supported.or_else(from_image) {
        Some((range, source)) => (resolve_range(project, tool, &range), Some(source)),
        None => {
            let default =
                version_from_lock_file(project, tool).or(candidate_versions.first().copied());
            (default.unwrap_or("latest").to_owned(), None)
        }
    };
    let unused = declarations.into_iter().filter(|(_, it)| Some(it) != source.as_ref());
    let unused = unused.filter_map(|(range, source)| match range {
        None => {
            Some(format!("{source}, which is no version of {} that baton can install", tool.name()))
        }
        Some(range) if satisfies_range(&version, &range) => None,
        Some(_) => Some(format!("{source}, because [runtime] has {} {version}", tool.name())),
    });
    VersionChoice { unused: unused.collect(), version, source }
}

/// Turns a declared version or range into the version for `[runtime]`.
fn resolve_range(project: &Project, tool: RuntimeTool, declared: &str) -> String {
    let candidate_versions = tool_info(tool).2;
    let default = candidate_versions.first().copied().unwrap_or("latest");
    let is_exact = declared.chars().all(|it| it.is_ascii_digit() || it == '.');
    // Bundler and the package managers insist on their exact version. For other tools any patch
    // release is accepted, because not every one is available.
    let is_pinned = project
        .read("Gemfile")
        .is_ok_and(|gemfile| gemfile.lines().any(|it| it.starts_with("ruby")));
    let precision = match tool {
        RuntimeTool::Pnpm | RuntimeTool::Yarn if is_exact => 3,
        RuntimeTool::Ruby if is_exact && is_pinned => 3,
        RuntimeTool::Node | RuntimeTool::Java | RuntimeTool::Pnpm => 1,
        _ => 2,
    };
    let lower_bound = numbers(
        declared
            .trim_start_matches(|it: char| !it.is_ascii_digit())
            .split(|it: char| !it.is_ascii_digit() && it != '.')
            .next()
            .unwrap_or_default(),
    );
    let lower_bound =
        Vec::from_iter(lower_bound.iter().take(precision).map(u32::to_string)).join(".");
    let matching_version = candidate_versions.iter().find(|version| {
        (!is_exact || (precision == 2 && !lower_bound.contains('.')))
            && satisfies_range(version, declared)
    });
    matching_version.map_or_else(
        || if lower_bound.is_empty() { default.to_owned() } else { lower_bound },
        |it| (*it).to_owned(),
    )
}

/// Returns the package manager version that the format of the project's lock file requires.
fn version_from_lock_file(project: &Project, tool: RuntimeTool) -> Option<&'static str> {
    let (file, format_markers): (_, &[_]) = match tool {
        RuntimeTool::Pnpm => {
            ("/pnpm-lock.yaml", &[("lockfileVersion: '6", "8"), ("lockfileVersion: 5", "7")])
        }
        RuntimeTool::Yarn => ("/yarn.lock", &[("__metadata:", "4")]),
        _ => return None,
    };
    let text = project.read(project.find(file).first()?).ok()?;
    format_markers.iter().find(|(marker, _)| text.contains(marker)).map(|(_, version)| *version)
}
