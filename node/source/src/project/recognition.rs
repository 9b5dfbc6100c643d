//! Applies the entries to a project.

use std::collections::BTreeMap;

use regex_lite::{Captures, Regex, RegexBuilder};

use super::dependencies::Dependencies;
use super::files::{Project, is_plain};
use super::knowledge::{Condition, Knowledge, Rule, Search};
use super::proposal::Proposal;
use baton_base::collect::CollectTree as _;

type Facts = BTreeMap<String, String>;

/// A project on its way through the entries.
pub(super) struct Recognition<'a> {
    project: &'a Project,
    knowledge: &'a Knowledge,
    dependencies: Dependencies,
    /// Values that the project declares for its variables.
    variables: &'a Facts,
    facts: Facts,
    proposal: Proposal,
}

pub(super) fn pattern(text: &str) -> Result<Regex, String> {
    RegexBuilder::new(text).multi_line(true).build().map_err(|error| format!("{text}: {error}"))
}

/// Puts the facts into a text.
fn fill(facts: &Facts, text: &str) -> Result<String, String> {
    let mut missing = None;
    let filled = pattern(r"<(\w+)(?:\.(\w+))?>")?.replace_all(text, |found: &Captures<'_>| {
        let part = |number| found.get(number).map_or("", |it| it.as_str());
        let Some(value) = facts.get(part(1)) else {
            missing = Some(format!("baton's entry for this kind of project lacks {}", part(0)));
            return String::new();
        };
        match part(2) {
            "module" => {
                let path = value.trim_end_matches(".py").trim_end_matches("/__init__");
                let is_package = |it: &&str| it.contains('/') || value.ends_with("__init__.py");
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
    missing.map_or(Ok(filled.into_owned()), Err)
}

impl<'a> Recognition<'a> {
    pub(super) fn new(
        project: &'a Project,
        knowledge: &'a Knowledge,
        variables: &'a Facts,
    ) -> Self {
        Self {
            project,
            knowledge,
            dependencies: Dependencies::of(project),
            variables,
            facts: [("top".to_owned(), project.root())].into(),
            proposal: Proposal::default(),
        }
    }

    /// Returns the proposal of the first entry that fits.
    ///
    /// # Errors
    /// A file that an entry needs cannot be read.
    pub(super) fn of_any(mut self) -> Result<Option<Proposal>, String> {
        self.apply_shared("any")?;
        Ok(self.apply_first(&self.knowledge.frameworks)?.then_some(self.proposal))
    }

    /// Returns the proposal for a project of which only the command in its Procfile is known.
    pub(super) fn of_procfile(mut self) -> Result<Proposal, String> {
        self.apply_shared("any")?;
        self.apply_shared("procfile").map(|()| self.proposal)
    }

    /// Returns the proposal of the first of these entries that fits, or else that of the last one.
    pub(super) fn of_named(mut self, entries: &[&Rule]) -> Result<Proposal, String> {
        self.apply_shared("any")?;
        for entry in entries {
            if self.apply(entry)? {
                return Ok(self.proposal);
            }
        }
        let entry = entries.last().ok_or("no framework is named")?;
        let mut facts = self.facts.clone();
        facts.extend(entry.defaults.clone());
        let mut lacking = None;
        for condition in &entry.when {
            if !self.holds(condition, &mut facts).unwrap_or(false) {
                lacking.get_or_insert(condition);
            }
        }
        let files = match lacking {
            Some(Condition::Exists(file) | Condition::Search(Search { file, .. })) => file.as_str(),
            None => "",
        };
        let (name, files) = (entry.name.as_deref().unwrap_or_default(), files.replace(' ', ", "));
        let doubt =
            format!("the project does not look like {name} to baton, which has read {files}");
        self.apply_with(entry, facts)
            .map_err(|_| format!("{doubt}, and needs more to propose a command"))?;
        self.proposal.all.warns.push(format!("{doubt}. Check the commands in baton.toml"));
        Ok(self.proposal)
    }

    fn apply_shared(&mut self, name: &str) -> Result<(), String> {
        self.apply(self.knowledge.shared.get(name).ok_or(format!("baton has no entry {name}"))?)
            .map(drop)
    }

    fn apply_first(&mut self, rules: &[Rule]) -> Result<bool, String> {
        for rule in rules {
            if self.apply(rule)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Applies a rule, and returns whether its conditions hold.
    fn apply(&mut self, rule: &Rule) -> Result<bool, String> {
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
            Condition::Exists(paths) => !self.project.find(&fill(facts, paths)?).is_empty(),
            Condition::Search(search) => self.search(search, facts)? != search.not,
        })
    }

    /// Takes the steps of a rule, with the facts of its conditions.
    fn apply_with(&mut self, rule: &Rule, facts: Facts) -> Result<(), String> {
        self.facts = facts.clone();
        for (name, value) in &rule.facts {
            self.facts.insert(name.clone(), fill(&facts, value)?);
        }
        rule.uses.iter().try_for_each(|name| self.apply_shared(name))?;
        self.proposal.take(rule, |text| fill(&self.facts, text))?;
        self.apply_first(&rule.first)?;
        rule.also.iter().try_for_each(|it| self.apply(it).map(drop))
    }

    /// Returns whether a file is found, and adds what it tells to the facts.
    fn search(&self, search: &Search, facts: &mut Facts) -> Result<bool, String> {
        if search.member {
            return Ok(self.project.1.is_some());
        }
        if let Some(name) = &search.dependency {
            return Ok(self.dependencies.has(name));
        }
        if let Some(start) = &search.script {
            let file = self.project.values("package.json");
            let scripts = file.get("scripts").and_then(|it| it.as_object());
            return Ok(scripts.is_some_and(|all| all.keys().any(|name| name.starts_with(start))));
        }
        if let Some(name) = &search.variable {
            let value = self.variables.get(name).filter(|it| is_plain(it) && !it.contains(' '));
            facts.extend(search.first.clone().zip(value.cloned()));
            return Ok(value.is_some());
        }
        let (paths, wanted) = (
            self.project.find(&fill(facts, &search.file)?),
            search.has.as_deref().map(pattern).transpose()?,
        );
        if let Some((fact, wanted)) = search.dummies.as_ref().zip(wanted.as_ref()) {
            let text = String::from_iter(paths.iter().filter_map(|it| self.project.read(it).ok()));
            let names = wanted
                .captures_iter(&text)
                .filter_map(|it| Some(it.name("name")?.as_str()))
                .collect_set();
            facts.insert(
                fact.clone(),
                names.iter().map(|it| format!("{it}=${{{it}:-1}} ")).collect(),
            );
            return Ok(!names.is_empty());
        }
        for path in paths.iter().filter(|it| !search.tracked || self.project.tracks(it)) {
            if let Some(wanted) = &wanted {
                let text = self.project.read(path)?;
                let Some(found) = wanted.captures(&text) else { continue };
                let named = wanted.capture_names().flatten().filter_map(|name| {
                    Some((name.to_owned(), found.name(name)?.as_str().to_owned()))
                });
                let named = Vec::from_iter(named);
                if !named.iter().all(|(_, value)| is_plain(value)) {
                    continue;
                }
                facts.extend(named);
            }
            facts.extend(search.first.clone().map(|name| (name, path.clone())));
            facts.extend(search.all.clone().map(|name| (name, paths.join(" "))));
            return Ok(true);
        }
        Ok(false)
    }
}
