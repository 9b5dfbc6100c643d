//! `baton group show`: prints the document of a group, with its state as comments.

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::settings::SettingsEffects;
use baton_api::view::GroupView;
use baton_base::id::GroupName;
use baton_document::GroupDocument;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
use crate::options::root_calls::root_calls;
use crate::provision::settings::fetch_group;
use crate::terminal::output::show;
use crate::views::groups::{certificate_lines, effects_lines, groups_table, settings_lines};

#[derive(serde::Serialize)]
struct GroupDetails {
    #[serde(flatten)]
    view: GroupView,
    effects: SettingsEffects,
    document: GroupDocument,
}

root_calls! {
    fn backup_paths(globals, group: GroupName) -> Vec<std::path::PathBuf> {
        Ok(baton_service::directory::persist::backup_paths(&globals.data_dir, &group))
    }
}

pub async fn run(globals: &GlobalOptions, group: Option<GroupName>) -> CommandResult {
    let client = globals.client();
    let group = GroupOption { group }.resolve(&client).await?;
    let (view, effects, document, paths) = tokio::join!(
        fetch_group(globals, &group),
        client.effects(&group),
        client.document(&group),
        backup_paths(globals, group.clone())
    );
    let (view, effects, mut document, paths) =
        (view?, effects.unwrap_or_default(), document?.document, paths?);
    let server = globals.server_name();
    effects.adopted.iter().for_each(|layout| layout.fill_in(&mut document));
    show(
        globals.output,
        &GroupDetails { view, effects, document },
        |GroupDetails { view, effects, document }| {
            let data_lines = paths
                .iter()
                .map(|path| format!("\nusers' data on {server}, for backups: {}", path.display()));
            let state = groups_table(std::slice::from_ref(view))
                + &settings_lines(&view.settings)
                + &certificate_lines(&view.front.certificates)
                + &effects_lines(effects)
                + &String::from_iter(data_lines);
            format!(
                "{}\n{}",
                document.to_toml(),
                String::from_iter(state.lines().map(|line| format!("# {line}\n")))
            )
        },
    );
    Ok(Exit::Done)
}
