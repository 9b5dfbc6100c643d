//! Rights to give commands. A server may give commands about itself, and voters may give the leader's decisions. All other
//! commands are orders, which need the signature of an operator.

use crate::fleet::Fleet;
use crate::fleet::balancers::BalancerCommand;
use crate::fleet::command::{Command, Direction, NewRollout};
use crate::fleet::departure::Departure;
use crate::fleet::document::replacement::Replacement;
use crate::fleet::event::Refusal;
use crate::fleet::job::JobCommand;
use crate::fleet::level::Rise;
use crate::fleet::ownership::Steering;
use crate::fleet::removed_group::GroupRemoval;
use crate::fleet::roster::Member;
use crate::fleet::settings::SettingsCommand;
use crate::fleet::settings::newcomers::{Parity, ParityReport};
use baton_base::id::{GroupName, NodeId};
use baton_base::mutant::{self, Mutant};
use baton_base::time::UnixTime;
use baton_mesh::trust::credential::Credential;
use baton_mesh::trust::credential::Scope;

/// Author who may give a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Authority<'a> {
    /// Any member, for commands about itself and for data that another key has signed.
    Member,
    /// Voter, for decisions of the leader.
    Voter,
    /// Operator for this group; `None` stands for all groups.
    Operator(Option<&'a GroupName>),
    /// Operator for the group of this rollout, or one who may only deploy releases of its service.
    Deployer(&'a NewRollout),
    /// Operator for the group, or the key that has ordered the rollout.
    Owner(Steering<'a>),
    /// Operator for this group who may also release its service, because a variable can run code.
    Releaser(&'a GroupName),
    /// Key with all rights, because nginx reads its lines as root.
    AllRights,
    /// Operator with the right for each field that the order changes.
    Editor(&'a Replacement),
}

impl Command {
    /// Returns whether this command needs an operator if the node `by` gives it.
    pub fn is_order(&self, by: NodeId) -> bool {
        !matches!(self.authority(by), Authority::Member | Authority::Voter)
    }

    /// Returns who may give this command, if it comes from the node `by`.
    pub fn authority(&self, by: NodeId) -> Authority<'_> {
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
            | Self::TakeOver { .. } => Authority::Member,
            // A server may take itself out of service, within the cap.
            Self::Restart { only: Some(node), .. }
            | Self::RequestMaintenance { node, .. }
            | Self::ReportWork { node, .. }
                if *node == by =>
            {
                Authority::Member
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
                | SettingsCommand::Parity(ParityReport { parity: Parity::Needed(()), .. }),
            )
            | Self::Job(_) => Authority::Voter,
            Self::Settings(SettingsCommand::Suspend(order)) => {
                Authority::Operator(Some(&order.group))
            }
            Self::Settings(SettingsCommand::Change(change)) => Authority::Releaser(&change.group),
            Self::Settings(SettingsCommand::Replace(order)) => Authority::Editor(order),
            Self::Settings(SettingsCommand::Lines(_)) => Authority::AllRights,
            Self::Settings(SettingsCommand::Parity(report))
                if report.node == by && report.parity != Parity::Waived =>
            {
                Authority::Member
            }
            Self::Settings(SettingsCommand::Parity(report)) => {
                Authority::Operator(Some(&report.group))
            }
            // Otherwise an operator of one group could run code on the servers of all others.
            Self::Settings(SettingsCommand::Define(order)) => {
                Authority::Operator(Some(&order.group).filter(|_| !order.added.names_servers()))
            }
            Self::LimitRollback(order) => Authority::Operator(Some(&order.group)),
            Self::RaiseLevel(Rise { person: None, .. }) => Authority::Voter,
            Self::Steer { group, rollout, stage, order, .. } => Authority::Owner(Steering {
                group,
                rollout: *rollout,
                stage: *stage,
                order: *order,
            }),
            Self::SetGroup { group, .. }
            | Self::Restart { group, .. }
            | Self::RemoveGroup(GroupRemoval::Order { group, .. })
            | Self::Quarantine { group, .. }
            | Self::Balancers(BalancerCommand::Forget { group, .. })
            | Self::SettleTask { group, .. } => Authority::Operator(Some(group)),
            Self::CreateRollout(new)
                if new.direction == Direction::Urgent || new.allow_downtime =>
            {
                Authority::Operator(Some(&new.group))
            }
            Self::CreateRollout(new) => Authority::Deployer(new),
            Self::Override { .. }
            | Self::RaiseLevel(_)
            | Self::Remove { .. }
            | Self::Balancers(BalancerCommand::Off { .. })
            | Self::Depart(Departure::Dismiss { .. })
            | Self::WithdrawToken { .. }
            | Self::ExtendRights { .. }
            | Self::RequestMaintenance { .. }
            | Self::ReportWork { .. } => Authority::Operator(None),
        }
    }
}

impl Member {
    /// Checks that the member may take part in the group that its command names.
    fn check_rights(&self, fleet: &Fleet, command: &Command) -> Result<(), Refusal> {
        let (group, scope, option) = match command {
            Command::JoinGroup { group, .. } => (group, &self.rights.groups, "group"),
            // Such an nginx speaks only for its own server.
            Command::WatchBalancer { group, on: true, .. }
                if fleet.groups.get(group).is_some_and(|it| it.behind().is_some()) =>
            {
                (group, &self.rights.groups, "group")
            }
            Command::WatchBalancer { group, on: true, .. } => {
                (group, &self.rights.balancers, "balancer")
            }
            _ => return Ok(()),
        };
        if self.has_left {
            return Err(Refusal::NotMember);
        }
        if scope.contains(group) {
            return Ok(());
        }
        let (server, option) = (self.name.clone(), format!("--{option} {group}"));
        Err(Refusal::GroupNotAllowed { server, option })
    }
}

impl Fleet {
    /// Checks that the author may give a command, by the newest credential of the operator.
    ///
    /// # Errors
    /// The author may not give it.
    pub fn check_author(
        &self,
        now: UnixTime,
        by: NodeId,
        operator: Option<&Credential>,
        command: &Command,
    ) -> Result<(), Refusal> {
        let member = self.members.get(&by).ok_or(Refusal::NotMember)?;
        match command.authority(by) {
            Authority::Member => member.check_rights(self, command),
            Authority::Voter if self.votes(by) => Ok(()),
            Authority::Voter => Err(Refusal::NotVoter),
            _ if mutant::active(Mutant::OrderByAnybody) => Ok(()),
            Authority::Operator(group) => self.check_operator(now, operator, group),
            Authority::Deployer(new) => self.check_deployer(now, operator, new),
            Authority::Owner(steering) => self.check_owner(now, operator, steering),
            Authority::Releaser(group) => self.check_releaser(now, operator, group),
            Authority::Editor(order) => self.check_editor(now, operator, order),
            Authority::AllRights => self.check_all_rights(now, operator),
        }
    }

    /// Checks that the key of an order has all rights.
    pub fn check_all_rights(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
    ) -> Result<(), Refusal> {
        let option = "--all-groups --all-services".to_owned();
        let operator = operator.ok_or_else(|| Refusal::NoOperator(option.clone()))?;
        let Credential { name: key, rights, .. } = self.credentials.newest(operator);
        if rights.groups != Scope::All || rights.services != Scope::All {
            return Err(Refusal::OtherGroup {
                key: key.clone(),
                rights: rights.to_string(),
                option,
            });
        }
        self.check_operator(now, Some(operator), None)
    }

    /// Checks that the key of an order may manage a group, and release its code.
    pub fn check_releaser(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        name: &GroupName,
    ) -> Result<(), Refusal> {
        let service = self.groups.get(name).and_then(|it| it.service.as_ref());
        let of_service =
            service.map_or_else(|| "--all-services".to_owned(), |it| format!("--service {it}"));
        let option = format!("--group {name} {of_service}");
        let operator = operator.ok_or_else(|| Refusal::NoOperator(option.clone()))?;
        let Credential { name: key, rights, .. } = self.credentials.newest(operator);
        // The first release of a group may be of any service.
        let may_release =
            service.map_or(!rights.services.is_empty(), |it| rights.services.contains(it));
        match self.check_operator(now, Some(operator), Some(name)) {
            Ok(()) if may_release || mutant::active(Mutant::VariablesByAnyOperator) => Ok(()),
            Ok(()) | Err(Refusal::OtherGroup { .. }) => {
                Err(Refusal::OtherGroup { key: key.clone(), rights: rights.to_string(), option })
            }
            refused => refused,
        }
    }

    fn check_deployer(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        new: &NewRollout,
    ) -> Result<(), Refusal> {
        let release = self.releases.get(&new.release);
        let rights = operator.map(|credential| &self.credentials.newest(credential).rights);
        let only_deploys = release.zip(rights).is_some_and(|(release, rights)| {
            rights.may_deploy(&release.header.service, &new.group)
        });
        match self.check_operator(now, operator, Some(&new.group)) {
            Err(Refusal::OtherGroup { .. }) if only_deploys => Ok(()),
            result => result,
        }
    }

    /// Checks that an operator may give orders about a group; `None` stands for all groups.
    ///
    /// # Errors
    /// There is no operator, or not with this right.
    pub fn check_operator(
        &self,
        now: UnixTime,
        operator: Option<&Credential>,
        group: Option<&GroupName>,
    ) -> Result<(), Refusal> {
        let option =
            group.map_or_else(|| "--all-groups".to_owned(), |name| format!("--group {name}"));
        let operator = operator.map(|credential| self.credentials.newest(credential));
        let operator = operator.ok_or_else(|| Refusal::NoOperator(option.clone()))?;
        if operator.is_revoked() {
            return Err(Refusal::RevokedOperator(operator.name.clone()));
        }
        if operator.is_expired_at(now) {
            return Err(Refusal::ExpiredOperator(operator.name.clone()));
        }
        if !operator.rights.groups.covers(group) {
            let (key, rights) = (operator.name.clone(), operator.rights.to_string());
            return Err(Refusal::OtherGroup { key, rights, option });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fleet::command::Order;
    use crate::fleet::permit::PermitKind;
    use crate::fleet::policy::PolicyChange;
    use crate::fleet::signed_command::{Author, SignedCommand};
    use crate::fleet::tests::test_signer;
    use crate::fleet::tests::{Mesh, key, node};
    use baton_base::id::{LogIndex, MeshId};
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

    impl Mesh {
        fn sign(&self, by: u8, operator: Option<&Signer>, command: Command) -> SignedCommand {
            let (mesh, _) = self.fleet.mesh().unwrap();
            let key = key(by);
            let author = Author { mesh, key: &key, operator };
            SignedCommand::sign(author, 1, self.fleet.applied(), command)
        }

        fn give(
            &mut self,
            by: u8,
            operator: Option<&Signer>,
            command: Command,
        ) -> Result<(), Refusal> {
            let signed = self.sign(by, operator, command);
            self.put(signed).outcome.map(drop)
        }

        fn set_cap(&self, cap: &str) -> Command {
            let max_unavailable = Some(cap.parse().unwrap());
            let change = PolicyChange { max_unavailable, ..PolicyChange::default() };
            Command::SetGroup { group: self.group.clone(), change, person: String::new() }
        }

        fn cap(&self) -> String {
            self.fleet.groups()[&self.group].policy.max_unavailable.to_string()
        }
    }

    fn maintenance_of(number: u8) -> Command {
        let (node, work, person) = (node(number), "reboot".to_owned(), String::new());
        Command::RequestMaintenance { node, work, person, ends_boot: None, kind: None }
    }

    #[test]
    fn a_server_without_an_operators_key_speaks_only_for_itself() {
        let mut mesh = Mesh::new(8, "1");
        let (group, person) = (mesh.group.clone(), String::new());
        let (rollout, stage, order) = (mesh.rollout, 0, Order::Abort);
        let steer = Command::Steer { group: group.clone(), rollout, stage, order, person };
        let orders = [mesh.set_cap("2"), steer, maintenance_of(3)];
        for order in orders {
            assert!(matches!(mesh.give(2, None, order), Err(Refusal::NoOperator(_))));
        }
        assert_eq!(mesh.give(2, None, maintenance_of(2)), Ok(()));
        let decision = Command::Decide(mesh.decision());
        assert_eq!(mesh.give(2, None, decision.clone()), Err(Refusal::NotVoter));
        assert_eq!(mesh.give(1, None, decision), Ok(()));
        assert_eq!(mesh.give(9, None, maintenance_of(9)), Err(Refusal::NotMember));
    }

    #[test]
    fn a_server_that_restarts_itself_takes_over_no_step_of_another_one() {
        let mut mesh = Mesh::new(8, "1");
        mesh.grant(&[1], PermitKind::Restart, &[]).unwrap();
        mesh.begin(1).unwrap();
        mesh.steer(Order::Abort).unwrap();
        let before = mesh.fleet.permits().clone();
        let (group, person) = (mesh.group.clone(), String::new());
        let expected = mesh.fleet.groups()[&group].generation;
        let restart = |only| Command::Restart {
            group: group.clone(),
            expected,
            person: person.clone(),
            only: Some(node(only)),
        };
        assert!(matches!(mesh.give(2, None, restart(2)), Err(Refusal::Order(_))));
        assert_eq!(*mesh.fleet.permits(), before);
        assert_eq!(mesh.give(1, None, restart(1)), Ok(()));
    }

    #[test]
    fn an_operator_gives_orders_about_the_groups_of_the_key() {
        let mut mesh = Mesh::new(8, "1");
        let web = operator(only("web"));
        assert_eq!(mesh.give(2, Some(&web), mesh.set_cap("2")), Ok(()));
        // A whole server may be in any group.
        let refused = mesh.give(2, Some(&web), maintenance_of(3)).unwrap_err().to_string();
        assert!(refused.contains("baton credential new NAME --all-groups"), "{refused}");
        let db = operator(only("db"));
        let refused = mesh.give(2, Some(&db), mesh.set_cap("3")).unwrap_err().to_string();
        assert!(refused.contains("bob of this server may sign orders about db"), "{refused}");
        assert!(refused.contains("baton credential new NAME --group web"), "{refused}");
        assert_eq!(mesh.give(2, Some(&operator(Scope::All)), maintenance_of(3)), Ok(()));
        assert_eq!(mesh.cap(), "2");
    }

    /// A CI system has such a key. Whoever steals it must not change the cap, for example.
    #[test]
    fn a_key_for_deployments_deploys_its_service_to_its_group_and_does_nothing_else() {
        let mut mesh = Mesh::new(8, "1");
        mesh.complete();
        let (root, _) = test_signer();
        let ci = |service: &str, group| {
            let services = Scope::Only([service.parse().unwrap()].into());
            appoint(&root, Rights::deployer(services, only(group)))
        };
        let service = mesh.fleet.releases()[&mesh.new].header.service.to_string();
        let (group, release) = (mesh.group.clone(), mesh.new);
        let expected = mesh.fleet.groups()[&group].generation;
        let new = NewRollout {
            group,
            release,
            expected,
            direction: Direction::Back,
            person: String::new(),
            skips_guard: false,
            allow_downtime: false,
        };
        let deploy = || Command::CreateRollout(new.clone());
        for other in [ci("other", "web"), ci(&service, "db")] {
            assert!(matches!(
                mesh.give(2, Some(&other), deploy()),
                Err(Refusal::OtherGroup { .. })
            ));
        }
        let ci = ci(&service, "web");
        for order in [mesh.set_cap("2"), maintenance_of(3)] {
            assert!(matches!(mesh.give(2, Some(&ci), order), Err(Refusal::OtherGroup { .. })));
        }
        assert_eq!(mesh.give(2, Some(&ci), deploy()), Ok(()));
    }

    #[test]
    fn a_revoked_or_expired_key_and_one_of_another_mesh_give_no_orders() {
        let mut mesh = Mesh::new(8, "1");
        let all = operator(Scope::All);
        let order = mesh.set_cap("2");
        let late = mesh.fleet.check_author(UnixTime(101), node(2), Some(all.credential()), &order);
        assert_eq!(late, Err(Refusal::ExpiredOperator("bob".parse().unwrap())));
        let (root, _) = test_signer();
        let credential = SignedCredential::issue(&root, &all.credential().revocation());
        mesh.give(3, None, Command::SetCredential { credential, person: String::new() }).unwrap();
        let refused = mesh.give(2, Some(&all), order.clone());
        assert_eq!(refused, Err(Refusal::RevokedOperator("bob".parse().unwrap())));
        let (foreign, ann) = (MeshId(key(77).public()), "ann".parse().unwrap());
        let foreigner = Signer::issue(&key(77), key(78), ann, Rights::all(), None);
        assert!(matches!(
            mesh.give(2, Some(&foreigner), order.clone()),
            Err(Refusal::Malformed(_))
        ));
        let author = Author { mesh: foreign, key: &key(2), operator: Some(&foreigner) };
        let applied = mesh.put(SignedCommand::sign(author, 1, LogIndex(1), order));
        assert!(matches!(applied.outcome, Err(Refusal::Untrusted(_))), "{applied:?}");
        assert_eq!(mesh.cap(), "1");
    }

    #[test]
    fn a_copy_of_an_order_changes_nothing_however_late_it_comes() {
        let mut mesh = Mesh::new(8, "1");
        let all = operator(Scope::All);
        let first = mesh.sign(2, Some(&all), mesh.set_cap("2"));
        assert!(mesh.put(first.clone()).outcome.is_ok());
        for number in 0..300 {
            let cap = if number % 2 == 0 { "3" } else { "1" };
            mesh.give(2, Some(&all), mesh.set_cap(cap)).unwrap();
            let copy = mesh.put(first.clone()).outcome;
            assert!(copy.is_ok() == (number < 255), "{number}: {copy:?}");
            assert_eq!(mesh.cap(), cap);
        }
    }

    #[test]
    fn only_an_operator_may_ignore_a_freeze_window() {
        let mesh = Mesh::new(2, "1");
        let urgent = NewRollout { direction: Direction::Urgent, ..mesh.rollback(mesh.new) };
        let command = Command::CreateRollout(urgent);
        assert_eq!(command.authority(node(1)), Authority::Operator(Some(&mesh.group)));
    }

    #[test]
    fn refused_orders_push_no_other_order_out_of_the_audit_log() {
        let (mut mesh, all) = (Mesh::new(8, "1"), operator(Scope::All));
        mesh.give(2, Some(&all), mesh.set_cap("2")).unwrap();
        let order = mesh.fleet.applied();
        for _ in 0..baton_base::limits::AUDIT_ENTRIES {
            mesh.give(2, Some(&all), mesh.set_cap("0")).unwrap_err();
        }
        assert!(mesh.fleet.audit().tail().any(|entry| entry.index == order));
    }

    #[test]
    fn a_repeated_order_gets_the_same_answer() {
        let mut mesh = Mesh::new(8, "1");
        let (group, release) = (mesh.group.clone(), mesh.new);
        mesh.complete();
        let expected = mesh.fleet.groups()[&group].generation;
        let new = NewRollout {
            group,
            release,
            expected,
            direction: Direction::Back,
            person: String::new(),
            skips_guard: false,
            allow_downtime: false,
        };
        let all = operator(Scope::All);
        let signed = mesh.sign(2, Some(&all), Command::CreateRollout(new));
        let first = mesh.put(signed.clone()).outcome;
        assert!(first.is_ok());
        assert_eq!(mesh.put(signed).outcome.unwrap()[..1], first.unwrap()[..1]);
    }
}
