//! Renders what a group of plain files has on each server.

use maud::{Markup, html};

use super::components::table;
use baton_api::view::{GroupView, Overview, format_bytes};

pub(super) fn facts(overview: &Overview, group: &GroupView) -> Markup {
    let directories = Vec::from_iter(
        overview
            .members(&group.name)
            .filter_map(|(server, service)| Some((&server.name, service.directory.as_ref()?))),
    );
    let bytes = |count: Option<u64>| count.map_or_else(|| "–".to_owned(), format_bytes);
    let rows = html! {
        @for (server, it) in &directories {
            tr {
                th scope="row" { (server) }
                td { (it.version) ", " (format_bytes(it.size_bytes)) }
                td { (bytes(it.bytes_received)) }
                td { (it.kept_releases) ", with " (format_bytes(it.kept_bytes)) }
                td { (bytes(it.free_bytes)) }
                td.wide { @if !it.activation_output.is_empty() { samp { (it.activation_output) } } }
            }
        }
    };
    let columns = [
        "Server",
        "Release",
        "Received",
        "Releases kept",
        "Free space",
        "Output of the activation",
    ];
    html! { @if !directories.is_empty() { h2 { "Files" } (table("Table of files", &columns, &rows)) } }
}
