//! `baton top`: a live view of the mesh in the terminal, with keys that control the rollout of the
//! selected group.

mod terminal;
mod traffic;
mod views;

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::ActionRequest;
use baton_api::view::{Overview, RolloutAction, RolloutView};
use baton_rollout::log::command::RolloutOperation;
use console::{Key, style};

use crate::options::global::GlobalOptions;
use crate::terminal::output::{OutputFormat, show, single_line};
use crate::terminal::signals::Signals;
use terminal::Terminal;
use views::View;

const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

const ACTION_KEYS: [(char, RolloutOperation); 5] = [
    ('p', RolloutOperation::Pause),
    ('r', RolloutOperation::Resume),
    ('n', RolloutOperation::Promote),
    ('b', RolloutOperation::Rollback),
    ('a', RolloutOperation::Abort),
];

/// Watch the mesh in a terminal: servers, rollouts, history and audit log.
///
/// The keys 1 to 4 choose the view, the arrows scroll and choose the group, and q ends. The last line names the keys that pause,
/// resume, promote, roll back or abort the rollout of the chosen group. Each asks before it acts.
///
/// Without a terminal, this prints the first view once:
///
///   baton top | mail -s mesh ops@example.org
#[derive(Debug, clap::Args)]
pub struct Arguments {}

fn with_rendered_problems(mut overview: Overview) -> Overview {
    overview.status.render_problems(baton_api::shell::context());
    overview
}

pub async fn run(globals: &GlobalOptions) -> CommandResult {
    let overview = with_rendered_problems(globals.client().overview().await?);
    if globals.output == OutputFormat::Json || !Terminal::is_available() {
        show(globals.output, &overview, |snapshot| {
            View::Overview.render(snapshot, None, 100).join("\n")
        });
        return Ok(Exit::Done);
    }
    let (mut signals, mut terminal) =
        (Signals::catch()?, Terminal::open().map_err(CommandError::error)?);
    let mut top = TopState::new(overview);
    // Poll in a separate task, so that the keys work while the daemon does not respond.
    let (sender, mut updates) = tokio::sync::mpsc::channel(1);
    let client = globals.client();
    tokio::spawn(async move {
        while sender.send(client.overview().await.map(with_rendered_problems)).await.is_ok() {
            tokio::time::sleep(REFRESH_INTERVAL).await;
        }
    });
    loop {
        terminal.draw(&top.render(terminal.size())).map_err(CommandError::error)?;
        tokio::select! {
            Some(update) = updates.recv() => top.update(update),
            _ = signals.next() => return Ok(Exit::Done),
            key = terminal.next_key() => match key {
                None | Some(Key::Char('q') | Key::CtrlC) => return Ok(Exit::Done),
                Some(key) => top.handle_key(globals, key).await,
            },
        }
    }
}

struct TopState {
    overview: Overview,
    /// The error of the last refresh, if it failed. `overview` is then stale.
    refresh_error: Option<String>,
    view: View,
    /// The selected group, to which the action keys apply.
    group: Option<String>,
    scroll: usize,
    footer: Footer,
}

/// What the bottom of the screen shows.
enum Footer {
    KeyHelp,
    Confirmation { group: String, title: String, action: RolloutAction },
    Message(String),
}

impl TopState {
    fn new(overview: Overview) -> Self {
        let groups = &overview.status.groups;
        let group_in_rollout =
            groups.iter().find(|group| group.last_rollout.as_ref().is_some_and(|it| !it.over));
        let group = group_in_rollout.or(groups.first()).map(|group| group.name.clone());
        Self {
            overview,
            refresh_error: None,
            view: View::Overview,
            group,
            scroll: 0,
            footer: Footer::KeyHelp,
        }
    }

    fn update(&mut self, update: Result<Overview, CommandError>) {
        self.refresh_error =
            update.map(|overview| self.overview = overview).err().map(|failed| failed.message);
    }

    fn rollout(&self) -> Option<&RolloutView> {
        let mut groups = self.overview.status.groups.iter();
        groups.find(|group| Some(&group.name) == self.group.as_ref())?.last_rollout.as_ref()
    }

    async fn handle_key(&mut self, globals: &GlobalOptions, key: Key) {
        match (std::mem::replace(&mut self.footer, Footer::KeyHelp), key) {
            (Footer::Confirmation { group, action, .. }, Key::Char('y')) => {
                self.footer = Footer::Message(submit_action(globals, &group, action).await);
            }
            (Footer::Confirmation { .. }, _) => {}
            (_, Key::ArrowUp | Key::Char('k')) => self.scroll = self.scroll.saturating_sub(1),
            (_, Key::ArrowDown | Key::Char('j')) => self.scroll += 1,
            (_, Key::PageUp) => self.scroll = self.scroll.saturating_sub(20),
            (_, Key::PageDown | Key::Char(' ')) => self.scroll += 20,
            (_, Key::ArrowRight | Key::Tab) => self.select_next_group(true),
            (_, Key::ArrowLeft | Key::BackTab) => self.select_next_group(false),
            (_, Key::Char(key)) => match View::ALL.into_iter().find(|(it, ..)| *it == key) {
                Some((_, view, _)) => (self.view, self.scroll) = (view, 0),
                None => self.footer = self.confirmation_for(key).unwrap_or(Footer::KeyHelp),
            },
            _ => {}
        }
    }

    fn select_next_group(&mut self, is_forward: bool) {
        let groups = &self.overview.status.groups;
        let current = groups.iter().position(|group| Some(&group.name) == self.group.as_ref());
        let step = if is_forward { 1 } else { groups.len().saturating_sub(1) };
        let next = current.map_or(0, |current| (current + step) % groups.len());
        self.group = groups.get(next).map(|group| group.name.clone());
    }

    fn confirmation_for(&self, key: char) -> Option<Footer> {
        let ((_, operation), rollout) =
            (ACTION_KEYS.into_iter().find(|(it, _)| *it == key)?, self.rollout()?);
        let action = rollout.actions.iter().find(|action| action.order == operation)?.clone();
        Some(Footer::Confirmation { group: rollout.group.clone(), title: rollout.title(), action })
    }

    /// Renders the lines of a screen of the given size.
    fn render(&mut self, (height, width): (usize, usize)) -> Vec<String> {
        let tab = |(key, view, name): (char, View, &str)| match view == self.view {
            true => style(format!(" {key} {name} ")).reverse().to_string(),
            false => format!(" {key} {name} "),
        };
        let mesh = single_line(self.overview.status.mesh.as_deref().unwrap_or_default());
        let mut lines = vec![format!("{} {}", style(mesh).bold(), View::ALL.map(tab).concat())];
        if let Some(error) = &self.refresh_error {
            let text = views::wrap(&format!("This state is old: {error}"), width);
            lines.extend(text.into_iter().map(|line| style(line).red().bold().to_string()));
        }
        lines.push(String::new());
        let (body, footer) =
            (self.view.render(&self.overview, self.group.as_deref(), width), self.footer(width));
        let body_height = height.saturating_sub(lines.len() + footer.len());
        self.scroll = self.scroll.min(body.len().saturating_sub(body_height));
        lines.extend(
            body.into_iter()
                .skip(self.scroll)
                .chain(std::iter::repeat(String::new()))
                .take(body_height),
        );
        lines.extend(footer);
        lines
    }

    fn footer(&self, width: usize) -> Vec<String> {
        let text = match &self.footer {
            Footer::Message(text) => text.clone(),
            Footer::Confirmation { group, title, action } => {
                format!(
                    "{} the {title} on {group}? {} Press y to confirm.",
                    action.label(),
                    action.effect
                )
            }
            Footer::KeyHelp => {
                let actions = self.rollout().map(|it| it.actions.as_slice()).unwrap_or_default();
                let key_help = |(key, operation)| {
                    let action = actions.iter().find(|action| action.order == operation)?;
                    Some(format!(", {key} {}", action.label().to_lowercase()))
                };
                let action_help: String = ACTION_KEYS.into_iter().filter_map(key_help).collect();
                format!(
                    "q quit, ↑↓ scroll, ←→ group {}{action_help}",
                    self.group.as_deref().unwrap_or_default()
                )
            }
        };
        views::wrap(&text, width)
            .into_iter()
            .map(|line| style(format!("{line:width$}")).reverse().to_string())
            .collect()
    }
}

/// Submits an action, and returns the message for the footer.
async fn submit_action(globals: &GlobalOptions, group: &str, action: RolloutAction) -> String {
    let label = action.label();
    let request = ActionRequest { order: action.order, state: action.state, person: user_name() };
    match globals.client().act(&group, &request).await {
        Ok(_) => format!("{label}: the mesh has accepted your command for {group}."),
        Err(failed) => format!("{label}: {}", failed.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::fixtures::two_servers;

    #[test]
    fn every_view_fits_any_terminal_and_escapes_control_sequences() {
        let mut top = TopState::new(two_servers());
        for (_, view, _) in View::ALL {
            for size in [(0, 0), (3, 10), (24, 80)] {
                (top.view, top.scroll) = (view, 99);
                assert!(!top.render(size).concat().contains("\u{1b}[2J"));
            }
            assert_eq!(top.render((24, 80)).len(), 24);
        }
    }
}
