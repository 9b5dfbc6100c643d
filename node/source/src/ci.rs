//! Reads the commit of a CI job from its environment variables.
//!
//! Asking git is not enough: many deployment jobs have no git, no checkout, or a checkout that
//! belongs to another user.

use baton_release::origin::{Origin, subject_of};

use super::git::without_credentials;
use baton_api::context::user_name;

/// Set by GitHub Actions, GitLab, CircleCI and Jenkins, in this order.
const COMMIT_VARIABLES: [&str; 4] = ["GITHUB_SHA", "CI_COMMIT_SHA", "CIRCLE_SHA1", "GIT_COMMIT"];

/// Variables that hold the repository's URL.
const REPOSITORY_VARIABLES: [&str; 3] = ["CI_PROJECT_URL", "CIRCLE_REPOSITORY_URL", "GIT_URL"];

/// Returns the commit that this job builds; `None` outside of a CI system.
pub fn origin() -> Option<Origin> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let is_commit_id = |value: &String| {
        matches!(value.len(), 40 | 64) && value.bytes().all(|it| it.is_ascii_hexdigit())
    };
    let commit =
        COMMIT_VARIABLES.into_iter().filter_map(variable).find(is_commit_id)?.to_lowercase();
    let github_url =
        || Some(format!("{}/{}", variable("GITHUB_SERVER_URL")?, variable("GITHUB_REPOSITORY")?));
    let repository = REPOSITORY_VARIABLES.into_iter().find_map(variable).or_else(github_url);
    // Only GitLab provides the author, as `Name <address>`. The other systems provide the user who
    // started the job.
    let author =
        variable("CI_COMMIT_AUTHOR").and_then(|it| Some(it.split_once(" <")?.0.to_owned()));
    Some(Origin {
        repository: repository.as_deref().map(without_credentials),
        commit,
        author: author.unwrap_or_else(user_name),
        is_modified: false,
        subject: subject_of(&variable("CI_COMMIT_TITLE").unwrap_or_default()),
    })
}
