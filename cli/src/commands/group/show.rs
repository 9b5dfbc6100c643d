//! `baton group show`: prints the document of a group, with its state as comments.

use baton_api::exit::{CommandResult, Exit};
use baton_api::settings::SettingsEffects;
use baton_api::view::GroupView;
use baton_base::id::GroupName;
use baton_document::GroupDocument;
use baton_service::directory::persist;

use crate::options::global::GlobalOptions;
use crate::options::group::GroupOption;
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

pub async fn run(globals: &GlobalOptions, group: Option<GroupName>) -> CommandResult {
    let client = globals.client();
    let group = GroupOption { group }.resolve(&client).await?;
    let (view, effects) =
        (fetch_group(globals, &group).await?, client.effects(&group).await.unwrap_or_default());
    let mut document = client.document(&group).await?.document;
    effects.adopted.iter().for_each(|layout| layout.fill_in(&mut document));
    show(
        globals.output,
        &GroupDetails { view, effects, document },
        |GroupDetails { view, effects, document }| {
            let paths = persist::backup_paths(&globals.data_dir, &group);
            let data_lines = paths.iter().map(|path| {
                format!("\nusers' data on this server, for backups: {}", path.display())
            });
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
