//! Renders the pages as HTML. Each page is a list of sections in a shared frame.

mod chart;
mod components;
mod directory;
mod group;
mod notices;
mod rollout;
mod tables;
#[cfg(test)]
mod tests;
mod traffic;

use maud::{DOCTYPE, Markup, html};

use baton_api::view::Overview;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Page {
    Overview,
    Group(String),
    Servers,
    History,
    Audit,
    Missing,
}

/// Pages in the menu, with their paths and names.
const MENU: [(Page, &str, &str); 4] = [
    (Page::Overview, "/", "Overview"),
    (Page::Servers, "/servers", "Servers"),
    (Page::History, "/history", "History"),
    (Page::Audit, "/audit", "Audit log"),
];

/// Part of a page that a live update replaces as a whole.
pub(super) struct Section {
    pub(super) id: String,
    content: Markup,
}

impl Section {
    fn new(id: impl Into<String>, content: Markup) -> Self {
        Self { id: id.into(), content }
    }

    pub(super) fn html(self) -> Markup {
        html! { div id=(self.id) { (self.content) } }
    }
}

impl Page {
    pub(super) fn from_path(path: &str) -> Self {
        let menu_page = MENU.into_iter().find(|(_, it, _)| *it == path).map(|(page, ..)| page);
        let group = || path.strip_prefix("/groups/").map(|name| Self::Group(name.to_owned()));
        menu_page.or_else(group).unwrap_or(Self::Missing)
    }

    pub(super) fn exists(&self, overview: &Overview) -> bool {
        match self {
            Self::Group(name) => overview.status.groups.iter().any(|group| group.name == *name),
            other => *other != Self::Missing,
        }
    }

    /// Returns the title of the browser tab, which includes the overall health of the mesh.
    pub(super) fn title(&self, overview: &Overview) -> String {
        let name = match self {
            Self::Group(name) => name,
            _ => MENU
                .iter()
                .find(|(page, ..)| page == self)
                .map_or("No such page", |(.., name)| name),
        };
        let mesh = overview.status.mesh.as_deref().unwrap_or("baton");
        format!("{} · {name} · {mesh}", overview.status.headline())
    }

    pub(super) fn sections(&self, overview: &Overview) -> Vec<Section> {
        let problems = || Section::new("problems", notices::problems(&overview.status));
        let table_page = |heading: &str, table: Markup| {
            vec![
                Section::new("heading", html! { h1 { (heading) } }),
                problems(),
                Section::new("table", table),
            ]
        };
        match self {
            Self::Overview => front_page(overview),
            Self::Group(name) => {
                match overview.status.groups.iter().find(|group| group.name == *name) {
                    Some(group) => group::page(overview, group, problems()),
                    None => Self::Missing.sections(overview),
                }
            }
            Self::Servers => table_page("Servers", tables::servers(overview, None)),
            Self::History => table_page("History", tables::history(overview, None)),
            Self::Audit => table_page("Audit log", tables::audit(overview)),
            Self::Missing => {
                table_page("No such page", html! { p { a href="/" { "Go to the overview" } } })
            }
        }
    }

    /// Renders the whole page. Without an overview, the page only explains how to sign in.
    pub(super) fn document(&self, overview: Option<&Overview>) -> Markup {
        html! {
            (DOCTYPE)
            html lang="en" {
                head {
                    meta charset="utf-8";
                    meta name="viewport" content="width=device-width, initial-scale=1";
                    title { (overview.map_or_else(|| "Sign in · baton".to_owned(), |it| self.title(it))) }
                    link rel="icon" href="/icon.svg";
                    link rel="stylesheet" href="/page.css";
                    script type="module" src="/page.js" {}
                }
                body .private[overview.is_none()] {
                    a.skip href="#main" { "Skip to the content" }
                    (self.header(overview))
                    aside aria-label="Messages" {
                        p #connection role="alert" {}
                        p #message role="status" {}
                        p #verdict-aloud .unseen role="status" {}
                    }
                    main #main tabindex="-1" {
                        @if let Some(overview) = overview {
                            @for section in self.sections(overview) { (section.html()) }
                        } @else {
                            div #sign-in {
                                h1 { "Sign in" }
                                p #sign-in-reason {}
                                p { "For a link that signs you in, run on this server: " code { "sudo baton web" } }
                            }
                        }
                    }
                    (confirmation_dialog())
                }
            }
        }
    }

    fn header(&self, overview: Option<&Overview>) -> Markup {
        let status = overview.map(|it| &it.status);
        html! {
            header {
                p.brand {
                    strong { "baton" } " " span #mesh { (status.and_then(|it| it.mesh.as_deref()).unwrap_or_default()) }
                    span.quiet.node { " on " span #node { (status.and_then(|it| it.node.as_deref()).unwrap_or_default()) } }
                }
                nav aria-label="Views" {
                    @for (page, path, name) in &MENU {
                        a href=(path) aria-current=[(page == self).then_some("page")] { (name) }
                    }
                }
                p.session {
                    @if status.is_some() { span.guest.quiet { "Read-only. To sign in: " code { "baton web" } } }
                    span.operator { span #person {} " " button #sign-out type="button" { "Sign out" } }
                }
            }
        }
    }
}

fn front_page(overview: &Overview) -> Vec<Section> {
    let status = &overview.status;
    let mut sections = vec![Section::new("verdict", notices::health_banner(status))];
    sections.push(Section::new("spreading", rollout::spreading(status)));
    let mut groups: Vec<_> = status.groups.iter().collect();
    // Groups with a rollout in progress come first.
    groups.sort_by_key(|group| group.last_rollout.as_ref().is_none_or(|it| it.over));
    sections.extend(
        groups
            .into_iter()
            .map(|view| Section::new(format!("group-{}", view.name), group::card(overview, view))),
    );
    sections.push(Section::new("others", group::ungrouped_servers(overview)));
    sections.push(Section::new("notices", notices::other_notices(status)));
    sections
}

fn confirmation_dialog() -> Markup {
    html! {
        dialog #confirmation aria-labelledby="question" aria-describedby="effect" {
            h2 #question { "Confirm" }
            p #effect {}
            p #pending role="status" {}
            p #refusal role="alert" {}
            p.buttons {
                button #cancel type="button" autofocus { "Cancel" }
                button #confirm .primary type="button" { "Confirm" }
            }
        }
    }
}
