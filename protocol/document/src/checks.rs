//! Checks that the keys of a document fit each other. Each error is a message for the admin.

use crate::kind::GroupKind;
use crate::stored::StoredDocument;
use baton_base::id::GroupName;
use baton_base::limits::{PATH_COMPONENT_BYTES_MAX, PERSIST_MAX};
use baton_problem::ProblemKind;

/// Refuses the name of a new group that differs from another one only in case.
pub fn check_new_name<'a>(
    name: &GroupName,
    mut others: impl Iterator<Item = &'a GroupName>,
) -> Result<(), String> {
    match others.find(|other| other.as_str().eq_ignore_ascii_case(name.as_str())) {
        Some(twin) => Err(format!(
            "the mesh has the group {twin}, and nginx could not tell {name} from it. Choose \
             another name"
        )),
        None => Ok(()),
    }
}

impl StoredDocument {
    /// Checks the keys that describe the service.
    pub fn check_service(&self) -> Result<(), String> {
        self.check_layout()?;
        self.check_external_balancer()?;
        self.check_disposable()?;
        self.check_intended()?;
        if self.directory.is_some() && self.kind.is_some() {
            return Err("a group with a kind has a directory that baton chooses: leave out --directory or --kind".to_owned());
        }
        Ok(())
    }

    pub fn check_layout(&self) -> Result<(), String> {
        let is_site = self.kind.is_some_and(GroupKind::is_site);
        match (self.port, self.second_port) {
            (None, _) if is_site => {
                return Err("nginx needs a port for the site: add --port".to_owned());
            }
            (_, Some(_)) if is_site => {
                return Err(
                    "the files of a site switch in one step, and need no second port".to_owned()
                );
            }
            (Some(0), _) | (_, Some(0)) => {
                return Err("a port is a number from 1 to 65535".to_owned());
            }
            (None, Some(_)) => return Err("a second port needs a first one: add --port".to_owned()),
            (Some(first), Some(second)) if first == second => {
                return Err("the second port must differ from the first".to_owned());
            }
            _ => {}
        }
        if self.persist.len() > PERSIST_MAX {
            return Err(format!("persist has at most {PERSIST_MAX} paths"));
        }
        let is_allowed_character =
            |character: char| !character.is_control() && !" :%\"'\\$".contains(character);
        // Such a path lies in a container, and never on the server.
        let may_be_absolute = self.kind.is_some_and(|it| !it.is_site());
        let is_valid = |path: &&String| {
            let relative_path = path.strip_prefix('/').filter(|_| may_be_absolute).unwrap_or(path);
            path.len() <= PATH_COMPONENT_BYTES_MAX
                && path.chars().all(is_allowed_character)
                && relative_path.split('/').all(|part| !matches!(part, "" | "." | ".."))
        };
        self.persist.iter().find(|path| !is_valid(path)).map_or(Ok(()), |path| {
            Err(format!(
                "{:?} is not a path inside the service's directory, such as uploads, without a \
                 space or one of : % $ \" ' \\. A full path needs --kind docker or podman",
                baton_base::text::shorten(path, 60)
            ))
        })
    }

    fn check_external_balancer(&self) -> Result<(), String> {
        let Some(balancer) = self.external_balancer() else { return Ok(()) };
        if !self.balancers.is_empty() || !self.domains.is_empty() {
            return Err("with --behind, your own balancer has the domain and sends to the servers. It does not go with --balancer or --domain".to_owned());
        }
        if self.kind.is_some_and(GroupKind::is_site) {
            return Err("the nginx of a site keeps its port open in a deployment, and needs no --behind. Let your balancer send to --port".to_owned());
        }
        // A single port is allowed, because a group must go down to one slot before it can give up
        // its own nginx.
        balancer.check([self.port, self.second_port.or(self.port)])
    }

    fn check_disposable(&self) -> Result<(), String> {
        let is_valid = |path: &String| {
            path.starts_with('/')
                && path.len() <= PATH_COMPONENT_BYTES_MAX
                && !path.contains(char::is_control)
        };
        match self.disposable.len() <= PERSIST_MAX && self.disposable.iter().all(is_valid) {
            true => Ok(()),
            false => Err(format!(
                "--disposable takes up to {PERSIST_MAX} full paths in the container, such as \
                 /app/cache.db, of up to {PATH_COMPONENT_BYTES_MAX} bytes each"
            )),
        }
    }

    fn check_intended(&self) -> Result<(), String> {
        let kinds = ProblemKind::INTENDABLE.map(|kind| kind.to_string());
        let is_valid = |fact: &String| {
            fact.len() <= PATH_COMPONENT_BYTES_MAX
                && !fact.contains(char::is_control)
                && fact.split_once(':').is_some_and(|(kind, subject)| {
                    kinds.iter().any(|known| known == kind) && !subject.is_empty()
                })
        };
        if self.intended.len() > PERSIST_MAX {
            return Err(format!(
                "--intended takes up to {PERSIST_MAX} entries. To remove all: --intended none"
            ));
        }
        match self.intended.iter().all(is_valid) {
            true => self.intended.iter().try_for_each(|fact| crate::ports::check_fact(fact)),
            false => Err(format!(
                "--intended takes KIND:SUBJECT of up to {PATH_COMPONENT_BYTES_MAX} bytes, as a \
                 refusal prints it. The kinds are {}",
                kinds.join(", ")
            )),
        }
    }

    pub fn check_site(&self) -> Result<(), String> {
        if self.site.default_server && (!self.domains.is_empty() || self.has_external_balancer()) {
            return Err(
                "default_server under [site] is for a group without domains and without behind"
                    .to_owned(),
            );
        }
        if self.site.affinity && self.has_external_balancer() {
            return Err(
                "affinity is for nginx and HAProxy. Behind a cloud's balancer, turn on its \
                        sticky sessions"
                    .to_owned(),
            );
        }
        self.site.check()
    }

    /// Refuses to take away the balancer that leads the users of a group in service to its slots.
    pub fn check_local_balancer(
        &self,
        name: &GroupName,
        new: &Self,
        has_two_ports: bool,
    ) -> Result<(), String> {
        let is_needed = has_two_ports || !new.balancers.is_empty() || self.port != new.port;
        if is_needed && self.has_external_balancer() && !new.has_external_balancer() {
            return Err(format!(
                "each server's own nginx leads the users of {name} to the slot in use. First \
                 remove the second port, and let your own balancer send to the service's port. \
                 Then remove behind alone"
            ));
        }
        Ok(())
    }
}
