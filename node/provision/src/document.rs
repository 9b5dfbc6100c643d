//! Changes a group's document on a server, without overwriting what someone else changes meanwhile.

use baton_api::client::ApiClient;
use baton_api::document::{DocumentRequest, DocumentView};
use baton_api::exit::{CommandError, Exit};
use baton_api::wait::retry_while;
use baton_base::id::GroupName;
use baton_document::GroupDocument;

/// Repeats a change, which reads the document anew each time, while it ends in a conflict.
pub async fn retry_conflicts<T, F: Future<Output = Result<T, CommandError>>>(
    change: impl Fn() -> F,
) -> Result<T, CommandError> {
    retry_while(|error: &CommandError| error.exit == Exit::Conflict, change).await
}

/// Applies `edit` to the document. It provisions no server, and does not check that new servers are
/// like the others.
pub async fn edit(
    client: &ApiClient,
    group: &GroupName,
    edit: impl Fn(&mut GroupDocument),
) -> Result<(), CommandError> {
    submit(client, group, |request| edit(&mut request.document)).await
}

/// Lets each balancer check its certificates again.
pub async fn check_certificates(client: &ApiClient, group: &GroupName) -> Result<(), CommandError> {
    submit(client, group, |request| request.checks_certificates = true).await
}

async fn submit(
    client: &ApiClient,
    group: &GroupName,
    edit: impl Fn(&mut DocumentRequest),
) -> Result<(), CommandError> {
    retry_conflicts(|| async {
        let DocumentView { document, generation, .. } = client.document(group).await?;
        let mut request = DocumentRequest {
            dry_run: false,
            as_is: true,
            ..DocumentRequest::preview(document, generation)
        };
        edit(&mut request);
        client.replace_document(group, &request).await.map(drop)
    })
    .await
}
