//! Question whether the servers of a plan can run its release.

use std::collections::BTreeMap;
use std::time::Duration;

use baton_protocol::id::GroupName;
use futures::future::join_all;

use crate::driver::NodeHandle;
use baton_api::view::Plan;
use baton_service::fitness::{Fitness, Needs};

/// Beginning of the question. The name of the group follows.
const QUESTION: &str = "fitness ";

/// Time limit for an answer, which takes some small files to read.
const ANSWERS_WITHIN: Duration = Duration::from_secs(2);

/// Returns the group that a question is about, if it is this one.
pub(super) fn group_in(question: &[u8]) -> Option<GroupName> {
    str::from_utf8(question).ok()?.strip_prefix(QUESTION)?.parse().ok()
}

/// Adds what the servers that would start the release say. One that is silent, or has an older baton, says nothing.
pub(crate) async fn add_to(plan: &mut Plan, node: &NodeHandle, needs: &Needs) {
    let names = [plan.installs.clone(), plan.restarts.clone()].concat();
    let asked = node.look(move |this, _| {
        let members = this.fleet().members().iter().map(|(id, it)| (*id, it.name.to_string()));
        Vec::from_iter(members.filter(|(_, name)| names.contains(name)))
    });
    let question = format!("{QUESTION}{}", plan.group).into_bytes();
    let answers = asked.await.unwrap_or_default().into_iter().map(async |(id, name)| {
        let answer = node.ask(id, question.clone(), ANSWERS_WITHIN).await?;
        Some((name, serde_json::from_slice::<Fitness>(&answer).ok()?))
    });
    let answers = BTreeMap::from_iter(join_all(answers).await.into_iter().flatten());
    let level = node.look(|this, _| this.fleet().level()).await.unwrap_or_default();
    let lost = Vec::from_iter(
        answers
            .iter()
            .filter_map(|(name, it)| Some((name, it.lost_data(needs, &plan.group, level)?))),
    );
    plan.lost_data = Plan::by_text(lost.iter().map(|(name, text)| (*name, text)));
    plan.unfit =
        answers.iter().filter_map(|(name, it)| Some((name.clone(), it.obstacle(needs)?))).collect();
    let problems =
        answers.iter().flat_map(|(name, it)| it.variables.iter().map(move |it| (name, &it.text)));
    plan.variables =
        Plan::by_text(problems.filter(|(name, text)| plan.unfit.get(*name) != Some(*text)));
}
