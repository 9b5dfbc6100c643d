//! Decides where a project keeps its database. The address in its variables counts, and a guess from
//! its sources only where there is none.

use std::path::Path;

use baton_spec::database::DatabaseAddress;

use super::catalog::ProposalKind;
use super::declarations::{example_variables, read_variables};
use super::dependencies::Dependencies;
use super::files::{Project, is_shell_safe};
use super::proposal::ServiceProposal;
use super::setup::VARIABLES_FILE;

/// Returns the database's address, with the variable and the file that name it.
pub(super) fn declared_address(project: &Project) -> Option<(DatabaseAddress, String)> {
    let production = read_variables(&project.read(VARIABLES_FILE).unwrap_or_default());
    [(production, VARIABLES_FILE), (example_variables(project), "the example of the variables")]
        .iter()
        .find_map(|(variables, file)| {
            let (name, address) = DatabaseAddress::find(
                variables.iter().map(|(name, it)| (name.as_str(), it.as_str())),
            )?;
            Some((address, format!("{name} in {file}")))
        })
}

impl ServiceProposal {
    /// Keeps a SQLite database on one server, and in `persist` if its path is known. `project` is the
    /// directory that the release is built from.
    pub(super) fn place_database(
        &mut self,
        project: &Project,
        address: Option<(DatabaseAddress, String)>,
    ) {
        let guessed_path = self.merged.sqlite.take();
        let (path, reason) = match address {
            _ if self.is_static() => return,
            Some((DatabaseAddress::Network, _)) => {
                self.has_database_server = true;
                return;
            }
            Some((DatabaseAddress::File(path), source)) => {
                let path = path
                    .filter(|it| is_shell_safe(it) && !it.contains(' '))
                    .map(|it| in_project(project, it));
                (path.or(guessed_path), format!("{source} names SQLite"))
            }
            None if guessed_path.is_some() => (guessed_path, "the settings name SQLite".to_owned()),
            None => {
                let dependencies = Dependencies::read(project);
                let Some(driver) = dependencies.sqlite_driver() else { return };
                if dependencies.has_server_driver() {
                    self.merged.warns.insert(0, format!(
                        "the project has a SQLite driver, {driver}. If production uses it, write its address as DATABASE_URL into {VARIABLES_FILE}, and run: baton new --dry-run"
                    ));
                    return;
                }
                (None, format!("the project has a SQLite driver, {driver}"))
            }
        };
        let (is_image, merged) = (self.kind() == ProposalKind::Image, &mut self.merged);
        merged.stores_data_in_files = true;
        let is_kept =
            |path: &str| merged.persist.iter().any(|kept| Path::new(path).starts_with(kept));
        let remedy = match path.filter(|it| !it.is_empty()) {
            Some(path) if !is_image && !path.starts_with('/') => {
                merged.assumes.push(format!(
                    "{reason}, so --persist has {path}. For another database, write DATABASE_URL into {VARIABLES_FILE}, and run: baton new --dry-run"
                ));
                merged.exclude.push(format!("/{path}*"));
                merged.each_server = true;
                if !is_kept(&path) {
                    merged.persist.push(path);
                }
                return;
            }
            Some(path) if is_kept(&path) => return,
            _ if is_image => {
                "Each start of a container loses its files, so put the database into a volume, or into a directory of --persist"
            }
            _ if !merged.persist.is_empty() => {
                "A release is read-only, so the database must lie in a path of --persist"
            }
            _ => "A release is read-only, so add the database or its directory to --persist",
        };
        merged.warns.insert(0, format!("{reason}. {remedy}"));
    }
}

/// Before version 7, Prisma takes a relative path from the directory of its schema.
fn in_project(project: &Project, path: String) -> String {
    let is_beside_schema = !path.starts_with('/')
        && !project.find("prisma/schema.prisma").is_empty()
        && project.find("prisma.config.*").is_empty();
    if is_beside_schema { format!("prisma/{path}") } else { path }
}
