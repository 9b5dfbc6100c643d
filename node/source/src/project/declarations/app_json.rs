//! Reads `app.json`, following Heroku's "app.json Schema" and Dokku's "app.json".

use serde_json::Value;

use super::{
    Declarations, command_args, entries, has_word, holds_secret, items, parse, quote_command, take,
    text,
};
use crate::project::files::Project;

const FILE: &str = "app.json";

/// A file for Heroku or Dokku has at least one of these keys. Expo and WeChat use the same file
/// name.
const IDENTIFYING_KEYS: [&str; 7] =
    ["env", "addons", "scripts", "formation", "buildpacks", "healthchecks", "cron"];

/// Keys that are only descriptive, or matter only to the platform.
const IGNORED_KEYS: [&str; 13] = [
    "name",
    "description",
    "keywords",
    "website",
    "repository",
    "logo",
    "image",
    "stack",
    "success_url",
    "buildpacks",
    "formation",
    "environments",
    "$schema",
];

/// Words that mark a value as a placeholder, or as valid only on the platform.
const PLACEHOLDERS: [&str; 7] =
    ["your", "example", "change", "changeme", "replace", "herokuapp", "localhost"];

pub(super) fn read(project: &Project) -> Option<Declarations> {
    project.find(FILE).first()?;
    let (mut declared, mut file) = match parse(project, FILE) {
        Ok(file) => {
            (Declarations { runs_without_container: true, ..Declarations::new(FILE) }, file)
        }
        Err(unread) => return Some(*unread),
    };
    IDENTIFYING_KEYS.iter().find_map(|key| file.get(key))?;
    let mut key = |path| take(&mut file, path);
    entries(key("/env")).into_iter().for_each(|(name, value)| declared.add_variable(name, &value));
    for addon in items(key("/addons")) {
        let plan = text(addon.get("plan").unwrap_or(&addon)).unwrap_or_default();
        let name = plan.split(':').next().unwrap_or_default();
        let variable = [("postgresql", "DATABASE_URL"), ("redis", "REDIS_URL")]
            .into_iter()
            .find_map(|(word, variable)| has_word(name, &[word]).then_some(variable));
        declared.env.extend(variable.map(|variable| (variable.to_owned(), None)));
        let remedy = variable
            .map(|variable_name| format!(". Provide that yourself, and set {variable_name}"));
        declared.unused.push(format!("the add-on {name} of {FILE}{}", remedy.unwrap_or_default()));
    }
    let predeploy = command_args(&key("/scripts/dokku/predeploy"));
    declared.tasks.extend(predeploy.map(|command| ("predeploy".to_owned(), command)));
    // Heroku runs this script only after the first deployment, and it often seeds the database.
    let first = key("/scripts/postdeploy");
    declared.unused.extend(command_args(first.get("command").unwrap_or(&first)).map(|command| {
        format!(
            "the script postdeploy of {FILE}, {}. To run it once: baton run -- COMMAND",
            quote_command(&command)
        )
    }));
    let checks = items(key("/healthchecks/web"));
    declared.probe = checks.iter().find_map(|check| text(check.get("path")?));
    declared.report_unused_keys(&file, &IGNORED_KEYS, &format!("of {FILE}"));
    Some(declared)
}

impl Declarations {
    fn add_variable(&mut self, name: String, options: &Value) {
        let value = text(options.get("value").unwrap_or(options));
        let is_real = |value: &String| !value.is_empty() && !has_word(value, &PLACEHOLDERS);
        match value.filter(|value| is_real(value) && !holds_secret(&name, value)) {
            _ if options.get("generator").is_some() => _ = self.random_variables.insert(name),
            Some(value) => _ = self.settings.insert(name, value),
            None => _ = self.env.insert(name, None),
        }
    }
}
