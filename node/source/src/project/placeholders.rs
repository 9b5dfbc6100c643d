//! Chooses the variables for which a build gets random values. A JavaScript build imports the
//! application, which often refuses to load without its secrets.

use baton_spec::database::{DatabaseAddress, is_address_name};
use baton_spec::runtime::RuntimeTool;

use super::declarations::{example_variables, is_secret_name};
use super::files::Project;
use super::proposal::ServiceProposal;

impl ServiceProposal {
    pub(super) fn add_placeholders(&mut self, project: &Project) {
        // Django's command has values of its own. Compilers such as sqlx would connect to the address.
        let runtime = &self.merged.runtime;
        if !runtime.contains(&RuntimeTool::Node) || runtime.contains(&RuntimeTool::Python) {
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
                Some("file") => Some(format!("{name}=file:/tmp/")),
                Some(scheme) if is_file => Some(format!("{name}={scheme}:////tmp/")),
                None if is_file => Some(format!("{name}=/tmp/")),
                Some(scheme) if example.contains("://") => Some(format!("{name}={scheme}://")),
                _ if name.ends_with("_URL") && is_address_name(name) => {
                    Some(format!("{name}=postgres://"))
                }
                // A random text is no valid number or switch, and an empty example may mean that it is optional.
                _ => is_secret_name(name).then(|| name.clone()),
            }
        };
        self.placeholders = self.variables.iter().filter_map(entry).collect();
    }
}
