//! `baton logs`: shows the last lines of a service.

use baton_node::api::request::Lines;
use baton_node::exit::{Exit, Outcome};
use baton_node::service::logs::read_only_hint;
use baton_node::source::definition;
use baton_protocol::id::GroupName;

use crate::context::Shared;
use crate::group_option::GroupOption;
use crate::output::{Format, show, tell_line};
use crate::ssh::{Remote, destination};

/// Show the last lines that a service has written.
///
/// Example:  baton logs -g web --server web2
#[derive(Debug, clap::Args)]
pub struct Arguments {
    #[command(flatten)]
    group: GroupOption,
    /// Number of lines to show.
    #[arg(short = 'n', long, default_value_t = 50)]
    lines: u32,
    /// Show the lines of this server instead, over ssh with your own keys.
    #[arg(long = "server", aliases = ["on", "node"], value_name = "[USER@]SERVER", value_parser = destination)]
    on: Option<String>,
}

pub async fn run(shared: &Shared, arguments: Arguments) -> Outcome {
    let Arguments { group, lines, on } = arguments;
    if let Some(host) = on {
        let output = if shared.output == Format::Json { "json" } else { "text" };
        let script = format!("exec baton logs{} -n {lines} -o {output}", group.as_option());
        return Err(Remote::connect(host.as_str())?.hand_over(&script, false));
    }
    let group = group.resolve(&shared.client()).await?;
    let lines = shared.client().logs(&group, &Lines { lines: Some(lines) }).await?;
    show(shared.output, &lines, |lines| match lines.is_empty() {
        true => format!("the service of {group} has written nothing on this server"),
        false => lines.join("\n"),
    });
    if shared.output == Format::Text {
        advice(shared, &group, &lines.join("\n")).into_iter().for_each(tell_line);
    }
    Ok(Exit::Done)
}

/// Says where else to look, or what to do about an error in the `output`.
fn advice(shared: &Shared, group: &GroupName, output: &str) -> Option<&'static str> {
    match definition::spec_in_service(&shared.data_dir, group) {
        Some(spec) if spec.is_files && !spec.workers.is_empty() => read_only_hint(output).or(Some(
            "The release has [files], so only its workers write here. The errors of its pages are in the log of the program that reads the \
             files, such as /var/log/nginx/error.log or /var/log/apache2/error.log",
        )),
        Some(spec) if spec.is_files => Some(
            "The release has [files], so no process writes here. Its errors are in the log of the program that reads the files, such as \
             /var/log/nginx/error.log or /var/log/apache2/error.log",
        ),
        Some(spec) if spec.container.is_some() => None,
        _ => read_only_hint(output),
    }
}
