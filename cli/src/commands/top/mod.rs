//! `baton top`: the mesh in a terminal, live.
//!
//! * `views`: lines of each view; `traffic`: numbers of each version; `terminal`: the screen and the keys

mod terminal;
mod traffic;
mod views;

use std::time::Duration;

use baton_api::context::user_name;
use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::request::ActionRequest;
use baton_api::view::{Overview, RolloutAction, RolloutView};
use baton_rollout::cluster::command::RolloutOperation;
use console::{Key, style};

use crate::options::shared::Shared;
use crate::terminal::output::{Format, in_one_line, show};
use crate::terminal::signals::Signals;
use terminal::Terminal;
use views::View;

/// Pause between two updates.
const UPDATE_EVERY: Duration = Duration::from_millis(500);

/// Keys of the orders.
const ORDER_KEYS: [(char, RolloutOperation); 5] = [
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

fn for_reader(mut overview: Overview) -> Overview {
    overview.status.render_problems(crate::laptop::relay::reader());
    overview
}

pub async fn run(shared: &Shared) -> CommandResult {
    let overview = for_reader(shared.client().overview().await?);
    if shared.output == Format::Json || !Terminal::is_present() {
        show(shared.output, &overview, |it| View::Overview.lines(it, None, 100).join("\n"));
        return Ok(Exit::Done);
    }
    let (mut signals, mut terminal) =
        (Signals::catch()?, Terminal::open().map_err(CommandError::error)?);
    let mut top = Top::new(overview);
    // In a task of its own, so that keys also work while the daemon does not answer.
    let (tell, mut updates) = tokio::sync::mpsc::channel(1);
    let client = shared.client();
    tokio::spawn(async move {
        while tell.send(client.overview().await.map(for_reader)).await.is_ok() {
            tokio::time::sleep(UPDATE_EVERY).await;
        }
    });
    loop {
        terminal.draw(&top.screen(terminal.size())).map_err(CommandError::error)?;
        tokio::select! {
            Some(update) = updates.recv() => top.update(update),
            _ = signals.next() => return Ok(Exit::Done),
            key = terminal.key() => match key {
                None | Some(Key::Char('q') | Key::CtrlC) => return Ok(Exit::Done),
                Some(key) => top.press(shared, key).await,
            },
        }
    }
}

/// State of the screen.
struct Top {
    overview: Overview,
    /// Reason why the overview is old.
    lost: Option<String>,
    view: View,
    /// Name of the group that orders are for.
    group: Option<String>,
    scroll: usize,
    footer: Footer,
}

/// Content of the last lines.
enum Footer {
    Keys,
    Question { group: String, title: String, action: RolloutAction },
    Answer(String),
}

impl Top {
    fn new(overview: Overview) -> Self {
        let groups = &overview.status.groups;
        let busy =
            groups.iter().find(|group| group.last_rollout.as_ref().is_some_and(|it| !it.over));
        let group = busy.or(groups.first()).map(|group| group.name.clone());
        Self { overview, lost: None, view: View::Overview, group, scroll: 0, footer: Footer::Keys }
    }

    fn update(&mut self, update: Result<Overview, CommandError>) {
        self.lost =
            update.map(|overview| self.overview = overview).err().map(|failed| failed.message);
    }

    fn rollout(&self) -> Option<&RolloutView> {
        let mut groups = self.overview.status.groups.iter();
        groups.find(|group| Some(&group.name) == self.group.as_ref())?.last_rollout.as_ref()
    }

    async fn press(&mut self, shared: &Shared, key: Key) {
        match (std::mem::replace(&mut self.footer, Footer::Keys), key) {
            (Footer::Question { group, action, .. }, Key::Char('y')) => {
                self.footer = Footer::Answer(give(shared, &group, action).await);
            }
            (Footer::Question { .. }, _) => {}
            (_, Key::ArrowUp | Key::Char('k')) => self.scroll = self.scroll.saturating_sub(1),
            (_, Key::ArrowDown | Key::Char('j')) => self.scroll += 1,
            (_, Key::PageUp) => self.scroll = self.scroll.saturating_sub(20),
            (_, Key::PageDown | Key::Char(' ')) => self.scroll += 20,
            (_, Key::ArrowRight | Key::Tab) => self.choose_group(true),
            (_, Key::ArrowLeft | Key::BackTab) => self.choose_group(false),
            (_, Key::Char(key)) => match View::ALL.into_iter().find(|(it, ..)| *it == key) {
                Some((_, view, _)) => (self.view, self.scroll) = (view, 0),
                None => self.footer = self.question(key).unwrap_or(Footer::Keys),
            },
            _ => {}
        }
    }

    fn choose_group(&mut self, is_forward: bool) {
        let groups = &self.overview.status.groups;
        let present = groups.iter().position(|group| Some(&group.name) == self.group.as_ref());
        let step = if is_forward { 1 } else { groups.len().saturating_sub(1) };
        let next = present.map_or(0, |present| (present + step) % groups.len());
        self.group = groups.get(next).map(|group| group.name.clone());
    }

    fn question(&self, key: char) -> Option<Footer> {
        let ((_, order), rollout) =
            (ORDER_KEYS.into_iter().find(|(it, _)| *it == key)?, self.rollout()?);
        let action = rollout.actions.iter().find(|action| action.order == order)?.clone();
        Some(Footer::Question { group: rollout.group.clone(), title: rollout.title(), action })
    }

    /// Returns the lines of a screen of this height and width.
    fn screen(&mut self, (height, width): (usize, usize)) -> Vec<String> {
        let tab = |(key, view, name): (char, View, &str)| match view == self.view {
            true => style(format!(" {key} {name} ")).reverse().to_string(),
            false => format!(" {key} {name} "),
        };
        let mesh = in_one_line(self.overview.status.mesh.as_deref().unwrap_or_default());
        let mut lines = vec![format!("{} {}", style(mesh).bold(), View::ALL.map(tab).concat())];
        if let Some(why) = &self.lost {
            let text = views::wrap(&format!("This state is old: {why}"), width);
            lines.extend(text.into_iter().map(|line| style(line).red().bold().to_string()));
        }
        lines.push(String::new());
        let (body, footer) =
            (self.view.lines(&self.overview, self.group.as_deref(), width), self.footer(width));
        let room = height.saturating_sub(lines.len() + footer.len());
        self.scroll = self.scroll.min(body.len().saturating_sub(room));
        lines.extend(
            body.into_iter().skip(self.scroll).chain(std::iter::repeat(String::new())).take(room),
        );
        lines.extend(footer);
        lines
    }

    fn footer(&self, width: usize) -> Vec<String> {
        let text = match &self.footer {
            Footer::Answer(text) => text.clone(),
            Footer::Question { group, title, action } => {
                format!(
                    "{} the {title} on {group}? {} Press y to confirm.",
                    action.label(),
                    action.effect
                )
            }
            Footer::Keys => {
                let actions = self.rollout().map(|it| it.actions.as_slice()).unwrap_or_default();
                let key = |(key, order)| {
                    let action = actions.iter().find(|action| action.order == order)?;
                    Some(format!(", {key} {}", action.label().to_lowercase()))
                };
                let orders: String = ORDER_KEYS.into_iter().filter_map(key).collect();
                format!(
                    "q quit, ↑↓ scroll, ←→ group {}{orders}",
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

/// Gives an order, and returns the answer in words.
async fn give(shared: &Shared, group: &str, action: RolloutAction) -> String {
    let label = action.label();
    let request = ActionRequest { order: action.order, state: action.state, person: user_name() };
    match shared.client().act(&group, &request).await {
        Ok(_) => format!("{label}: the mesh has accepted your command for {group}."),
        Err(failed) => format!("{label}: {}", failed.message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::views::samples::two_servers;

    #[test]
    fn every_view_fits_any_terminal_and_a_service_cannot_control_it() {
        let mut top = Top::new(two_servers());
        for (_, view, _) in View::ALL {
            for size in [(0, 0), (3, 10), (24, 80)] {
                (top.view, top.scroll) = (view, 99);
                assert!(!top.screen(size).concat().contains("\u{1b}[2J"));
            }
            assert_eq!(top.screen((24, 80)).len(), 24);
        }
    }
}
