//! Notes for the user about a proposal: warnings, assumptions and open questions.
//!
//! Notes that are specific to the project are printed as one list. Standard assumptions, which hold
//! for every project of its kind, become comments in `baton.toml`.

use super::catalog::ProposalKind;
use super::declarations::is_secret_name;
use super::proposal::ServiceProposal;
use super::setup::{SetupPlan, VARIABLES_FILE};

/// Number of variables that the printed list shows. The file and the JSON output have the rest.
const LISTED_VARIABLES_MAX: usize = 8;

/// Number of variables in the file's comment. The file must stay within the size limit of
/// `baton.toml`.
const COMMENTED_VARIABLES_MAX: usize = 200;

const NO_HEALTH_CHECK: &str = "a health check, so baton asks for /. Unless that page answers with 200 or redirects to a login, name another";

fn in_one_line(text: &str) -> String {
    text.replace(char::is_control, " ")
}

impl ServiceProposal {
    fn standard_assumptions(&self) -> Vec<String> {
        let write_assumption =
            "the application writes only below the paths of `persist` and `writable`";
        let has_code = self.kind() == ProposalKind::Process || self.merged.user.is_some();
        self.merged
            .standard_assumptions
            .iter()
            .cloned()
            .chain(has_code.then(|| write_assumption.to_owned()))
            .collect()
    }

    fn is_health_check_missing(&self) -> bool {
        self.merged.probe.is_none() && !self.merged.grpc && self.merged.statuses.is_empty()
    }

    /// Returns what baton has assumed without proof in the files, and what the servers need.
    pub fn assumptions(&self) -> Vec<String> {
        [self.merged.assumes.clone(), self.standard_assumptions()].concat()
    }

    /// Returns what the files do not reveal. Each text completes the sentence "baton does not
    /// know".
    pub fn unknown(&self) -> Vec<String> {
        let health_check_note = self.is_health_check_missing().then(|| NO_HEALTH_CHECK.to_owned());
        self.merged
            .unknown_about_command
            .iter()
            .chain(&self.merged.unknown)
            .cloned()
            .chain(health_check_note)
            .collect()
    }

    /// Returns the project's defects that would show in production.
    pub fn warnings(&self) -> &[String] {
        &self.merged.warns
    }

    /// Returns all notes about this project, the most serious first.
    pub fn notes(&self, setup: &SetupPlan) -> Vec<String> {
        let merged = &self.merged;
        let open_questions = merged.unknown_about_command.iter().chain(&merged.unknown);
        let lines = (setup.warnings.iter().chain(&merged.warns).cloned())
            .chain(open_questions.map(|question| format!("baton does not know {question}")))
            .chain(self.variables_hint())
            .chain(setup.reasons.iter().cloned())
            .chain(merged.assumes.iter().map(|choice| format!("assumed: {choice}")))
            .chain(self.unused_declarations.iter().map(|thing| format!("not used: {thing}")));
        let mut notes = Vec::new();
        for line in lines.map(|line| in_one_line(&line)) {
            notes.extend((!notes.contains(&line)).then_some(line));
        }
        notes
    }

    /// Returns the variable names with secrets first, because an application rarely starts without
    /// those.
    fn sorted_variables(&self) -> Vec<&str> {
        let mut names = Vec::from_iter(self.variables.iter().map(String::as_str));
        names.sort_by_key(|name| {
            let is_common_secret =
                ["APP_KEY", "DATABASE_URL"].contains(name) || name.contains("SECRET_KEY");
            (!is_common_secret, !is_secret_name(name))
        });
        names
    }

    fn variables_hint(&self) -> Option<String> {
        let names = self.sorted_variables();
        let overflow_note = names
            .len()
            .checked_sub(LISTED_VARIABLES_MAX + 1)
            .map(|rest| format!(", and {} more that baton.toml lists", rest + 1));
        let names_sentence = (!names.is_empty()).then(|| {
            let listed_names =
                Vec::from_iter(names.iter().take(LISTED_VARIABLES_MAX).copied()).join(", ");
            format!(". The project names {listed_names}{}", overflow_note.unwrap_or_default())
        });
        let required_variables = self
            .merged
            .secrets
            .as_deref()
            .or(names_sentence.as_ref().map(|_| "the variables that it needs"))?;
        Some(format!(
            "write {required_variables} into {VARIABLES_FILE}, with the values for production, and keep that file out of git{}",
            names_sentence.unwrap_or_default()
        ))
    }

    /// Returns the comments for the top of the file.
    pub(super) fn comments(&self) -> String {
        let mut lines =
            Vec::from_iter(self.standard_assumptions().iter().map(|it| format!("Assumed: {it}.")));
        lines.extend(
            self.is_health_check_missing()
                .then(|| format!("baton does not know {NO_HEALTH_CHECK}.")),
        );
        let names = self.sorted_variables();
        let names = Vec::from_iter(
            names.into_iter().filter(|name| name.len() < 100).take(COMMENTED_VARIABLES_MAX),
        );
        if names.len() > LISTED_VARIABLES_MAX {
            lines.push("The project names these variables:".to_owned());
            lines.extend(
                names.chunks(LISTED_VARIABLES_MAX).map(|row| format!("  {}", row.join(" "))),
            );
        }
        lines.iter().map(|line| format!("# {}\n", in_one_line(line))).collect()
    }
}
