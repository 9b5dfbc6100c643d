//! From version 5 on, Astro refuses a form whose origin is not its own. Its adapter for Node.js takes
//! its own from the balancer's headers only for the domains that its settings allow.

use std::path::Path;

use baton_api::problem::{Problem, ProblemKind};
use baton_api::view::RolloutPlan;
use baton_files::text_file;

const FILE_BYTES_MAX: u64 = 1024 * 1024;

const FIRST_CHECKING_VERSION: u32 = 5;

pub(super) fn check(plan: &RolloutPlan, sources: &Path) -> Option<Problem> {
    let (file, line) = missing_line(&plan.domains, sources)?;
    let text = format!(
        "Astro would answer each form with 403, because it does not believe the balancer's headers. Add this line to the settings in {file}:\n    {line}\nThen deploy again"
    );
    let problem = ProblemKind::Proxy.blocker(text).with_topic("astro");
    problem.unless_intended(plan.intentions(), "if the site has no forms")
}

/// Returns the name of Astro's settings, and the line that they lack.
fn missing_line(domains: &[String], sources: &Path) -> Option<(String, String)> {
    let read = |name: &str| text_file::read(&sources.join(name), FILE_BYTES_MAX).ok();
    let mut names = ["mjs", "js", "ts", "mts"].map(|it| format!("astro.config.{it}")).into_iter();
    let (settings, file) = names.find_map(|name| Some((read(&name)?, name)))?;
    let package: serde_json::Value = serde_json::from_str(&read("package.json")?).ok()?;
    let version = (["/dependencies/astro", "/devDependencies/astro"].into_iter())
        .find_map(|pointer| package.pointer(pointer)?.as_str())
        .and_then(|range| {
            range.trim_start_matches(['^', '~']).split('.').next()?.parse::<u32>().ok()
        });
    let is_affected = !domains.is_empty()
        && version.is_none_or(|major| major >= FIRST_CHECKING_VERSION)
        && settings.contains("@astrojs/node")
        && !["allowedDomains", "checkOrigin"].iter().any(|key| settings.contains(key));
    let entries = Vec::from_iter(domains.iter().map(|name| format!("{{ hostname: \"{name}\" }}")));
    is_affected
        .then(|| (file, format!("security: {{ allowedDomains: [{}] }},", entries.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_line_satisfies_the_check_which_spares_astro_4() {
        let project = tempfile::tempdir().unwrap();
        let check = |version: &str, line: &str| {
            let package = format!(r#"{{"dependencies": {{"astro": "{version}"}}}}"#);
            std::fs::write(project.path().join("package.json"), package).unwrap();
            std::fs::write(project.path().join("astro.config.ts"), format!("@astrojs/node {line}"))
                .unwrap();
            missing_line(&["shop.example".to_owned()], project.path()).map(|(_, line)| line)
        };
        let line = check("^5.17.3", "").unwrap();
        assert_eq!(line, r#"security: { allowedDomains: [{ hostname: "shop.example" }] },"#);
        assert_eq!([check("^5.17.3", &line), check("~4.16.0", "")], [None, None]);
    }
}
