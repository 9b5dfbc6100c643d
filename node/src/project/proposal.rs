//! Proposed `baton.toml`, with what was guessed for it.

use toml_edit::{Array, ArrayOfTables, DocumentMut, InlineTable, Item, Table, Value, value};

/// Paths that no release needs: secrets, logs and the settings of editors. Names without a slash count at any depth.
const ALWAYS_EXCLUDED: [&str; 7] =
    [".env", ".env.*", "*.log", "/.github/", "/.idea/", "/.vscode/", ".DS_Store"];

/// Proposed `baton.toml`.
#[derive(Clone, Debug, Default)]
pub struct Proposal {
    /// Kind of the project, for people, such as `Django with migrations`.
    pub found: String,
    /// Choices that the files do not prove, and what the servers need.
    pub guesses: Vec<String>,
    pub(super) service: String,
    file: DocumentMut,
    exclude: Vec<String>,
    assets: Vec<String>,
    writable: Vec<String>,
}

/// Returns a list of texts as a value of TOML.
pub(super) fn list<T: AsRef<str>>(words: impl IntoIterator<Item = T>) -> Value {
    words.into_iter().map(|word| word.as_ref().to_owned()).collect::<Array>().into()
}

/// Returns names with their texts as a value of TOML.
pub(super) fn pairs(all: &[(&str, &str)]) -> Value {
    all.iter().copied().collect::<InlineTable>().into()
}

impl Proposal {
    pub(super) fn of(found: &str, exclude: &[&str]) -> Self {
        let exclude = ALWAYS_EXCLUDED.iter().chain(exclude).map(|it| (*it).to_owned()).collect();
        Self { found: found.to_owned(), exclude, ..Self::default() }
    }

    pub(super) fn add_found(&mut self, part: &str) {
        self.found += if self.found.contains(" with ") { ", " } else { " with " };
        self.found += part;
    }

    pub(super) fn guess(&mut self, text: impl Into<String>) {
        self.guesses.push(text.into());
    }

    pub(super) fn add_assets(&mut self, directory: &str) {
        self.assets.push(directory.to_owned());
    }

    pub(super) fn add_writable(&mut self, directory: &str) {
        self.writable.push(directory.to_owned());
    }

    /// Lets the tasks so far run on each server.
    pub(super) fn run_on_each_server(&mut self) {
        let tasks = self.file.get_mut("task").and_then(Item::as_array_of_tables_mut);
        for task in tasks.into_iter().flat_map(ArrayOfTables::iter_mut) {
            task.insert("each_server", value(true));
        }
    }

    /// Adds a section, unless it is there, and returns it.
    pub(super) fn section(&mut self, name: &str) -> &mut Item {
        self.file.entry(name).or_insert_with(|| Item::Table(Table::new()))
    }

    pub(super) fn set(&mut self, section: &str, key: &str, to: impl Into<Value>) {
        self.section(section).as_table_mut().map(|table| table.insert(key, value(to)));
    }

    /// Adds a `[[task]]` or a `[[worker]]`.
    pub(super) fn add(&mut self, section: &str, name: &str, command: &[&str]) {
        let table = Table::from_iter([("name", Value::from(name)), ("command", list(command))]);
        let tables = self.file.entry(section).or_insert_with(|| ArrayOfTables::new().into());
        tables.as_array_of_tables_mut().into_iter().for_each(|tables| tables.push(table.clone()));
    }

    /// Sets the build to these commands of a shell.
    pub(super) fn build(&mut self, steps: &[&str]) {
        self.set("build", "command", list(["sh", "-c", &steps.join(" && ")]));
    }

    /// Sets the probe to a path that the project has for this, or else to its first page.
    pub(super) fn probe(&mut self, health: Option<&str>) {
        self.set("ready", "http", format!("http://127.0.0.1:${{port}}{}", health.unwrap_or("/")));
        if health.is_none() {
            self.set("ready", "status", Array::from_iter([200, 302, 401]));
            self.guess("the service is ready when / answers, also with a login. If it has a health check, name that under [ready]");
        }
    }

    pub(super) fn add_general_guesses(&mut self) {
        if !self.file.contains_key("ready") {
            self.guess("every release works. To let baton find out, add a [ready] with the address of a page");
        } else if !self.file.contains_key("container") {
            self.guess("the application writes only below the paths that `persist` names, beside `directory` in node.toml");
        }
    }

    /// Returns the command that deploys the project from its directory.
    pub fn next_command(&self) -> &'static str {
        match (self.file.contains_key("container"), self.file.contains_key("build")) {
            (true, _) => "baton deploy --image IMAGE",
            (false, true) => "baton deploy . --build",
            (false, false) => "baton deploy .",
        }
    }

    /// Returns the text of the file.
    pub fn text(&self) -> String {
        let mut top = DocumentMut::new();
        top.insert("service", value(&self.service));
        top.insert("exclude", value(list(&self.exclude)));
        for (key, paths) in [("assets", &self.assets), ("writable", &self.writable)] {
            if !paths.is_empty() {
                top.insert(key, value(list(paths)));
            }
        }
        format!("# `baton config example baton.toml` explains every key.\n{top}\n{}", self.file)
    }
}
