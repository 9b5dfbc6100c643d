//! Today's names of commands in texts of the replicated state.
//!
//! Members of all versions must store the same words for a refusal or a pause, so these texts keep the first names of commands. Those
//! still work, but no help lists them.

const RENAMED: [(&str, &str); 5] = [
    ("baton credential", "baton key"),
    ("baton nodes ", "baton server "),
    ("baton permits`", "baton permit list`"),
    ("baton rollout rollback ", "baton rollback "),
    ("baton rollout status ", "baton rollout show "),
];

/// Returns the text as people get it.
pub fn with_todays_names(text: impl ToString) -> String {
    RENAMED.iter().fold(text.to_string(), |text, (old, new)| text.replace(old, new))
}

#[cfg(test)]
mod tests {
    use baton_protocol::fleet::event::Refusal;

    use super::*;

    #[test]
    fn a_refusal_advises_commands_that_the_help_lists() {
        let text = with_todays_names(Refusal::NoOperator("--group web".to_owned()));
        assert!(
            text.contains("(baton key new NAME --group web) and store it here (baton key use)"),
            "{text}"
        );
    }
}
