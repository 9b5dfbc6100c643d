//! Question whether the servers of a group can run a release, and which of the group's settings take effect there.

use std::collections::BTreeMap;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId, ReleaseId};
use baton_base::level::Level;
use futures::future::join_all;

use super::{databases, storage};
use crate::driver::NodeHandle;
use crate::monitor::query::Query;
use baton_api::settings::Effects;
use baton_api::text::{named, overriding};
use baton_api::view::Plan;
use baton_service::effect::{Uses, Wishes};
use baton_service::fitness::{Fitness, Needs};
use baton_service::home;

/// Time limit for an answer, which takes some small files to read.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Group as this node knows it.
struct Known {
    name: GroupName,
    level: Level,
    wishes: Wishes,
    release: Option<ReleaseId>,
    servers: Vec<(NodeId, String)>,
    /// Server in service, if there is just one and a further one would need its files.
    only_server: Option<NodeId>,
}

/// Answers by the names of their servers. One that is silent, or has an older baton, says nothing.
type Answers = BTreeMap<String, Fitness>;

impl Known {
    async fn of(node: &NodeHandle, name: GroupName) -> Option<Self> {
        let known = node.look(move |this, _| {
            let (cluster, group) = (this.cluster(), this.cluster().groups().get(&name)?);
            let servers = group.members.keys().map(|id| (*id, cluster.node_name(*id))).collect();
            let only_server = group
                .counted()
                .next()
                .filter(|_| group.counted().count() == 1 && group.may_share_storage());
            Some(Self {
                only_server,
                name,
                level: cluster.level(),
                wishes: Wishes::of(group),
                release: group.stable,
                servers,
            })
        });
        known.await?
    }

    async fn ask(&self, node: &NodeHandle, is_asked: impl Fn(&String) -> bool) -> Answers {
        let question = Query::Fitness(self.name.clone()).encode();
        let mut answers = Vec::new();
        for (id, name) in
            self.servers.iter().filter(|(_, name)| is_asked(name)).cloned().collect::<Vec<_>>()
        {
            let answer = node.ask(id, question.clone(), ANSWERS_WITHIN);
            answers.push(async move { Some((name, serde_json::from_slice(&answer.await?).ok()?)) });
        }
        join_all(answers).await.into_iter().flatten().collect_map()
    }

    fn lost_data(&self, answers: &Answers, needs: &Needs) -> Vec<String> {
        by_text(answers, |it| Vec::from_iter(it.lost_data(needs, self.name.as_str(), self.level)))
    }

    fn without_effect(&self, answers: &Answers, release: Option<&Uses>) -> Vec<String> {
        by_text(answers, |it| {
            let own = it.own.iter();
            own.flat_map(|it| it.without_effect(self.name.as_str(), &self.wishes, release))
                .collect()
        })
    }

    async fn unshared(&self, node: &NodeHandle) -> storage::Findings {
        storage::check(node, &self.name, &self.servers).await
    }

    /// Says that the service keeps data in its home, of which each server has its own.
    fn unshared_homes(&self, answers: &Answers) -> Option<String> {
        let found = by_text(answers, |fitness| {
            let paths =
                Vec::from_iter(fitness.data.iter().filter(|path| home::is_managed(path)).cloned());
            Vec::from_iter((!paths.is_empty()).then(|| named(&paths)))
        });
        (self.servers.len() > 1 && !self.has_separate_files() && !found.is_empty()).then(|| {
            format!(
                "the service keeps data in its HOME, which baton copies to no other server ({}). Let it use a database or shared storage, \
                 or use one server. If separate files are intended: baton group set {} --separate-files",
                found.join("; "),
                self.name
            )
        })
    }

    fn has_separate_files(&self) -> bool {
        self.wishes.layout.separate_files == Some(true)
    }
}

fn by_text(answers: &Answers, said: impl Fn(&Fitness) -> Vec<String>) -> Vec<String> {
    let said = Vec::from_iter(answers.iter().map(|(name, it)| (name, said(it))));
    Plan::by_text(said.iter().flat_map(|(name, texts)| texts.iter().map(move |it| (*name, it))))
}

/// Asks all servers of a group. Returns `None` if there is no such group.
pub(crate) async fn effects(node: &NodeHandle, group: &GroupName) -> Option<Effects> {
    let known = Known::of(node, group.clone()).await?;
    let unshared = async {
        match known.has_separate_files() {
            true => None,
            false => known.unshared(node).await.in_words(group),
        }
    };
    let local_data = async {
        let found = storage::with_data(node, group, known.only_server?).await?;
        let local = found.into_iter().filter(|kept| !kept.is_remote);
        Some(local.map(|kept| kept.path.display().to_string()).collect())
    };
    let (answers, unshared, local_data) =
        tokio::join!(known.ask(node, |_| true), unshared, local_data);
    let (needs, store, release) = (Needs::default(), node.store(), known.release);
    let read = tokio::task::spawn_blocking(move || {
        Some(Uses::of(store.manifest(release?).ok()?.service()?))
    });
    let uses = read.await.ok().flatten();
    let own_values = by_text(&answers, |it| {
        let keys =
            it.own.iter().flat_map(|it| &it.keys).map(|(key, value)| format!("{key} = {value}"));
        Vec::from_iter(keys.reduce(|all, next| format!("{all}; {next}")))
    });
    let without_effect =
        [known.lost_data(&answers, &needs), known.without_effect(&answers, uses.as_ref())];
    let other_data = by_text(&answers, |fitness| {
        Vec::from_iter((!fitness.data.is_empty()).then(|| named(&fitness.data)))
    });
    let unshared = unshared
        .into_iter()
        .chain(known.unshared_homes(&answers))
        .reduce(|all, next| format!("{all}\n{next}"));
    let overriding = known.wishes.overriding(uses.as_ref());
    Some(Effects {
        own_values,
        without_effect: without_effect.concat(),
        unshared,
        other_data,
        overriding,
        local_data: local_data.unwrap_or_default(),
    })
}

/// Adds what the servers that would start the release say.
pub(crate) async fn add_to(plan: &mut Plan, node: &NodeHandle, needs: &Needs) {
    let Ok(group) = plan.group.parse() else { return };
    let Some(known) = Known::of(node, group).await else { return };
    let names = [plan.installs.clone(), plan.restarts.clone()].concat();
    let lacking = super::needs::ask(
        node,
        known.name.clone(),
        names.iter().cloned().collect_set(),
        needs.demands.clone(),
    );
    let (answers, lacking) =
        tokio::join!(known.ask(node, move |name| names.contains(name)), lacking);
    if known.has_separate_files() {
        plan.own_files.clear();
    } else if !plan.own_files.is_empty() {
        let found = known.unshared(node).await;
        plan.own_files.retain(|it| !found.is_shared(it));
    }
    plan.lost_data = known.lost_data(&answers, needs);
    let replaces_container = |(_, name): &&(NodeId, String)| {
        plan.restarts.contains(name)
            && answers
                .get(name)
                .and_then(|fitness| fitness.own.as_ref())
                .is_some_and(|own| own.has_engine())
    };
    let servers = Vec::from_iter(known.servers.iter().filter(replaces_container).cloned());
    databases::add_to(plan, node, &known.name, servers, needs).await;
    plan.warnings
        .extend(overriding(known.name.as_str(), &known.wishes.overriding(needs.uses.as_ref())));
    plan.without_effect = known.without_effect(&answers, needs.uses.as_ref());
    let obstacle = |fitness: &Fitness| {
        let of_site =
            || fitness.own.as_ref()?.site_obstacle(known.name.as_str(), needs.uses.as_ref()?);
        fitness.obstacle(needs).or_else(of_site)
    };
    plan.unfit =
        answers.iter().filter_map(|(name, it)| Some((name.clone(), obstacle(it)?))).collect_map();
    let problems =
        answers.iter().flat_map(|(name, it)| it.variables.iter().map(move |it| (name, &it.text)));
    plan.variables =
        Plan::by_text(problems.filter(|(name, text)| plan.unfit.get(*name) != Some(*text)));
    plan.warnings.extend(lacking.doubts);
    for (name, missing) in lacking.missing {
        plan.unfit.entry(name).and_modify(|it| *it += &format!("; {missing}")).or_insert(missing);
    }
}
