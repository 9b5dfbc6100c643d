//! Things that a person must know about a proposal. Those about this project are one list, and the stock sentences are comments in the file.

use super::declared::is_secret;
use super::knowledge::Kind;
use super::proposal::Proposal;
use super::setup::{Setup, VARIABLES_FILE};

/// Variables that the list names. The file and the JSON have all.
const NAMED_MAX: usize = 8;

/// Variables that the file names, which must stay below the size of a `baton.toml`.
const COMMENTED_MAX: usize = 200;

const NO_HEALTH_CHECK: &str = "a health check, so baton asks for /. Unless that page answers with 200 or redirects to a login, name another";

fn in_one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

impl Proposal {
    fn stock(&self) -> Vec<String> {
        let writes = "the application writes only below the paths of `persist` and `writable`";
        let has_code = self.kind() == Kind::Process || self.all.user.is_some();
        self.all.stock.iter().cloned().chain(has_code.then(|| writes.to_owned())).collect()
    }

    fn lacks_health_check(&self) -> bool {
        self.all.probe.is_none() && !self.all.grpc && self.all.statuses.is_empty()
    }

    /// Returns the choices that the files do not prove, and what the servers need.
    pub fn assumptions(&self) -> Vec<String> {
        [self.all.assumes.clone(), self.stock()].concat()
    }

    /// Returns what the files do not tell. Each text continues "baton does not know".
    pub fn unknown(&self) -> Vec<String> {
        let page = self.lacks_health_check().then(|| NO_HEALTH_CHECK.to_owned());
        self.all.doubts_of_command.iter().chain(&self.all.unknown).cloned().chain(page).collect()
    }

    /// Returns faults of the project that would show in production.
    pub fn warnings(&self) -> &[String] {
        &self.all.warns
    }

    /// Returns what baton has found in this project, the worst first.
    pub fn findings(&self, setup: &Setup) -> Vec<String> {
        let all = &self.all;
        let unknown = all.doubts_of_command.iter().chain(&all.unknown);
        let lines = (setup.warnings.iter().chain(&all.warns).cloned())
            .chain(unknown.map(|doubt| format!("baton does not know {doubt}")))
            .chain(self.wanted_variables())
            .chain(setup.reasons.iter().cloned())
            .chain(all.assumes.iter().map(|choice| format!("assumed: {choice}")))
            .chain(self.unused.iter().map(|thing| format!("not used: {thing}")));
        let mut findings = Vec::new();
        for line in lines.map(|line| in_one_line(&line)) {
            findings.extend((!findings.contains(&line)).then_some(line));
        }
        findings
    }

    /// Returns the names of the variables, those of secrets first, because an application seldom starts without these.
    fn sorted_variables(&self) -> Vec<&str> {
        let mut names = Vec::from_iter(self.variables.iter().map(String::as_str));
        names.sort_by_key(|name| {
            let is_usual =
                ["APP_KEY", "DATABASE_URL"].contains(name) || name.contains("SECRET_KEY");
            (!is_usual, !is_secret(name))
        });
        names
    }

    fn wanted_variables(&self) -> Option<String> {
        let names = self.sorted_variables();
        let more = names
            .len()
            .checked_sub(NAMED_MAX + 1)
            .map(|rest| format!(", and {} more that baton.toml lists", rest + 1));
        let named = (!names.is_empty()).then(|| {
            let first = Vec::from_iter(names.iter().take(NAMED_MAX).copied()).join(", ");
            format!(". The project names {first}{}", more.unwrap_or_default())
        });
        let wanted = self
            .all
            .secrets
            .as_deref()
            .or(named.as_ref().map(|_| "the variables that it needs"))?;
        Some(format!(
            "write {wanted} into {VARIABLES_FILE}, with the values for production, and keep that file out of git{}",
            named.unwrap_or_default()
        ))
    }

    /// Returns the comments for the top of the file.
    pub(super) fn comments(&self) -> String {
        let mut lines = Vec::from_iter(self.stock().iter().map(|it| format!("Assumed: {it}.")));
        lines.extend(
            self.lacks_health_check().then(|| format!("baton does not know {NO_HEALTH_CHECK}.")),
        );
        let names = self.sorted_variables();
        let names =
            Vec::from_iter(names.into_iter().filter(|name| name.len() < 100).take(COMMENTED_MAX));
        if names.len() > NAMED_MAX {
            lines.push("The project names these variables:".to_owned());
            lines.extend(names.chunks(NAMED_MAX).map(|row| format!("  {}", row.join(" "))));
        }
        lines.iter().map(|line| format!("# {}\n", in_one_line(line))).collect()
    }
}
