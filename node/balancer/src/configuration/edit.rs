//! Change of a configuration's text that gives a group its backend. Reads and writes no file.

use std::ops::Range;

use baton_base::id::GroupName;
use baton_rollout::slot::Slot;

use super::existing::{self, Refusal};
use super::files::{Files, plain};
use super::health_check::{HealthCheck, chooses_kind};
use super::servers::{Backend, Kind, Lookup, Reading, Server};
use super::{backend, canary, references, section, settings, syntax};
use baton_api::view::BalancerView;
use baton_files::saved::readable;

/// Backend that a person wants for a group.
#[derive(Clone, Debug)]
pub struct Request {
    /// Group whose servers the backend contains.
    pub group: GroupName,
    /// Name of the backend. Without one, it is the backend that has the group's servers, or else the name of the group.
    pub backend: Option<String>,
    /// Path, or method and path, for an HTTP check in a backend that baton writes.
    pub httpchk: Option<String>,
    /// Whether a backend that baton writes speaks HTTP/2 to its servers, even if their release is not probed by gRPC.
    pub http2: bool,
    /// Whether a group with canaries gets no cookie.
    pub no_cookie: bool,
    /// Command that makes HAProxy load its configuration; `None` if the backend is only shown.
    pub reload: Option<String>,
}

impl Request {
    pub(super) fn name(&self) -> &str {
        self.backend.as_deref().unwrap_or(self.group.as_str())
    }
}

/// Everything that decides a change.
#[derive(Clone, Copy)]
pub struct Edit<'a> {
    /// Wishes of the person.
    pub request: &'a Request,
    /// Rest of the configuration.
    pub files: &'a Files,
    /// Servers of the group.
    pub view: &'a BalancerView,
    /// Names of all groups of the mesh.
    pub groups: &'a [String],
    /// Source of the addresses of hosts.
    pub lookup: Lookup<'a>,
}

/// Changed file.
#[derive(Debug, Default)]
pub struct Edited {
    /// New text, with LF as the end of each line.
    pub text: String,
    /// Name of the group's backend.
    pub backend: String,
    /// Other backends that send to the same service, and are drained with it.
    pub further: Vec<String>,
    /// Changes that a person should know of.
    pub remarks: Vec<String>,
    /// Problems that a person should mend.
    pub warnings: Vec<String>,
}

impl Edit<'_> {
    /// Returns the file with the group's backend.
    ///
    /// # Errors
    /// The backend is ambiguous, or has a line that baton cannot handle.
    pub fn of(&self, before: &str) -> Result<Edited, String> {
        let (name, before) = (self.request.name(), plain(before));
        // This refuses a group whose servers have no port, also for a backend that somebody else wrote.
        backend::text(name, self.view, &HealthCheck::default())?;
        let mut edited = Edited { text: before, backend: name.to_owned(), ..Edited::default() };
        match self.read(&edited.text, |place| self.choose(place))? {
            Some(found) => {
                self.complete(&mut edited, &found, true)?;
                let ignored = format!(
                    "--httpchk has no effect on the backend {found}, which baton has not written"
                );
                edited.warnings.extend(self.request.httpchk.as_ref().map(|_| ignored));
                edited.backend = found;
            }
            None => edited.text = self.with_own_backend(&edited.text)?,
        }
        edited.text =
            canary::placed(&edited.text, &edited.backend, self.view, !self.request.no_cookie);
        let (further, warnings) =
            self.read(&edited.text, |place| self.others(place, &edited.backend));
        edited.warnings.extend(warnings);
        for name in further {
            match self.complete(&mut edited, &name, false) {
                Ok(()) => edited.further.push(name),
                Err(why) => edited.warnings.push(format!(
                    "the backend {name} is not drained, so its requests fail during restarts. {why}"
                )),
            }
        }
        self.add_other_groups(&mut edited)?;
        Ok(edited)
    }

    /// Runs `work` on the whole configuration, with this text of the file.
    fn read<T>(&self, own: &str, work: impl FnOnce(&Place<'_>) -> T) -> T {
        let (whole, variables, start) =
            (self.files.whole(own), self.files.variables(own), self.files.offset());
        let lines = Vec::from_iter(whole.lines());
        let reading =
            Reading { lines: &lines, variables: &variables, view: self.view, lookup: self.lookup };
        let own = start..start + own.lines().count();
        work(&Place {
            backends: reading.backends(),
            reading,
            whole: &whole,
            own,
            files: self.files,
        })
    }

    /// Returns the backend of somebody else that is the group's; `None` if baton is to write one.
    fn choose(&self, place: &Place<'_>) -> Result<Option<String>, String> {
        let (name, group) = (self.request.name(), &self.view.group);
        let named = place.backends.iter().find(|it| it.name == name);
        let is_used = syntax::is_used(place.whole, name);
        // Another backend may have the same servers, such as one for administrators.
        let is_batons = is_used && named.is_none_or(|it| it.is_batons);
        let wanted = if is_batons { Some(name) } else { self.request.backend.as_deref() };
        let theirs = || place.backends.iter().filter(|it| !it.is_batons);
        let serves_group = |backend: &&Backend<'_>| {
            let mut firsts = self.view.servers.iter().filter(|it| it.slot == Slot::First);
            // A backend may have only some of the servers on purpose.
            let is_known = wanted.is_some() || place.asks(backend) == Asks::Group;
            wanted.is_none_or(|it| it == backend.name)
                && firsts.clone().any(|it| backend.has(it))
                && (is_known || firsts.all(|it| backend.has(it)))
        };
        // Sites that share their servers have a backend each.
        let rank = |it: &Backend<'_>| {
            let tracks = theirs()
                .any(|other| other.members().next().is_some() && place.tracks(it, other.name));
            (
                place.asks(it),
                it.name == self.view.backend,
                syntax::is_used(place.whole, it.name),
                !tracks,
                it.name == *group,
            )
        };
        let mut found = Vec::from_iter(theirs().filter(serves_group).filter(|it| place.is_own(it)));
        let best = found.iter().map(|it| rank(it)).max();
        found.retain(|it| Some(rank(it)) == best);
        match found[..] {
            [.., other, last] if other.name == last.name => {
                Err(place.refusal(last.lines.start, "the file has two backends of this name"))
            }
            [.., other, last] => Err(format!(
                "the backends {} and {} both have the servers of {group}: name one with --backend",
                other.name, last.name
            )),
            [only] if wanted.is_none() && place.asks(only) == Asks::Another => Err(format!(
                "the backend {0} has the servers of {group}, but its agent-check asks for something else. To use it all the same, add \
                 --backend {0}. For a new one: --backend {group}",
                only.name
            )),
            [only] => Ok(Some(only.name.to_owned())),
            [] => self
                .check_none_is_meant(place, self.request.backend.is_some() || is_used)
                .map(|()| None),
        }
    }

    /// Refuses to add a backend if one has its name, or if it would be unused beside one that may have the group's servers.
    fn check_none_is_meant(&self, place: &Place<'_>, is_named: bool) -> Result<(), String> {
        let (name, group) = (self.request.name(), &self.view.group);
        let is_meant = |it: &&Backend<'_>| it.name == name || (!is_named && !it.is_batons);
        for backend in place.backends.iter().filter(is_meant) {
            let (other, has_members) = (backend.name, backend.members().next().is_some());
            if let Some(path) =
                place.file_of(backend.lines.start).filter(|_| has_members || other == name)
            {
                return Err(format!(
                    "the backend {other} is in {path}, which HAProxy loads, too. Repeat this command with that file"
                ));
            }
            if backend.is_batons {
                // baton sorts the lines between its markers.
                let lines = place.reading.lines.iter().enumerate().skip(backend.lines.start);
                let mut inside =
                    lines.take_while(|(_, line)| !line.trim().starts_with("# baton: end"));
                let is_odd = |(at, line): &(usize, &&str)| match *at == backend.lines.start {
                    true => syntax::words(line).count() > 2,
                    false => syntax::begins_section(line) || syntax::keyword(line).starts_with('.'),
                };
                match inside.find(is_odd) {
                    Some((at, _)) => return Err(place.refusal(at, "it would be lost between baton's markers. Move it out, or remove the markers")),
                    None => continue,
                }
            }
            if let Some(why) = place.other_port(backend).filter(|_| other == name) {
                return Err(why);
            }
            if let Some((server, why)) = backend.unclear() {
                let new = if other == name {
                    String::new()
                } else {
                    format!(". If {other} is not for {group}, add --backend {name}")
                };
                return Err(format!(
                    "in the backend {other}, {}{new}",
                    place.refusal(server.at, why)
                ));
            }
            if has_members {
                let missing = self
                    .view
                    .servers
                    .iter()
                    .filter(|it| it.slot == Slot::First && !backend.has(it));
                let missing =
                    Vec::from_iter(missing.map(|it| {
                        format!("{} ({})", it.name, it.host.as_deref().unwrap_or_default())
                    }))
                    .join(", ");
                return Err(format!(
                    "the backend {other} has only some servers of {group}: no line has the name or the address of {missing}. If a line \
                     leads there, give it the node's name. To add the others there, repeat this command with --backend {other}"
                ));
            }
        }
        Ok(())
    }

    /// Lets a backend of somebody else drain the group's servers.
    fn complete(&self, edited: &mut Edited, name: &str, is_main: bool) -> Result<(), String> {
        let (text, names) = self.read(&edited.text, |place| {
            let backend = place.backends.iter().find(|it| it.name == name && place.is_own(it)).ok_or("it is gone")?;
            let refusal = |Refusal { at, why }| format!("in the backend {name}, {}", place.refusal(at, &why));
            let new = existing::rewritten(&place.reading, backend, is_main).map_err(refusal)?;
            let lines = place.reading.lines;
            if let Some((at, (old, new))) = references::find(lines, |at| place.own.contains(&at), backend, &new.names) {
                return Err(format!("baton finds a server by the name of its node. Rename {old} to {new}, also in {}", place.quote(at)));
            }
            let (head, tail) = (lines.get(place.own.start..backend.lines.start), lines.get(backend.lines.end..place.own.end));
            // The section may go on in the next file.
            let beyond = backend.lines.end.saturating_sub(place.own.end);
            if let Some(server) = backend.servers.iter().find(|it| it.at >= place.own.end) {
                return Err(refusal(Refusal { at: server.at, why: "it is in another file than the head of its backend".to_owned() }));
            }
            let middle = new.lines.iter().take(new.lines.len().saturating_sub(beyond)).map(String::as_str);
            let all = head.unwrap_or_default().iter().copied().chain(middle).chain(tail.unwrap_or_default().iter().copied());
            Ok((String::from_iter(all.flat_map(|line| [line, "\n"])), new.names))
        })?;
        edited.text = references::with_new_tracks(&text, name, &names);
        let of = if is_main { String::new() } else { format!(" of the backend {name}") };
        edited.remarks.extend(
            names
                .iter()
                .map(|(old, new)| format!("server {old}{of} is now called {new}, like its node")),
        );
        Ok(())
    }

    /// Returns the further backends that send to the group's service, and warnings of the servers that nothing will drain.
    fn others(&self, place: &Place<'_>, main: &str) -> (Vec<String>, Vec<String>) {
        let (mut further, mut warnings) = (Vec::new(), Vec::new());
        for backend in &place.backends {
            let (name, asks) = (backend.name, place.asks(backend));
            if name == main {
                let has_agent = |it: &Server<'_>| it.options().switch("agent-check") == Some(true);
                warnings.extend(backend.servers.iter().filter(|it| !has_agent(it)).map(|it| {
                    format!("server {} has no agent-check. If it is a node of the group, its requests fail during restarts", it.name)
                }));
                continue;
            }
            if !syntax::is_used(place.whole, main) && asks == Asks::Nobody {
                warnings.extend(place.other_port(backend));
            }
            let Some((server, _)) = backend.members().next() else { continue };
            if asks == Asks::Another
                || self.groups.iter().any(|it| it == name && *it != self.view.group)
            {
                continue;
            }
            // Sites of files share a web server and its port, and each gets a group of its own.
            let is_same = asks == Asks::Group
                || place.tracks(backend, main)
                || self.view.has_process == Some(true);
            let remedy = match (place.file_of(server.at), is_same) {
                _ if backend.is_batons => continue,
                (None, true) => {
                    further.push(name.to_owned());
                    continue;
                }
                (_, false) if self.view.has_process == Some(false) => continue,
                (Some(_), _) => "Move it into the same file, and repeat this command",
                (None, false) => {
                    "If it is the same service, repeat this command after the first deployment"
                }
            };
            warnings.push(format!(
                "the backend {name} has servers of the group, too, and is not drained, so its requests fail during restarts. {remedy}. See {}",
                place.quote(server.at)
            ));
        }
        (further, warnings)
    }

    /// Adds an empty backend for each other group that a frontend names. HAProxy would refuse the whole file without it.
    fn add_other_groups(&self, edited: &mut Edited) -> Result<(), String> {
        for name in self.groups {
            let whole = self.files.whole(&edited.text);
            if syntax::is_used(&whole, name) && !syntax::has_backend(&whole, name) {
                let head = format!("backend {name}");
                edited.text = match section::placed(&edited.text, name, &head)? {
                    empty if settings::lacks_http_mode(&self.files.whole(&empty), name) => {
                        section::placed(&edited.text, name, &format!("{head}\n    mode http"))?
                    }
                    empty => empty,
                };
                edited.remarks.push(format!(
                    "backend {name} has no servers yet: repeat this command with -g {name}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the text of the file with the backend that baton writes.
    fn with_own_backend(&self, before: &str) -> Result<String, String> {
        let Self { request, files, view, .. } = self;
        let (name, head) = (request.name(), format!("backend {}\n", request.name()));
        // An empty backend shows which settings the real one would inherit at its place.
        let empty = files.whole(&section::placed(before, name, &head)?);
        let (lines, present): (Vec<_>, Vec<_>) =
            (empty.lines().collect(), before.lines().collect());
        let place = syntax::lines_of(&lines, name).unwrap_or_default().start;
        let own = syntax::lines_of(&present, name).and_then(|own| present.get(own));
        let check = HealthCheck {
            asked: request.httpchk.as_deref(),
            present: section::inside(own.unwrap_or_default(), name),
            ready_path: view.check_path.as_deref(),
            is_inherited: settings::defaults(&lines, place).into_iter().any(chooses_kind),
        };
        let mut text = backend::text(name, view, &check)?;
        let has_mode = text.lines().any(|line| syntax::keyword(line) == "mode");
        if !has_mode && settings::lacks_http_mode(&empty, name) {
            text.insert_str(head.len(), "    mode http\n");
        }
        section::placed(before, name, &text)
    }
}

/// Group for which the agent-checks of a backend ask. Later ones fit the group better.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Asks {
    Another,
    Nobody,
    Group,
}

/// Place of the file in the whole configuration.
struct Place<'a> {
    reading: Reading<'a>,
    backends: Vec<Backend<'a>>,
    whole: &'a str,
    /// Lines of the file.
    own: Range<usize>,
    files: &'a Files,
}

impl Place<'_> {
    fn is_own(&self, backend: &Backend<'_>) -> bool {
        self.own.contains(&backend.lines.start)
    }

    fn asks(&self, backend: &Backend<'_>) -> Asks {
        let asked = backend.servers.iter().filter_map(|it| self.reading.asks_for(&it.options()));
        let asks = |instance: String| {
            if instance == self.reading.view.group { Asks::Group } else { Asks::Another }
        };
        asked.map(asks).max().unwrap_or(Asks::Nobody)
    }

    /// Names a line of a backend that leads to a node, but not to the group's port.
    fn other_port(&self, backend: &Backend<'_>) -> Option<String> {
        let (at, node) = backend.servers.iter().find_map(|it| {
            if let Kind::Beside(node) = it.kind { Some((it.at, node)) } else { None }
        })?;
        let (name, group) = (backend.name, &self.reading.view.group);
        Some(format!(
            "the backend {name} sends to {}, but not to the port {} of {group}. If it is meant, correct its port or the group's. See {}",
            node.name,
            node.port?,
            self.quote(at)
        ))
    }

    /// Whether a server of a backend takes its state from one of another backend.
    fn tracks(&self, backend: &Backend<'_>, other: &str) -> bool {
        let mut tracked = backend
            .servers
            .iter()
            .filter_map(|it| self.reading.variables.value(it.options().value("track")?));
        backend.name != other
            && tracked.any(|it| it.split_once('/').is_some_and(|(of, _)| of == other))
    }

    /// Returns the other file that has a line, with the line's number there.
    fn locate(&self, at: usize) -> (Option<String>, usize) {
        let (files, mut first) = match at {
            at if at < self.own.start => (&self.files.earlier, 0),
            at if at >= self.own.end => (&self.files.later, self.own.end),
            at => return (None, at - self.own.start + 1),
        };
        for (path, text) in files {
            if at < first + text.lines().count() {
                return (Some(path.display().to_string()), at - first + 1);
            }
            first += text.lines().count();
        }
        (None, 0)
    }

    fn file_of(&self, at: usize) -> Option<String> {
        self.locate(at).0
    }

    fn quote(&self, at: usize) -> String {
        let ((file, number), line) = (self.locate(at), self.reading.lines.get(at).unwrap_or(&""));
        format!(
            "line {number}{}: {}",
            file.map(|it| format!(" of {it}")).unwrap_or_default(),
            readable(line.trim())
        )
    }

    fn refusal(&self, at: usize, why: &str) -> String {
        format!("baton cannot handle {}\nThe reason: {why}", self.quote(at))
    }
}
