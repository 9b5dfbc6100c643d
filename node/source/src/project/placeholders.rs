//! Chooses the variables for which a build gets random values. A JavaScript build imports the
//! application, which often refuses to load without its secrets.

use baton_spec::database::{DatabaseAddress, is_address_name};
use baton_spec::runtime::RuntimeTool;

use super::declarations::{example_variables, is_secret_name};
use super::files::Project;
use super::proposal::ServiceProposal;
use super::public_variables::{has_public_name, is_setting};

/// Words in the name of an address, each with the scheme that its clients demand.
const URL_SCHEMES: [(&str, &str); 4] =
    [("REDIS", "redis"), ("MONGO", "mongodb"), ("AMQP", "amqp"), ("SMTP", "smtp")];

impl ServiceProposal {
    /// Django's command has values of its own. Compilers such as sqlx would connect to a placeholder.
    pub(super) fn has_javascript_build(&self) -> bool {
        let runtime = &self.merged.runtime;
        runtime.contains(&RuntimeTool::Node) && !runtime.contains(&RuntimeTool::Python)
    }

    pub(super) fn add_placeholders(&mut self, project: &Project) {
        if !self.has_javascript_build() {
            return;
        }
        let examples = example_variables(project);
        let entry = |name: &String| {
            let example = examples.get(name).map_or("", String::as_str);
            let scheme = example
                .split_once(':')
                .map(|it| it.0)
                .filter(|it| it.chars().all(char::is_alphanumeric));
            let is_file = matches!(
                DatabaseAddress::find([(name.as_str(), example)]),
                Some((_, DatabaseAddress::File(Some(_))))
            );
            match scheme {
                // A random text is no valid number or switch, and a public value ends up in the files.
                _ if has_public_name(name) || is_setting(name, example) => None,
                Some("file") => Some(format!("{name}=file:/tmp/")),
                Some(scheme) if is_file => Some(format!("{name}={scheme}:////tmp/")),
                None if is_file => Some(format!("{name}=/tmp/")),
                Some(scheme) if example.contains("://") => Some(format!("{name}={scheme}://")),
                _ if name.ends_with("_URL") && is_address_name(name) => {
                    Some(format!("{name}=postgres://"))
                }
                _ if ["_URL", "_URI"].iter().any(|end| format!("_{name}").ends_with(end)) => {
                    let service = URL_SCHEMES.iter().find(|(word, _)| name.contains(word));
                    Some(format!("{name}={}://", service.map_or("https", |(_, scheme)| scheme)))
                }
                // An empty example may mean that the variable is optional.
                _ => is_secret_name(name).then(|| name.clone()),
            }
        };
        self.placeholders = self.variables.iter().filter_map(entry).collect();
    }
}
