//! Who may submit which command.
//!
//! A server may submit commands about itself, and voters may submit the leader's decisions. All
//! other commands are operator commands, which must be signed with an operator key. A rejection
//! names the CLI option that would grant the missing right.

use super::command::{ClusterCommand, LevelRaise, NewRollout};
use super::event::CommandRejection;
use super::ownership::RolloutOperationRequest;
use crate::group::removal::GroupRemoval;
use crate::job::state::JobCommand;
use crate::member::departure::Departure;
use crate::member::state::Member;
use crate::rollout::state::RolloutDirection;
use crate::settings::command::{ReplaceDocument, SettingsCommand};
use crate::settings::consistency::ConsistencyReport;
use crate::settings::state::Consistency;
use crate::state::ClusterState;
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::{Credential, Scope};
use baton_traffic::balancer::state::BalancerCommand;

/// The role that is required to submit a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredRole<'a> {
    /// Any member, for commands about itself and for data that another key has signed.
    Member,
    /// A voter, for the leader's decisions.
    Voter,
    /// An operator of this group, or of all groups if `None`.
    Operator(Option<&'a GroupName>),
    /// An operator of the rollout's group, or a key that may only deploy releases of its service.
    Deployer(&'a NewRollout),
    /// An operator of the group, or the key that started the rollout.
    Owner(RolloutOperationRequest<'a>),
    /// Operator for this group who may also release its service, because a variable can run code.
    Releaser(&'a GroupName),
    /// A key with all rights, because a balancer reads config snippets as root.
    AllRights,
    /// An operator with the right to change each field that the command changes.
    Editor(&'a ReplaceDocument),
}

impl ClusterCommand {
    /// Returns whether this command needs an operator key when the node `by` submits it.
    pub fn needs_operator(&self, by: NodeId) -> bool {
        !matches!(self.required_role(by), RequiredRole::Member | RequiredRole::Voter)
    }

    /// Returns the role that this command requires when the node `by` submits it.
    pub fn required_role(&self, by: NodeId) -> RequiredRole<'_> {
        match self {
            Self::Found { .. }
            | Self::Admit(_)
            | Self::Describe { .. }
            | Self::Live { .. }
            | Self::JoinGroup { .. }
            | Self::LeaveGroup { .. }
            | Self::Register { .. }
            | Self::Begin { .. }
            | Self::Close { .. }
            | Self::Fail { .. }
            | Self::Enroll { .. }
            | Self::WatchBalancer { .. }
            | Self::Outdated { .. }
            | Self::SetCredential { .. }
            | Self::AnnounceToken { .. }
            | Self::RemoveGroup(GroupRemoval::Cleared(_))
            | Self::Job(JobCommand::Report(..))
            | Self::Depart(Departure::Leave { .. })
            | Self::Settings(SettingsCommand::Share(..))
            | Self::Balancers(BalancerCommand::Certificates(..))
            | Self::TakeOver { .. } => RequiredRole::Member,
            // A server may take itself out of service, within the cap on unavailable servers.
            Self::Restart { only_node: Some(node), .. }
            | Self::RequestMaintenance { node, .. }
            | Self::ReportWork { node, .. }
                if *node == by =>
            {
                RequiredRole::Member
            }
            Self::AllotVoter { .. }
            | Self::Decide(_)
            | Self::GrantMaintenance(_)
            | Self::RecordHealth(_)
            | Self::CatchUp(_)
            | Self::SetPresence(_)
            | Self::Depart(Departure::Complete(_))
            | Self::Settings(
                SettingsCommand::Seat(_)
                | SettingsCommand::Parity(ConsistencyReport {
                    consistency: Consistency::Needed(()),
                    ..
                }),
            )
            | Self::Job(_) => RequiredRole::Voter,
            Self::Settings(SettingsCommand::Suspend(request)) => {
                RequiredRole::Operator(Some(&request.group))
            }
            Self::Settings(SettingsCommand::Change(change)) => {
                RequiredRole::Releaser(&change.group)
            }
            Self::Settings(SettingsCommand::Replace(request)) => RequiredRole::Editor(request),
            Self::Settings(SettingsCommand::Lines(_)) => RequiredRole::AllRights,
            Self::Settings(SettingsCommand::Parity(report))
                if report.node == by && report.consistency != Consistency::Waived =>
            {
                RequiredRole::Member
            }
            Self::Settings(SettingsCommand::Parity(report)) => {
                RequiredRole::Operator(Some(&report.group))
            }
            // Otherwise an operator of one group could run code on the servers of all others.
            Self::Settings(SettingsCommand::DefineV7(request)) => {
                RequiredRole::Operator((!request.names_servers()).then_some(&request.group))
            }
            Self::Prefetch(request) | Self::RemoveRelease(request) => {
                RequiredRole::Operator(Some(&request.group))
            }
            Self::LimitRollback(request) => RequiredRole::Operator(Some(&request.group)),
            Self::RaiseLevel(LevelRaise { person: None, .. }) => RequiredRole::Voter,
            Self::Steer { group, rollout, stage, operation: order, .. } => {
                RequiredRole::Owner(RolloutOperationRequest {
                    group,
                    rollout: *rollout,
                    stage: *stage,
                    operation: *order,
                })
            }
            Self::SetGroupV7(crate::group::stored_v7::SetGroup { group, .. })
            | Self::Restart { group, .. }
            | Self::RemoveGroup(GroupRemoval::Order { group, .. })
            | Self::Quarantine { group, .. }
            | Self::Balancers(BalancerCommand::Forget { group, .. })
            | Self::SettleTask { group, .. } => RequiredRole::Operator(Some(group)),
            Self::CreateRollout(new_rollout)
                if new_rollout.direction == RolloutDirection::Urgent
                    || new_rollout.allow_downtime =>
            {
                RequiredRole::Operator(Some(&new_rollout.group))
            }
            Self::CreateRollout(new_rollout) => RequiredRole::Deployer(new_rollout),
            Self::Override { .. }
            | Self::RaiseLevel(_)
            | Self::Remove { .. }
            | Self::Balancers(BalancerCommand::Off { .. })
            | Self::Depart(Departure::Dismiss { .. })
            | Self::WithdrawToken { .. }
            | Self::ExtendRights { .. }
            | Self::RequestMaintenance { .. }
            | Self::ReportWork { .. } => RequiredRole::Operator(None),
        }
    }
}

impl Member {
    /// Checks that the member may take part in the group that its command names.
    fn check_rights(
        &self,
        cluster: &ClusterState,
        command: &ClusterCommand,
    ) -> Result<(), CommandRejection> {
        let (group, scope, option_name) = match command {
            ClusterCommand::JoinGroup { group, .. } => (group, &self.rights.groups, "group"),
            // Behind an external balancer, each local one serves only its own server, so the right
            // to join the group is enough.
            ClusterCommand::WatchBalancer { group, on: true, .. }
                if cluster.groups.get(group).is_some_and(|it| it.has_external_balancer()) =>
            {
                (group, &self.rights.groups, "group")
            }
            ClusterCommand::WatchBalancer { group, on: true, .. } => {
                (group, &self.rights.balancers, "balancer")
            }
            _ => return Ok(()),
        };
        if self.has_left {
            return Err(CommandRejection::NotMember);
        }
        if scope.contains(group) {
            return Ok(());
        }
        let (server, cli_option) = (self.name.clone(), format!("--{option_name} {group}"));
        Err(CommandRejection::GroupNotAllowed { server, option: cli_option })
    }
}

impl ClusterState {
    /// Checks that the node `by` may submit `command`. The newest known credential of the operator
    /// key applies.
    pub fn check_author(
        &self,
        now: UnixTime,
        by: NodeId,
        operator: Option<&Credential>,
        command: &ClusterCommand,
    ) -> Result<(), CommandRejection> {
        let member = self.members.get(&by).ok_or(CommandRejection::NotMember)?;
        match command.required_role(by) {
            RequiredRole::Member => member.check_rights(self, command),
            RequiredRole::Voter if self.is_voter(by) => Ok(()),
            RequiredRole::Voter => Err(CommandRejection::NotVoter),
            _ if mutant::active(Mutant::OrderByAnybody) => Ok(()),
            RequiredRole::Operator(group) => self.check_operator(now, operator, group),
            RequiredRole::Deployer(new_rollout) => self.check_deployer(now, operator, new_rollout),
            RequiredRole::Owner(request) => self.check_owner(now, operator, request),
            RequiredRole::Releaser(group) => self.check_releaser(now, operator, group),
            RequiredRole::Editor(request) => self.check_editor(now, operator, request),
            RequiredRole::AllRights => self.check_all_rights(now, operator),
        }
    }

    /// Checks that the operator key has all rights.
    pub fn check_all_rights(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
    ) -> Result<(), CommandRejection> {
        let cli_option = "--all-groups --all-services".to_owned();
        let operator = operator.ok_or_else(|| CommandRejection::NoOperator(cli_option.clone()))?;
        let Credential { name: key, rights, .. } = self.credentials.newest(operator);
        if rights.groups != Scope::All || rights.services != Scope::All {
            return Err(CommandRejection::MissingRight {
                key: key.clone(),
                rights: rights.to_string(),
                option: cli_option,
            });
        }
        self.check_operator(now, Some(operator), None)
    }

    /// Checks that the operator key may both manage the group and publish releases of its service.
    pub fn check_releaser(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        name: &GroupName,
    ) -> Result<(), CommandRejection> {
        let service = self.groups.get(name).and_then(|it| it.service.as_ref());
        let service_option =
            service.map_or_else(|| "--all-services".to_owned(), |it| format!("--service {it}"));
        let cli_option = format!("--group {name} {service_option}");
        let operator = operator.ok_or_else(|| CommandRejection::NoOperator(cli_option.clone()))?;
        let Credential { name: key, rights, .. } = self.credentials.newest(operator);
        // The first release of a group may be of any service.
        let may_release =
            service.map_or(!rights.services.is_empty(), |it| rights.services.contains(it));
        match self.check_operator(now, Some(operator), Some(name)) {
            Ok(()) if may_release || mutant::active(Mutant::VariablesByAnyOperator) => Ok(()),
            Ok(()) | Err(CommandRejection::MissingRight { .. }) => {
                Err(CommandRejection::MissingRight {
                    key: key.clone(),
                    rights: rights.to_string(),
                    option: cli_option,
                })
            }
            rejection => rejection,
        }
    }

    fn check_deployer(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        new_rollout: &NewRollout,
    ) -> Result<(), CommandRejection> {
        let release = self.releases.get(&new_rollout.release);
        let rights = operator.map(|credential| &self.credentials.newest(credential).rights);
        let may_deploy = release.zip(rights).is_some_and(|(release, rights)| {
            rights.may_deploy(&release.header.service, &new_rollout.group)
        });
        let loosens_policy = (new_rollout.canary.zip(self.groups.get(&new_rollout.group)))
            .is_some_and(|(share, group)| group.is_loosened_by_canary(share));
        match self.check_operator(now, operator, Some(&new_rollout.group)) {
            Err(CommandRejection::MissingRight { .. }) if may_deploy && !loosens_policy => Ok(()),
            result => result,
        }
    }

    /// Checks that the operator key is valid and may manage `group`, or all groups if `None`.
    pub fn check_operator(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        group: Option<&GroupName>,
    ) -> Result<(), CommandRejection> {
        let cli_option =
            group.map_or_else(|| "--all-groups".to_owned(), |name| format!("--group {name}"));
        let operator = operator.map(|credential| self.credentials.newest(credential));
        let operator = operator.ok_or_else(|| CommandRejection::NoOperator(cli_option.clone()))?;
        if operator.is_revoked() {
            return Err(CommandRejection::RevokedOperator(operator.name.clone()));
        }
        if operator.is_expired_at(now) {
            return Err(CommandRejection::ExpiredOperator(operator.name.clone()));
        }
        if !operator.rights.groups.covers(group) {
            let (key, rights) = (operator.name.clone(), operator.rights.to_string());
            return Err(CommandRejection::MissingRight { key, rights, option: cli_option });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::log::command::RolloutOperation;
    use crate::log::signed_command::{CommandAuthor, SignedCommand};
    use crate::permit::state::PermitKind;
    use crate::tests::{TestCluster, key, node, test_signer};
    use baton_base::id::{LogIndex, MeshId};
    use baton_document::stored_v7::PolicyChange;
    use baton_mesh::trust::credential::{Rights, Scope, SignedCredential, Signer};
    use baton_mesh::trust::key::SecretKey;

    /// Returns an operator for these groups, whose key expires at 100.
    fn operator(groups: Scope<GroupName>) -> Signer {
        let (root, _) = test_signer();
        appoint(&root, Rights::for_commands(groups))
    }

    fn appoint(root: &SecretKey, rights: Rights) -> Signer {
        Signer::issue(root, key(90), "bob".parse().unwrap(), rights, Some(UnixTime(100)))
    }

    fn only(group: &str) -> Scope<GroupName> {
        Scope::Only([group.parse().unwrap()].into())
    }

    impl TestCluster {
        fn sign(
            &self,
            by: u8,
            operator: Option<&Signer>,
            command: ClusterCommand,
        ) -> SignedCommand {
            let (mesh, _) = self.cluster.mesh().unwrap();
            let key = key(by);
            let author = CommandAuthor { mesh, key: &key, operator };
            SignedCommand::sign(author, 1, self.cluster.applied(), command)
        }

        fn submit_as(
            &mut self,
            by: u8,
            operator: Option<&Signer>,
            command: ClusterCommand,
        ) -> Result<(), CommandRejection> {
            let signed = self.sign(by, operator, command);
            self.apply_signed(signed).outcome.map(drop)
        }

        fn set_cap(&self, cap: &str) -> ClusterCommand {
            let max_unavailable = Some(cap.parse().unwrap());
            let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
            self.policy_command(&self.group, change)
        }

        fn cap(&self) -> String {
            self.cluster.groups()[&self.group].document.policy.cap().to_string()
        }
    }

    fn maintenance_of(number: u8) -> ClusterCommand {
        let (node, work, person) = (node(number), "reboot".to_owned(), String::new());
        ClusterCommand::RequestMaintenance { node, work, person, ends_boot: None, kind: None }
    }

    #[test]
    fn server_without_operator_key_submits_only_commands_about_itself() {
        let mut mesh = TestCluster::new(8, "1");
        let (group, person) = (mesh.group.clone(), String::new());
        let (rollout, stage, order) = (mesh.rollout, 0, RolloutOperation::Abort);
        let steer = ClusterCommand::Steer {
            group: group.clone(),
            rollout,
            stage,
            operation: order,
            person,
        };
        let orders = [mesh.set_cap("2"), steer, maintenance_of(3)];
        for order in orders {
            assert!(matches!(mesh.submit_as(2, None, order), Err(CommandRejection::NoOperator(_))));
        }
        assert_eq!(mesh.submit_as(2, None, maintenance_of(2)), Ok(()));
        let decision = ClusterCommand::Decide(mesh.decision());
        assert_eq!(mesh.submit_as(2, None, decision.clone()), Err(CommandRejection::NotVoter));
        assert_eq!(mesh.submit_as(1, None, decision), Ok(()));
        assert_eq!(mesh.submit_as(9, None, maintenance_of(9)), Err(CommandRejection::NotMember));
    }

    #[test]
    fn self_restart_does_not_take_over_another_servers_permit() {
        let mut mesh = TestCluster::new(8, "1");
        mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
        mesh.begin(1).unwrap();
        mesh.steer(RolloutOperation::Abort).unwrap();
        let before = mesh.cluster.permits().clone();
        let (group, person) = (mesh.group.clone(), String::new());
        let expected = mesh.cluster.groups()[&group].generation;
        let restart = |only| ClusterCommand::Restart {
            group: group.clone(),
            expected_generation: expected,
            person: person.clone(),
            only_node: Some(node(only)),
        };
        assert!(matches!(
            mesh.submit_as(2, None, restart(2)),
            Err(CommandRejection::InvalidState(_))
        ));
        assert_eq!(*mesh.cluster.permits(), before);
        assert_eq!(mesh.submit_as(1, None, restart(1)), Ok(()));
    }

    #[test]
    fn operator_key_manages_only_its_groups() {
        let mut mesh = TestCluster::new(8, "1");
        let web = operator(only("web"));
        assert_eq!(mesh.submit_as(2, Some(&web), mesh.set_cap("2")), Ok(()));
        // A whole server may be in any group.
        let refused = mesh.submit_as(2, Some(&web), maintenance_of(3)).unwrap_err().to_string();
        insta::assert_snapshot!(refused, @"the key bob of this server may sign orders about web, and not this order; where the mesh was founded, make a key with the old rights and the new one (baton credential new NAME --all-groups ...), and store it here in place of bob: baton credential use. If the founding server is lost: baton recover");
        let db = operator(only("db"));
        let refused = mesh.submit_as(2, Some(&db), mesh.set_cap("3")).unwrap_err().to_string();
        insta::assert_snapshot!(refused, @"the key bob of this server may sign orders about db, and not this order; where the mesh was founded, make a key with the old rights and the new one (baton credential new NAME --group web ...), and store it here in place of bob: baton credential use. If the founding server is lost: baton recover");
        assert_eq!(mesh.submit_as(2, Some(&operator(Scope::All)), maintenance_of(3)), Ok(()));
        assert_eq!(mesh.cap(), "2");
    }

    /// A CI system has such a key. Whoever steals it must not change the cap, for example.
    #[test]
    fn deploy_key_only_deploys_its_service_to_its_group() {
        let mut mesh = TestCluster::new(8, "1");
        mesh.complete();
        let (root, _) = test_signer();
        let ci = |service: &str, group| {
            let services = Scope::Only([service.parse().unwrap()].into());
            appoint(&root, Rights::deployer(services, only(group)))
        };
        let service = mesh.cluster.releases()[&mesh.new_release].header.service.to_string();
        let (group, release) = (mesh.group.clone(), mesh.new_release);
        let expected = mesh.cluster.groups()[&group].generation;
        let new = NewRollout {
            group,
            release,
            expected_generation: expected,
            direction: RolloutDirection::Back,
            person: String::new(),
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        };
        let deploy = || ClusterCommand::CreateRollout(new.clone());
        for other in [ci("other", "web"), ci(&service, "db")] {
            assert!(matches!(
                mesh.submit_as(2, Some(&other), deploy()),
                Err(CommandRejection::MissingRight { .. })
            ));
        }
        let ci = ci(&service, "web");
        for order in [mesh.set_cap("2"), maintenance_of(3)] {
            assert!(matches!(
                mesh.submit_as(2, Some(&ci), order),
                Err(CommandRejection::MissingRight { .. })
            ));
        }
        assert_eq!(mesh.submit_as(2, Some(&ci), deploy()), Ok(()));
    }

    #[test]
    fn revoked_expired_and_foreign_keys_are_rejected() {
        let mut mesh = TestCluster::new(8, "1");
        let all = operator(Scope::All);
        let order = mesh.set_cap("2");
        let late =
            mesh.cluster.check_author(UnixTime(101), node(2), Some(all.credential()), &order);
        assert_eq!(late, Err(CommandRejection::ExpiredOperator("bob".parse().unwrap())));
        let (root, _) = test_signer();
        let credential = SignedCredential::issue(&root, &all.credential().revocation());
        mesh.submit_as(
            3,
            None,
            ClusterCommand::SetCredential { credential, person: String::new() },
        )
        .unwrap();
        let refused = mesh.submit_as(2, Some(&all), order.clone());
        assert_eq!(refused, Err(CommandRejection::RevokedOperator("bob".parse().unwrap())));
        let (foreign, ann) = (MeshId(key(77).public()), "ann".parse().unwrap());
        let foreigner = Signer::issue(&key(77), key(78), ann, Rights::all(), None);
        assert!(matches!(
            mesh.submit_as(2, Some(&foreigner), order.clone()),
            Err(CommandRejection::Malformed(_))
        ));
        let author = CommandAuthor { mesh: foreign, key: &key(2), operator: Some(&foreigner) };
        let applied = mesh.apply_signed(SignedCommand::sign(author, 1, LogIndex(1), order));
        assert!(matches!(applied.outcome, Err(CommandRejection::Untrusted(_))), "{applied:?}");
        assert_eq!(mesh.cap(), "1");
    }

    #[test]
    fn replayed_command_changes_nothing_however_late() {
        let mut mesh = TestCluster::new(8, "1");
        let all = operator(Scope::All);
        let first = mesh.sign(2, Some(&all), mesh.set_cap("2"));
        assert!(mesh.apply_signed(first.clone()).outcome.is_ok());
        for number in 0..300 {
            let cap = if number % 2 == 0 { "3" } else { "1" };
            mesh.submit_as(2, Some(&all), mesh.set_cap(cap)).unwrap();
            let copy = mesh.apply_signed(first.clone()).outcome;
            assert!(copy.is_ok() == (number < 255), "{number}: {copy:?}");
            assert_eq!(mesh.cap(), cap);
        }
    }

    #[test]
    fn only_an_operator_may_ignore_a_freeze_window() {
        let mesh = TestCluster::new(2, "1");
        let urgent =
            NewRollout { direction: RolloutDirection::Urgent, ..mesh.rollback(mesh.new_release) };
        let command = ClusterCommand::CreateRollout(urgent);
        assert_eq!(command.required_role(node(1)), RequiredRole::Operator(Some(&mesh.group)));
    }

    #[test]
    fn rejected_commands_do_not_evict_accepted_ones_from_audit_log() {
        let (mut mesh, all) = (TestCluster::new(8, "1"), operator(Scope::All));
        mesh.submit_as(2, Some(&all), mesh.set_cap("2")).unwrap();
        let order = mesh.cluster.applied();
        for _ in 0..baton_base::limits::AUDIT_ENTRIES {
            mesh.submit_as(2, Some(&all), mesh.set_cap("0")).unwrap_err();
        }
        assert!(mesh.cluster.audit().tail().any(|entry| entry.index == order));
    }

    #[test]
    fn repeated_command_gets_the_same_result() {
        let mut mesh = TestCluster::new(8, "1");
        let (group, release) = (mesh.group.clone(), mesh.new_release);
        mesh.complete();
        let expected = mesh.cluster.groups()[&group].generation;
        let new = NewRollout {
            group,
            release,
            expected_generation: expected,
            direction: RolloutDirection::Back,
            person: String::new(),
            skips_error_guard: false,
            allow_downtime: false,
            canary: None,
        };
        let all = operator(Scope::All);
        let signed = mesh.sign(2, Some(&all), ClusterCommand::CreateRollout(new));
        let first = mesh.apply_signed(signed.clone()).outcome;
        assert!(first.is_ok());
        assert_eq!(mesh.apply_signed(signed).outcome.unwrap()[..1], first.unwrap()[..1]);
    }
}
