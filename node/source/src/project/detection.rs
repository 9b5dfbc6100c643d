//! Detects a project's framework by applying the rules in `frameworks/`. An entry is the top-level
//! rule for one framework. A fact is a named value that a rule has found, and that replaces
//! `<name>` in the texts of later rules. See `catalog` for the format.

use std::collections::BTreeMap;

use regex_lite::{Captures, Regex, RegexBuilder};

use super::catalog::{Condition, FrameworkCatalog, FrameworkRule, Search};
use super::dependencies::Dependencies;
use super::files::{Project, is_shell_safe};
use super::proposal::ServiceProposal;
use baton_base::collect::CollectTree as _;

type Facts = BTreeMap<String, String>;

/// State of one pass through the rules.
pub(super) struct FrameworkDetector<'a> {
    project: &'a Project,
    catalog: &'a FrameworkCatalog,
    dependencies: Dependencies,
    /// Values that the project declares for its variables.
    variables: &'a Facts,
    facts: Facts,
    proposal: ServiceProposal,
}

pub(super) fn multiline_regex(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(text).multi_line(true).build().map_err(|error| format!("{text}: {error}"))
}

/// Replaces each `<name>` in a text by its fact.
fn substitute_facts(facts: &Facts, text: &str) -> Result<String, String> {
    let mut missing_fact_error = None;
    let substituted_text =
        multiline_regex(r"<(\w+)(?:\.(\w+))?>")?.replace_all(text, |captures: &Captures<'_>| {
            let capture_group = |number| captures.get(number).map_or("", |it| it.as_str());
            let Some(value) = facts.get(capture_group(1)) else {
                missing_fact_error = Some(format!(
                    "baton's entry for this kind of project lacks {}",
                    capture_group(0)
                ));
                return String::new();
            };
            match capture_group(2) {
                "module" => {
                    let path = value.trim_end_matches(".py").trim_end_matches("/__init__");
                    let is_package = |module_path: &&str| {
                        module_path.contains('/') || value.ends_with("__init__.py")
                    };
                    path.strip_prefix("src/").filter(is_package).unwrap_or(path).replace('/', ".")
                }
                "package" => value.split('/').next().unwrap_or_default().to_owned(),
                "path" => value.replace('.', "/"),
                "name" => value
                    .rsplit('/')
                    .next()
                    .and_then(|it| it.split('.').next())
                    .unwrap_or_default()
                    .to_owned(),
                _ => value.clone(),
            }
        });
    missing_fact_error.map_or(Ok(substituted_text.into_owned()), Err)
}

impl<'a> FrameworkDetector<'a> {
    pub(super) fn new(
        project: &'a Project,
        catalog: &'a FrameworkCatalog,
        variables: &'a Facts,
    ) -> Self {
        Self {
            project,
            catalog,
            dependencies: Dependencies::read(project),
            variables,
            facts: [("top".to_owned(), project.workspace_root())].into(),
            proposal: ServiceProposal::default(),
        }
    }

    /// Returns the proposal of the first matching entry.
    ///
    /// # Errors
    /// A file that an entry needs cannot be read.
    pub(super) fn detect(mut self) -> Result<Option<ServiceProposal>, String> {
        self.apply_shared("any")?;
        Ok(self.apply_first(&self.catalog.frameworks)?.then_some(self.proposal))
    }

    /// Returns the proposal for a project where only the Procfile's command is known.
    pub(super) fn detect_from_procfile(mut self) -> Result<ServiceProposal, String> {
        self.apply_shared("any")?;
        self.apply_shared("procfile").map(|()| self.proposal)
    }

    /// Returns the proposal of the first matching entry in `entries`. If none matches, forces the
    /// last one and adds a warning.
    pub(super) fn detect_among(
        mut self,
        entries: &[&FrameworkRule],
    ) -> Result<ServiceProposal, String> {
        self.apply_shared("any")?;
        for entry in entries {
            if self.apply(entry)? {
                return Ok(self.proposal);
            }
        }
        let entry = entries.last().ok_or("no framework is named")?;
        let mut facts = self.facts.clone();
        facts.extend(entry.defaults.clone());
        let mut failed_condition = None;
        for condition in &entry.when {
            if !self.holds(condition, &mut facts).unwrap_or(false) {
                failed_condition.get_or_insert(condition);
            }
        }
        let files = match failed_condition {
            Some(Condition::Exists(file) | Condition::Search(Search { file, .. })) => file.as_str(),
            None => "",
        };
        let (name, files) = (entry.name.as_deref().unwrap_or_default(), files.replace(' ', ", "));
        let warning =
            format!("the project does not look like {name} to baton, which has read {files}");
        self.apply_with(entry, facts)
            .map_err(|_| format!("{warning}, and needs more to propose a command"))?;
        self.proposal.merged.warns.push(format!("{warning}. Check the commands in baton.toml"));
        Ok(self.proposal)
    }

    fn apply_shared(&mut self, name: &str) -> Result<(), String> {
        self.apply(self.catalog.shared.get(name).ok_or(format!("baton has no entry {name}"))?)
            .map(drop)
    }

    fn apply_first(&mut self, rules: &[FrameworkRule]) -> Result<bool, String> {
        for rule in rules {
            if self.apply(rule)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Applies a rule, and returns whether its conditions hold.
    fn apply(&mut self, rule: &FrameworkRule) -> Result<bool, String> {
        let mut facts = self.facts.clone();
        for condition in &rule.when {
            if !self.holds(condition, &mut facts)? {
                return Ok(false);
            }
        }
        self.apply_with(rule, facts).map(|()| true)
    }

    fn holds(&self, condition: &Condition, facts: &mut Facts) -> Result<bool, String> {
        Ok(match condition {
            Condition::Exists(paths) => {
                !self.project.find(&substitute_facts(facts, paths)?).is_empty()
            }
            Condition::Search(search) => self.search(search, facts)? != search.not,
        })
    }

    /// Applies a rule whose conditions have been checked, and have produced `facts`.
    fn apply_with(&mut self, rule: &FrameworkRule, facts: Facts) -> Result<(), String> {
        self.facts = facts.clone();
        for (name, value) in &rule.facts {
            self.facts.insert(name.clone(), substitute_facts(&facts, value)?);
        }
        rule.uses.iter().try_for_each(|name| self.apply_shared(name))?;
        self.proposal.merge_rule(rule, |text| substitute_facts(&self.facts, text))?;
        self.apply_first(&rule.first)?;
        rule.also.iter().try_for_each(|it| self.apply(it).map(drop))
    }

    /// Returns whether the search succeeds, and adds what it captures to `facts`.
    fn search(&self, search: &Search, facts: &mut Facts) -> Result<bool, String> {
        if search.member {
            return Ok(self.project.member_path.is_some());
        }
        if let Some(name) = &search.dependency {
            return Ok(self.dependencies.has(name));
        }
        if let Some(prefix) = &search.script {
            let file = self.project.read_structured("package.json");
            let scripts = file.get("scripts").and_then(|it| it.as_object());
            return Ok(
                scripts.is_some_and(|table| table.keys().any(|name| name.starts_with(prefix)))
            );
        }
        if let Some(name) = &search.variable {
            let value =
                self.variables.get(name).filter(|it| is_shell_safe(it) && !it.contains(' '));
            facts.extend(search.first.clone().zip(value.cloned()));
            return Ok(value.is_some());
        }
        let (paths, regex) = (
            self.project.find(&substitute_facts(facts, &search.file)?),
            search.has.as_deref().map(multiline_regex).transpose()?,
        );
        if let Some((fact, regex)) = search.placeholders_fact.as_ref().zip(regex.as_ref()) {
            let text = String::from_iter(paths.iter().filter_map(|it| self.project.read(it).ok()));
            let names = regex
                .captures_iter(&text)
                .filter_map(|it| Some(it.name("name")?.as_str()))
                .collect_set();
            facts.insert(
                fact.clone(),
                names.iter().map(|it| format!("{it}=${{{it}:-1}} ")).collect(),
            );
            return Ok(!names.is_empty());
        }
        for path in paths.iter().filter(|path| !search.tracked || self.project.is_tracked(path)) {
            if let Some(regex) = &regex {
                let text = self.project.read(path)?;
                let Some(captures) = regex.captures(&text) else { continue };
                let captured_facts = regex.capture_names().flatten().filter_map(|name| {
                    Some((name.to_owned(), captures.name(name)?.as_str().to_owned()))
                });
                let captured_facts = Vec::from_iter(captured_facts);
                if !captured_facts.iter().all(|(_, value)| is_shell_safe(value)) {
                    continue;
                }
                facts.extend(captured_facts);
            }
            facts.extend(search.first.clone().map(|name| (name, path.clone())));
            facts.extend(search.all.clone().map(|name| (name, paths.join(" "))));
            return Ok(true);
        }
        Ok(false)
    }
}
