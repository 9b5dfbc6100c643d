//! Option `-g`, which selects a group. It may be omitted if only one group can be meant.

use baton_api::client::ApiClient;
use baton_api::exit::CommandError;
use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_api::view::GroupView;
use baton_base::id::{GroupName, ServiceName};

use crate::laptop::project_service;

/// Group that a command is about.
#[derive(Clone, Debug, clap::Args)]
pub struct GroupOption {
    /// Group of servers [default: the only one, or the only one for the project's service].
    #[arg(short, long)]
    pub group: Option<GroupName>,
}

impl GroupOption {
    /// Returns the group that `-g` names. The default is the only group of the key, of the mesh, or
    /// of the current project's service.
    pub async fn resolve(self, client: &ApiClient) -> Result<GroupName, CommandError> {
        self.resolve_for(client, project_service().as_ref()).await
    }

    /// Like [`Self::resolve`], for a command about what a group has deployed. Beside such a group,
    /// an empty one cannot be meant.
    pub async fn resolve_deployed(self, client: &ApiClient) -> Result<GroupName, CommandError> {
        match (&self.group, client.remote()) {
            (None, None) => self.select_deployed(&client.groups().await?),
            _ => self.resolve(client).await,
        }
    }

    /// Like [`Self::resolve`], for a command that could harm another project's service. A group
    /// that runs another service must be named explicitly.
    pub async fn resolve_strict(self, client: &ApiClient) -> Result<GroupName, CommandError> {
        self.resolve_own(client, EmptyGroups::Count).await
    }

    /// Combines [`Self::resolve_strict`] and [`Self::resolve_deployed`].
    pub async fn resolve_own_deployed(self, client: &ApiClient) -> Result<GroupName, CommandError> {
        self.resolve_own(client, EmptyGroups::Yield).await
    }

    async fn resolve_own(
        self,
        client: &ApiClient,
        empty_groups: EmptyGroups,
    ) -> Result<GroupName, CommandError> {
        if self.group.is_some() || client.remote().is_some() {
            return self.resolve(client).await;
        }
        let (groups, service) = (client.groups().await?, project_service());
        let name = self.select_among(&groups, service.as_ref(), empty_groups)?;
        let Some(service) = service else { return Ok(name) };
        match other_service(&groups, &name, &service) {
            None => Ok(name),
            Some(group_service) => Err(CommandError::refused(format!(
                "{name} runs {group_service}, and this project is {service}. {NEW_GROUP_HINT}. If you mean {name}, add -g {name}"
            ))),
        }
    }

    /// Like [`Self::resolve`], with an explicit `service` instead of the current project's.
    pub async fn resolve_for(
        self,
        client: &ApiClient,
        service: Option<&ServiceName>,
    ) -> Result<GroupName, CommandError> {
        match (&self.group, client.remote()) {
            (Some(group), _) => Ok(group.clone()),
            (None, Some(server)) => baton_deploy::remote::only_group(server),
            (None, None) => self.select_for(&client.groups().await?, service),
        }
    }

    /// Like [`Self::resolve`], for groups that are already fetched.
    pub fn select(self, groups: &[GroupView]) -> Result<GroupName, CommandError> {
        self.select_for(groups, project_service().as_ref())
    }

    /// Like [`Self::resolve_deployed`], for groups that are already fetched.
    pub fn select_deployed(self, groups: &[GroupView]) -> Result<GroupName, CommandError> {
        self.select_among(groups, project_service().as_ref(), EmptyGroups::Yield)
    }

    /// Like [`Self::resolve_for`], for groups that are already fetched.
    pub fn select_for(
        self,
        groups: &[GroupView],
        service: Option<&ServiceName>,
    ) -> Result<GroupName, CommandError> {
        self.select_among(groups, service, EmptyGroups::Count)
    }

    fn select_among(
        self,
        groups: &[GroupView],
        service: Option<&ServiceName>,
        empty_groups: EmptyGroups,
    ) -> Result<GroupName, CommandError> {
        let groups = Vec::from_iter(
            groups.iter().map(|group| (group.name.as_str(), group.service.as_deref())),
        );
        let service = service.map(ServiceName::as_str);
        self.group.map_or_else(|| choose(&groups, service, empty_groups), Ok)
    }
}

/// How a command treats the groups that have no service yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EmptyGroups {
    /// They may be meant for any project: for example, a new `production` beside `staging`.
    Count,
    /// They are meant only if no other group fits.
    Yield,
}

/// Hint for a project that is about to be deployed to another project's group.
pub const NEW_GROUP_HINT: &str =
    "For the commands that give it a group of its own: baton new --dry-run";

/// Returns the service of the group `name`, unless some group runs `service`.
pub fn other_service<'a>(
    groups: &'a [GroupView],
    name: &GroupName,
    service: &ServiceName,
) -> Option<&'a str> {
    let has_group = groups.iter().any(|group| group.service.as_deref() == Some(service.as_str()));
    groups.iter().find(|group| group.name == name.as_str() && !has_group)?.service.as_deref()
}

/// Chooses among pairs of a group and its service.
fn choose(
    groups: &[(&str, Option<&str>)],
    service: Option<&str>,
    empty_groups: EmptyGroups,
) -> Result<GroupName, CommandError> {
    let runs_service =
        |other: Option<&str>| other.is_some() && (service.is_none() || other == service);
    let skips_empty =
        empty_groups == EmptyGroups::Yield && groups.iter().any(|(_, other)| runs_service(*other));
    let fits = |other: Option<&str>| runs_service(other) || (other.is_none() && !skips_empty);
    let none_fits = !groups.iter().any(|(_, other)| fits(*other));
    let names = Vec::from_iter(
        groups.iter().filter(|(_, other)| none_fits || fits(*other)).map(|(name, _)| *name),
    );
    match names.as_slice() {
        [name] => name.parse().map_err(CommandError::error),
        [] => Err(CommandError::refused(format!(
            "the mesh has no group yet: {}, or baton adopt",
            suggest(
                Fix::create_group("NAME").option("--servers", "SERVER,…").option("--port", "PORT")
            )
        ))),
        several => Err(CommandError::refused(format!(
            "name one of the groups with -g: {}",
            several.join(", ")
        ))),
    }
}

/// Group that a subcommand of `baton group` is about.
#[derive(Debug, clap::Args)]
pub struct GroupArgument {
    /// Name of the group [default: the only group of the mesh].
    group: Option<GroupName>,
    /// The same as GROUP, as other commands take it.
    #[arg(short = 'g', long = "group", value_name = "GROUP", conflicts_with = "group")]
    named: Option<GroupName>,
}

impl GroupArgument {
    pub fn into_option(self) -> GroupOption {
        GroupOption { group: self.group.or(self.named) }
    }
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_chosen_only_if_no_other_can_be_meant() {
        let chosen = |groups: &[_], service| {
            choose(groups, service, EmptyGroups::Count).ok().map(|group| group.to_string())
        };
        let (web, blog, new) = (("web", Some("shop")), ("blog", Some("blog")), ("new", None));
        assert_eq!(chosen(&[web, blog], Some("shop")).unwrap(), "web");
        assert_eq!(chosen(&[web, new], Some("wiki")).unwrap(), "new");
        assert_eq!(chosen(&[web], Some("wiki")).unwrap(), "web");
        assert_eq!(chosen(&[web, new], Some("shop")), None);
        assert_eq!(chosen(&[web, ("staging", Some("shop"))], Some("shop")), None);
        assert_eq!([None, Some("wiki")].map(|service| chosen(&[web, blog], service)), [None, None]);
    }

    #[test]
    fn empty_group_yields_only_to_a_group_of_the_same_project() {
        let groups = [("web", Some("shop")), ("new", None)];
        let chosen = |service| choose(&groups, service, EmptyGroups::Yield).unwrap().to_string();
        assert_eq!([Some("shop"), None, Some("wiki")].map(chosen), ["web", "web", "new"]);
    }
}
