//! Reads `app.json`, following Heroku's "app.json Schema" and Dokku's "app.json".

use serde_json::Value;

use super::{
    Declarations, command_args, entries, has_word, holds_secret, items, parse, quote_command,
    scalar_text, take_at,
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
    let (mut declarations, mut file) = match parse(project, FILE) {
        Ok(file) => {
            (Declarations { runs_without_container: true, ..Declarations::new(FILE) }, file)
        }
        Err(error_report) => return Some(*error_report),
    };
    IDENTIFYING_KEYS.iter().find_map(|key| file.get(key))?;
    let mut take_key = |path| take_at(&mut file, path);
    entries(take_key("/env"))
        .into_iter()
        .for_each(|(name, value)| declarations.add_variable(name, &value));
    for addon in items(take_key("/addons")) {
        let plan = scalar_text(addon.get("plan").unwrap_or(&addon)).unwrap_or_default();
        let name = plan.split(':').next().unwrap_or_default();
        let variable = [("postgresql", "DATABASE_URL"), ("redis", "REDIS_URL")]
            .into_iter()
            .find_map(|(word, variable)| has_word(name, &[word]).then_some(variable));
        declarations.env.extend(variable.map(|variable| (variable.to_owned(), None)));
        let remedy = variable
            .map(|variable_name| format!(". Provide that yourself, and set {variable_name}"));
        declarations
            .unused
            .push(format!("the add-on {name} of {FILE}{}", remedy.unwrap_or_default()));
    }
    let predeploy = command_args(&take_key("/scripts/dokku/predeploy"));
    declarations.tasks.extend(predeploy.map(|command| ("predeploy".to_owned(), command)));
    // Heroku runs this script only after the first deployment, and it often seeds the database.
    let postdeploy = take_key("/scripts/postdeploy");
    declarations.unused.extend(command_args(postdeploy.get("command").unwrap_or(&postdeploy)).map(
        |command| {
            format!(
                "the script postdeploy of {FILE}, {}. To run it once: baton run -- COMMAND",
                quote_command(&command)
            )
        },
    ));
    let checks = items(take_key("/healthchecks/web"));
    declarations.probe = checks.iter().find_map(|check| scalar_text(check.get("path")?));
    declarations.report_unused_keys(&file, &IGNORED_KEYS, &format!("of {FILE}"));
    Some(declarations)
}

impl Declarations {
    fn add_variable(&mut self, name: String, options: &Value) {
        let value = scalar_text(options.get("value").unwrap_or(options));
        let is_real = |value: &String| !value.is_empty() && !has_word(value, &PLACEHOLDERS);
        match value.filter(|value| is_real(value) && !holds_secret(&name, value)) {
            _ if options.get("generator").is_some() => _ = self.random_variables.insert(name),
            Some(value) => _ = self.settings.insert(name, value),
            None => _ = self.env.insert(name, None),
        }
    }
}
