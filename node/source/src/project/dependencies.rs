//! Collects a project's production dependencies from its package manifests.

use std::collections::BTreeSet;

use serde_json::Value;

use super::files::Project;
use baton_base::collect::CollectTree as _;

/// JSON and TOML manifests, each with a JSON pointer to the table whose keys are packages.
const DEPENDENCY_TABLES: [(&str, &str); 6] = [
    ("package.json", "/dependencies"),
    ("package.json", "/optionalDependencies"),
    ("composer.json", "/require"),
    ("pyproject.toml", "/tool/poetry/dependencies"),
    ("Pipfile", "/packages"),
    ("Cargo.toml", "/dependencies"),
];

/// Manifests that are code or XML. They are not parsed: every word in them counts as a possible
/// package.
const UNPARSED_MANIFESTS: &str = "go.mod Gemfile mix.exs pom.xml build.gradle build.gradle.kts *.csproj */*.csproj src/*/*.csproj";

/// Words in the names of drivers for database servers, as opposed to SQLite.
const SERVER_DRIVERS: [&str; 9] =
    ["pg", "pgx", "pq", "postgres", "postgresql", "psycopg", "psycopg2", "mysql", "mysql2"];

/// Package names, in lower case.
pub(super) struct Dependencies(BTreeSet<String>);

impl Dependencies {
    pub(super) fn read(project: &Project) -> Self {
        let mut names = BTreeSet::new();
        for (file, key) in DEPENDENCY_TABLES {
            let file = project.read_structured(file);
            for (name, options) in
                file.pointer(key).and_then(Value::as_object).into_iter().flatten()
            {
                let features = texts(options.get("features"));
                names.extend(features.map(|feature| format!("{name}/{feature}")));
                names.insert(name.clone());
            }
        }
        let read = |files| project.find(files).into_iter().filter_map(|it| project.read(&it).ok());
        let requirements_text = String::from_iter(read("requirements*.txt requirements/*.txt"));
        let pyproject = project.read_structured("pyproject.toml");
        for line in
            requirements_text.lines().chain(texts(pyproject.pointer("/project/dependencies")))
        {
            let ends_name = |c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c);
            names.extend(line.trim().split(ends_name).next().map(str::to_owned));
        }
        let unparsed_text = String::from_iter(read(UNPARSED_MANIFESTS));
        for line in unparsed_text.lines().filter(|line| !line.ends_with("// indirect")) {
            let is_separator = |c: char| !c.is_ascii_alphanumeric() && !"._-/".contains(c);
            names.extend(line.split(is_separator).map(str::to_owned));
        }
        // Prisma includes the driver for the provider in its schema.
        let schema = String::from_iter(read("prisma/*.prisma prisma/schema/*.prisma"));
        let pairs = schema.lines().filter_map(|line| line.split_once('='));
        for (_, provider) in pairs.filter(|(key, _)| key.trim() == "provider") {
            names.extend(provider.split('"').nth(1).map(|name| format!("prisma/{name}")));
        }
        Self(names.iter().map(|name| name.to_ascii_lowercase()).collect_set())
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains(name)
    }

    pub(super) fn sqlite_driver(&self) -> Option<&str> {
        let drivers =
            self.0.iter().filter(|name| name.contains("sqlite") || name.contains("libsql"));
        drivers.map(String::as_str).find(|name| !name.starts_with("@types/"))
    }

    /// Returns whether the project can use PostgreSQL or MySQL.
    pub(super) fn has_server_driver(&self) -> bool {
        self.0.iter().any(|name| super::declarations::has_word(name, &SERVER_DRIVERS))
    }
}

impl Project {
    /// Returns the packages of the project and of each member of its workspace, also those for
    /// development.
    pub(crate) fn dependencies_by_member(&self) -> Vec<(Option<String>, BTreeSet<String>)> {
        let members = super::workspace::members(self).into_iter().map(Some);
        let read = |member: Option<String>| {
            let project =
                Self::standalone(&self.directory.join(member.as_deref().unwrap_or_default()));
            let (mut names, manifest) =
                (Dependencies::read(&project).0, project.read_structured("package.json"));
            let for_development = manifest.get("devDependencies").and_then(Value::as_object);
            names.extend(for_development.into_iter().flat_map(|table| table.keys().cloned()));
            (member, names)
        };
        [None].into_iter().chain(members).map(read).collect()
    }
}

fn texts(list: Option<&Value>) -> impl Iterator<Item = &str> {
    list.and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str)
}
