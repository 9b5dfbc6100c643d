//! Question whether servers have what a release needs.

use std::collections::BTreeSet;
use std::time::Duration;

use baton_base::collect::CollectTree as _;
use baton_base::id::{GroupName, NodeId};
use futures::future::join_all;
use serde::{Deserialize, Serialize};

use crate::driver::NodeHandle;
use crate::monitor::query::Query;
use baton_api::needs::{Demands, Lacking};
use baton_api::view::Plan;
use baton_service::needs::demands;
use baton_service::needs::lacks::Lacks;

/// Time limit for an answer, for which a server starts a few programs.
const ANSWERS_WITHIN: Duration = Duration::from_secs(8);

/// Question to one server.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    needs: Demands,
}

impl Question {
    pub(super) async fn answer(self) -> Vec<u8> {
        serde_json::to_vec(&Lacks::here("the release", &self.needs).await).unwrap_or_default()
    }
}

/// Returns the needs of the release that a group runs, as far as this node has its files.
pub(crate) async fn of_group(node: &NodeHandle, group: GroupName) -> Option<Demands> {
    let release = node.look(move |this, _| this.cluster().groups().get(&group)?.stable).await??;
    let store = node.store();
    let read = move || {
        Some(demands::of_release(
            store.manifest(release).ok()?.service()?,
            &store.tree(release).ok()?,
        ))
    };
    tokio::task::spawn_blocking(read).await.ok()?
}

/// Asks the servers with these names. The others of the group only tell their versions.
pub(crate) async fn ask(
    node: &NodeHandle,
    group: GroupName,
    names: BTreeSet<String>,
    needs: Demands,
) -> Lacking {
    let wanted = names.clone();
    let servers = node.look(move |this, _| {
        let is_in = |id: &NodeId| {
            this.cluster().groups().get(&group).is_some_and(|it| it.members.contains_key(id))
        };
        let all = this.cluster().members().iter().map(|(id, it)| (*id, it.name.to_string()));
        Vec::from_iter(all.filter(|(id, name)| wanted.contains(name) || is_in(id)))
    });
    let servers = servers.await.filter(|_| needs != Demands::default()).unwrap_or_default();
    let question = Query::Needs(Question { needs }).encode();
    let mut asked = Vec::new();
    for (id, name) in servers {
        let answer = node.ask(id, question.clone(), ANSWERS_WITHIN);
        asked.push(
            async move { Some((name, serde_json::from_slice::<Lacks>(&answer.await?).ok()?)) },
        );
    }
    let answers = join_all(asked).await.into_iter().flatten().collect_map();
    let named = || answers.iter().filter(|(name, _)| names.contains(*name));
    let mut doubts =
        Plan::by_text(named().flat_map(|(name, it)| it.doubts.iter().map(move |it| (name, it))));
    for program in answers.values().flat_map(|it| it.versions.keys()).collect_set() {
        let versions = Plan::by_text(
            answers.iter().filter_map(|(name, it)| Some((name, it.versions.get(program)?))),
        );
        doubts.extend((versions.len() > 1).then(|| {
            format!("the servers have different versions of {program} ({})", versions.join("; "))
        }));
    }
    Lacking {
        missing: named()
            .filter_map(|(name, it)| Some((name.clone(), it.certain.clone()?)))
            .collect_map(),
        doubts,
    }
}
