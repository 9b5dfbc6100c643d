//! Checks the settings of a Django project. Django itself evaluates them with the group's
//! variables, because pattern matching cannot read computed settings.

use std::path::{Path, PathBuf};

use baton_api::fix::Fix;
use baton_api::problem::{Problem, ProblemKind};
use baton_api::settings::SettingsView;
use baton_base::id::GroupName;
use baton_spec::service::ServiceSpec;
use serde::Deserialize;

const SCRIPT: &str = include_str!("django_settings.py");

/// Prefix of the line with the result. The settings module may print other lines.
const OUTPUT_PREFIX: &str = "baton-django ";

/// Further argument by which the [`query_command`] also loads the application's routes.
pub(crate) const ROUTES_ARGUMENT: &str = "routes";

const PYTHON_PATHS: [&str; 2] = ["venv/bin/python", ".venv/bin/python"];

/// Output of `SCRIPT`. Its paths are absolute.
#[derive(Debug, Default, Deserialize)]
pub(crate) struct DjangoSettings {
    debug: bool,
    hosts: Vec<String>,
    uploads: Option<PathBuf>,
    /// Whether no route leads to the uploads. Known only with [`ROUTES_ARGUMENT`].
    #[serde(default)]
    lacks_upload_route: bool,
    /// SQLite database files.
    databases: Vec<PathBuf>,
    /// Whether pages refer to static files on their own site.
    has_static: bool,
    /// Whether a package such as WhiteNoise is installed.
    sends_static: bool,
    /// Whether that package would find any files.
    finds_static: bool,
}

/// Group that is to run the project.
pub(crate) struct TargetGroup<'a> {
    pub(crate) group: &'a GroupName,
    pub(crate) settings: &'a SettingsView,
    /// Directory in which the service sees its release.
    pub(crate) directory: &'a Path,
    /// Paths of `persist` on this server.
    pub(crate) persist: &'a [PathBuf],
}

/// Returns the command that prints the settings of the project in `files`. Returns `None` unless
/// that is a Django project with a virtual environment.
pub(crate) fn query_command(spec: &ServiceSpec, files: &Path) -> Option<Vec<String>> {
    let (project_dir, command) = match spec.run.command.as_slice() {
        [env, option, member, rest @ ..] if env == "env" && option == "-C" => {
            (member.as_str(), rest)
        }
        command => (".", command),
    };
    // Root follows no link of the build here, and only learns whether the names exist.
    let project_has = |path: &str| files.join(project_dir).join(path).symlink_metadata().is_ok();
    let python = PYTHON_PATHS
        .into_iter()
        .find(|python| project_has(python))
        .filter(|_| project_has("manage.py"))?;
    let args = command.iter().flat_map(|word| word.split([' ', ':']));
    let module =
        args.into_iter().find(|word| matches!(word.rsplit('.').next(), Some("wsgi" | "asgi")));
    let args =
        ["/usr/bin/env", "-C", project_dir, python, "-c", SCRIPT, module.unwrap_or_default()];
    Some(args.map(str::to_owned).into())
}

/// Returns whether `ALLOWED_HOSTS` allows a name, by the rules of Django's `validate_host`.
fn allows(hosts: &[String], name: &str) -> bool {
    hosts.iter().map(|host| host.to_ascii_lowercase()).any(|host| {
        host == "*"
            || host == name
            || (host.starts_with('.') && format!(".{name}").ends_with(&host))
    })
}

impl DjangoSettings {
    /// Reads the output of the [`query_command`].
    pub(crate) fn from_output(output: &str) -> Option<Self> {
        serde_json::from_str(
            output.lines().rev().find_map(|line| line.strip_prefix(OUTPUT_PREFIX))?,
        )
        .ok()
    }

    /// Returns what would fail or do harm in a group.
    pub(crate) fn problems(&self, spec: &ServiceSpec, target: &TargetGroup<'_>) -> Vec<Problem> {
        let (group, mut problems) = (target.group, Vec::new());
        let warning = |text: &str| ProblemKind::Setting.with_message(text);
        if self.debug {
            let text = format!(
                "Django has DEBUG = True with the variables of {group}, which shows your code and settings to every visitor. Turn it off in the settings, or in the variable that they read"
            );
            let problem = ProblemKind::DebugMode.blocker(text).with_topic("django");
            let intentions = (group, &target.settings.intended);
            problems
                .extend(problem.unless_intended(intentions, "if only your team reaches the site"));
        }
        let domains =
            Vec::from_iter(target.settings.domains.names.iter().map(|domain| domain.as_str()));
        let probe_host = spec
            .ready
            .http_options
            .headers
            .get("host")
            .map(|host| host.split(':').next().unwrap_or_default());
        // With DEBUG, an empty list allows the probe's own address.
        let probe_address =
            (domains.is_empty() && !(self.debug && self.hosts.is_empty())).then_some("127.0.0.1");
        let mut rejected_hosts =
            Vec::from_iter(domains.iter().copied().chain(probe_host.or(probe_address)));
        rejected_hosts.retain(|name| !allows(&self.hosts, &name.to_ascii_lowercase()));
        rejected_hosts.dedup();
        if !rejected_hosts.is_empty() {
            problems.push(warning(&format!(
                "Django answers 400 for {}, because ALLOWED_HOSTS lacks that. Add it there, or to the variable that the settings read",
                rejected_hosts.join(", ")
            )));
        }
        let database_paths = self.databases.iter().map(|path| ("its SQLite database", path));
        for (description, path) in
            database_paths.chain(self.uploads.iter().map(|path| ("uploads", path)))
        {
            let Ok(relative_path) = path.strip_prefix(target.directory) else { continue };
            if relative_path.as_os_str().is_empty()
                || target
                    .persist
                    .iter()
                    .any(|persisted_path| relative_path.starts_with(persisted_path))
            {
                continue;
            }
            let relative_text = relative_path.display().to_string();
            let is_writable =
                spec.writable.iter().any(|writable| relative_path.starts_with(writable));
            let consequence = if is_writable {
                "which the next release does not see"
            } else {
                "which is read-only"
            };
            let text = format!("Django keeps {description} in {relative_text}, {consequence}");
            let fix =
                Fix::set_group(group).option("--persist", &relative_text).hint("to keep that path");
            // Many projects set a directory for uploads that they never have.
            let blocks = is_writable || self.databases.contains(path);
            problems
                .push(Problem { blocks, ..ProblemKind::Persist.with_message(text).with_fix(fix) });
        }
        // A user's own nginx or config snippets may serve these files.
        let has_only_batons_site =
            target.settings.has_balancer_site() && target.settings.lines.is_empty();
        if self.lacks_upload_route && has_only_batons_site {
            problems.push(warning("uploads will answer 404, because nothing sends the files of Django's MEDIA_ROOT. Add a route for MEDIA_URL, as the guide shows under \"Python\", or use an object store"));
        }
        if self.has_static && self.sends_static && !self.finds_static && !self.debug {
            problems.push(warning("pages will lack their styles, because Django's STATIC_ROOT is empty or not set. Set it, and run collectstatic in the command under [build]"));
        } else if self.has_static && !self.sends_static && has_only_batons_site {
            problems.push(warning("pages will lack their styles, because nothing sends Django's static files. Add WhiteNoise to the project"));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use baton_spec::service::parse;

    use super::*;

    fn problems(settings: &DjangoSettings) -> String {
        let spec = parse("run.command = ['a']\nready.tcp = 80").unwrap().spec.unwrap();
        let mut view = SettingsView::default();
        view.domains.names = vec!["www.shop.example".parse().unwrap()];
        let (group, persist) = ("web".parse().unwrap(), ["data".into()]);
        let target = TargetGroup {
            group: &group,
            settings: &view,
            directory: Path::new("/srv/web"),
            persist: &persist,
        };
        Vec::from_iter(settings.problems(&spec, &target).iter().map(baton_api::problem::describe))
            .join("\n")
    }

    #[test]
    fn settings_that_fit_the_group_get_no_warning() {
        let line = r#"baton-django {"debug": false, "hosts": [".Shop.example"], "uploads": "/srv/web/data/media", "databases": ["/mnt/a.db"], "has_static": true, "sends_static": true, "finds_static": true}"#;
        assert_eq!(
            problems(&DjangoSettings::from_output(&format!("loading\n{line}\n")).unwrap()),
            ""
        );
    }

    #[test]
    fn each_unsuitable_setting_is_reported() {
        let warnings = problems(&DjangoSettings {
            debug: true,
            hosts: vec!["shop.example".to_owned()],
            uploads: Some("/srv/web/static/media".into()),
            databases: vec!["/srv/web/dev.db".into()],
            has_static: true,
            lacks_upload_route: true,
            ..DjangoSettings::default()
        });
        for part in [
            "DEBUG",
            "400 for www.shop.example",
            "--persist static/media",
            "--persist dev.db",
            "WhiteNoise",
            "a route for MEDIA_URL",
        ] {
            assert!(warnings.contains(part), "{warnings}");
        }
    }
}
