//! Question for the output of a service, from one server to another.

use std::sync::Arc;
use std::time::Duration;

use baton_base::id::{GroupName, NodeId, NodeName};
use baton_protocol::node::Node;
use baton_rollout::cluster::log_access::LogAccessPass;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

use crate::driver::{NodeHandle, QueryReply};
use crate::monitor::query::Query;
use baton_api::output::{OutputPage, OutputQuery};
use baton_api::problem::{Problem, ProblemKind};
use baton_host::clock;
use baton_host::config::Config;
use baton_service::output;

/// Pages that a server reads at once.
pub(super) const READS_MAX: usize = 8;

/// Time limit for a page, beyond that of the reading.
const ANSWERS_WITHIN: Duration = Duration::from_secs(8);

/// Question for a page.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Question {
    output_of: GroupName,
    query: OutputQuery,
    pass: Option<LogAccessPass>,
}

#[derive(Serialize, Deserialize)]
enum Answer {
    Page(OutputPage),
    Forbidden(String),
    Failed(String),
    Busy,
}

impl Question {
    /// Answers the server `from`. Whoever can use a server's own socket may read its own services.
    pub(super) fn answer(
        self,
        from: NodeId,
        this: &Node,
        config: Arc<Config>,
        reads: &Arc<Semaphore>,
    ) -> QueryReply {
        let Self { output_of: group, query, pass } = self;
        let encoded = |answer: Answer| serde_json::to_vec(&answer).unwrap_or_default();
        if from != this.id()
            && let Err(refusal) =
                this.cluster().check_log_access(clock::wall(), from, &group, pass.as_ref())
        {
            return QueryReply::Now(encoded(Answer::Forbidden(baton_api::with_todays_names(
                refusal,
            ))));
        }
        let Ok(place) = Arc::clone(reads).try_acquire_owned() else {
            return QueryReply::Now(encoded(Answer::Busy));
        };
        let read = tokio::task::spawn_blocking(move || {
            let _place = place;
            encoded(output::read(&config, &group, &query).map_or_else(Answer::Failed, Answer::Page))
        });
        QueryReply::Later(Box::pin(async move { read.await.unwrap_or_default() }))
    }
}

/// Asks a server, which may be this one, for a page. Without the `pass` of a key from outside, this server's own key signs one.
pub(crate) async fn page(
    handle: &NodeHandle,
    server: NodeName,
    group: GroupName,
    query: OutputQuery,
    pass: Option<LogAccessPass>,
) -> Result<OutputPage, Problem> {
    output::check(&query).map_err(Problem::refused)?;
    let name = server.clone();
    let asked = handle.look(move |this, _| {
        let (node, _) = this.cluster().members().iter().find(|(_, it)| it.name == name)?;
        let own = || Some(LogAccessPass::sign(this.config().operator.as_ref()?, this.id(), &group));
        let pass = pass.or_else(own);
        Some((*node, Question { output_of: group, query, pass }))
    });
    let asked = asked.await.ok_or_else(|| Problem::busy("the node is shutting down"))?;
    let (node, question) =
        asked.ok_or_else(|| Problem::unknown(format!("there is no server {server}")))?;
    let question = Query::Output(question).encode();
    let answer = handle.ask(node, question, ANSWERS_WITHIN).await;
    let answer = answer.ok_or_else(|| Problem::busy(format!("{server} does not answer")))?;
    match serde_json::from_slice(&answer) {
        Ok(Answer::Page(page)) => Ok(page),
        Ok(Answer::Forbidden(why)) => Err(Problem::new(
            ProblemKind::Forbidden,
            format!("{server} shows its lines only to a key that may manage the group: {why}"),
        )),
        Ok(Answer::Failed(why)) => Err(Problem::refused(format!("{server}: {why}"))),
        Ok(Answer::Busy) => {
            Err(Problem::busy(format!("{server} has {READS_MAX} readers at the moment")))
        }
        Err(_) => Err(Problem::refused(format!(
            "{server} runs an older baton, which sends no lines through the mesh"
        ))),
    }
}
