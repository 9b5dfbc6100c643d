//! Query for the user data that a server holds, which is sent before the server is removed from the
//! mesh.

use std::time::Duration;

use baton_base::id::{NodeId, NodeName};

use crate::driver::NodeHandle;
use crate::monitor::query::NodeQuery;
use baton_api::view::ServerData;
use baton_files::image::ImageSettings;

/// The server may have to wait for a container engine.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The response is not trusted: the server may be getting removed because it was compromised.
const PATHS_MAX: usize = 100;

/// Queries a server. If it is unreachable, returns the paths that its groups
/// are defined to keep. Returns `None` if there is no such server.
pub(crate) async fn fetch(node: &NodeHandle, name: NodeName) -> Option<ServerData> {
    let id_lookup = node.inspect(move |state, _| {
        state.cluster().members().iter().find(|(_, it)| it.name == name).map(|(id, _)| *id)
    });
    let id = id_lookup.await??;
    Some(match node.ask::<Vec<String>>(id, &NodeQuery::DataPaths, QUERY_TIMEOUT).await {
        Some(paths) => {
            ServerData { has_answered: true, places: paths.into_iter().take(PATHS_MAX).collect() }
        }
        None => ServerData { has_answered: false, places: expected_paths(node, id).await? },
    })
}

async fn expected_paths(node: &NodeHandle, id: NodeId) -> Option<Vec<String>> {
    let groups = node.inspect(move |state, _| {
        let server_groups =
            state.cluster().groups().iter().filter(|(_, it)| it.members.contains_key(&id));
        Vec::from_iter(
            server_groups
                .map(|(name, group)| (name.clone(), group.document.keys.clone(), group.stable)),
        )
    });
    let (groups, store) = (groups.await?, node.store());
    let paths = tokio::task::spawn_blocking(move || {
        let mut paths = Vec::new();
        for (group, layout, release) in groups {
            let image = release
                .and_then(|release_id| ImageSettings::load(&store.tree(release_id).ok()?).ok())
                .unwrap_or_default();
            let volumes = image.volumes().into_iter().map(|it| it.display().to_string());
            let has_home = release.is_some() && layout.port.is_some() && layout.kind.is_none();
            let home =
                has_home.then(|| baton_service::home::default_path(&group).display().to_string());
            paths.extend(
                layout
                    .persist
                    .into_iter()
                    .chain(volumes)
                    .chain(home)
                    .map(|it| format!("{it} ({group})")),
            );
        }
        paths
    });
    paths.await.ok()
}
