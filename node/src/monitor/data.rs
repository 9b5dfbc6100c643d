//! Question which data of users a server holds, before that server is taken out of the mesh.

use std::time::Duration;

use baton_base::id::{NodeId, NodeName};

use crate::driver::NodeHandle;
use crate::monitor::query::Query;
use baton_api::view::ServerData;
use baton_files::image::Places;

/// Time limit for an answer, which may need one of an engine.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);

/// Places of an answer that are kept. The server may be removed because somebody has broken into it.
const PLACES_MAX: usize = 100;

/// Asks a server. For one that is silent, or has an older baton, returns the paths that its groups keep. `None` if there is no such server.
pub(crate) async fn of(node: &NodeHandle, name: NodeName) -> Option<ServerData> {
    let found = node.look(move |this, _| {
        this.cluster().members().iter().find(|(_, it)| it.name == name).map(|(id, _)| *id)
    });
    let id = found.await??;
    let answer = node.ask(id, Query::Data.encode(), ANSWERS_WITHIN).await;
    Some(match answer.and_then(|it| serde_json::from_slice::<Vec<String>>(&it).ok()) {
        Some(places) => {
            ServerData { has_answered: true, places: places.into_iter().take(PLACES_MAX).collect() }
        }
        None => ServerData { has_answered: false, places: expected(node, id).await? },
    })
}

async fn expected(node: &NodeHandle, id: NodeId) -> Option<Vec<String>> {
    let groups = node.look(move |this, _| {
        let own = this.cluster().groups().iter().filter(|(_, it)| it.members.contains_key(&id));
        Vec::from_iter(own.map(|(name, it)| {
            (name.clone(), it.settings.definition.clone().unwrap_or_default().layout, it.stable)
        }))
    });
    let (groups, store) = (groups.await?, node.store());
    let places = tokio::task::spawn_blocking(move || {
        let mut places = Vec::new();
        for (group, layout, release) in groups {
            let image =
                release.and_then(|it| Places::of(&store.tree(it).ok()?).ok()).unwrap_or_default();
            let volumes = image.volumes().into_iter().map(|it| it.display().to_string());
            let has_home = release.is_some() && layout.port.is_some() && layout.kind.is_none();
            let home = has_home.then(|| baton_service::home::usual(&group).display().to_string());
            places.extend(
                layout
                    .persist
                    .into_iter()
                    .chain(volumes)
                    .chain(home)
                    .map(|it| format!("{it} ({group})")),
            );
        }
        places
    });
    places.await.ok()
}
