//! Computes the text of an HAProxy file with a backend for a group. It does no I/O.
//!
//! If a custom backend (one that an admin wrote) already has the group's servers, baton extends it.
//! Otherwise baton generates a backend. Other backends that send to the same service are *extra*
//! backends, and are drained together with the main one.

use std::ops::Range;

use baton_base::id::GroupName;
use baton_base::slot::Slot;

use super::custom_backend::{self, UnsupportedLine};
use super::files::{SurroundingFiles, normalize_line_endings};
use super::health_check::{HealthCheck, sets_check_kind};
use super::server_lines::{BackendParser, BackendSection, GroupRelation, HostResolver, ServerLine};
use super::{backend, cookie, markers, references, settings, syntax};
use baton_api::view::BalancerView;
use baton_files::text_file::to_display_text;

/// Options of `baton lb haproxy`.
#[derive(Clone, Debug)]
pub struct HaProxyRequest {
    /// Group whose servers the backend contains.
    pub group: GroupName,
    /// Name of the backend. Defaults to the backend that has the group's servers, or else to the
    /// name of the group.
    pub backend: Option<String>,
    /// Path, or method and path, for an HTTP check in a generated backend.
    pub httpchk: Option<String>,
    /// Whether a generated backend speaks HTTP/2 to its servers, even if their release has no gRPC
    /// probe.
    pub http2: bool,
    /// Whether users get no cookie.
    pub no_cookie: bool,
    /// Command that makes HAProxy load its configuration; `None` if the backend is only shown.
    pub reload: Option<String>,
}

impl HaProxyRequest {
    pub(super) fn backend_name(&self) -> &str {
        self.backend.as_deref().unwrap_or(self.group.as_str())
    }
}

/// Inputs of an edit.
#[derive(Clone, Copy)]
pub struct BackendEdit<'a> {
    pub request: &'a HaProxyRequest,
    /// The other files of the configuration.
    pub files: &'a SurroundingFiles,
    /// Servers of the group.
    pub view: &'a BalancerView,
    /// Names of all groups of the mesh.
    pub groups: &'a [String],
    /// Resolves host names.
    pub lookup: HostResolver<'a>,
}

/// Result of a [`BackendEdit`].
#[derive(Debug, Default)]
pub struct EditedConfig {
    /// New text of the file, with LF line endings.
    pub text: String,
    /// Name of the group's backend.
    pub backend: String,
    /// Other backends that send to the same service, and are drained with it.
    pub extra_backends: Vec<String>,
    /// Changes that an admin should know about.
    pub notes: Vec<String>,
    /// Problems that an admin should fix.
    pub warnings: Vec<String>,
}

impl BackendEdit<'_> {
    /// Returns the file `file_text` with the group's backend added or updated.
    ///
    /// # Errors
    /// The backend is ambiguous, or has a line that baton cannot handle.
    pub fn apply_to(&self, file_text: &str) -> Result<EditedConfig, String> {
        let (name, file_text) = (self.request.backend_name(), normalize_line_endings(file_text));
        // Called for its error: it rejects servers without a port, even if the backend is a custom
        // one.
        backend::render(name, self.view, &HealthCheck::default())?;
        let mut edited =
            EditedConfig { text: file_text, backend: name.to_owned(), ..EditedConfig::default() };
        match self.with_parsed(&edited.text, |config| self.choose_backend(config))? {
            Some(custom_name) => {
                self.extend_custom_backend(&mut edited, &custom_name, true)?;
                let httpchk_warning = format!(
                    "--httpchk has no effect on the backend {custom_name}, which baton has not written"
                );
                edited.warnings.extend(self.request.httpchk.as_ref().map(|_| httpchk_warning));
                edited.backend = custom_name;
            }
            None => edited.text = self.with_generated_backend(&edited.text)?,
        }
        edited.text =
            cookie::update_lines(&edited.text, &edited.backend, self.view, !self.request.no_cookie);
        let (extra_names, warnings) = self
            .with_parsed(&edited.text, |config| self.find_extra_backends(config, &edited.backend));
        edited.warnings.extend(warnings);
        for name in extra_names {
            match self.extend_custom_backend(&mut edited, &name, false) {
                Ok(()) => edited.extra_backends.push(name),
                Err(reason) => edited.warnings.push(format!(
                    "the backend {name} is not drained, so its requests fail during restarts. {reason}"
                )),
            }
        }
        self.add_other_groups(&mut edited)?;
        Ok(edited)
    }

    /// Parses the whole configuration, with `file_text` as the text of the edited file, and runs
    /// `work` on it.
    fn with_parsed<T>(&self, file_text: &str, work: impl FnOnce(&ParsedConfig<'_>) -> T) -> T {
        let (full_config, variables, start) = (
            self.files.full_text(file_text),
            self.files.variables(file_text),
            self.files.lines_before_edited_file(),
        );
        let lines = Vec::from_iter(full_config.lines());
        let backend_parser = BackendParser {
            lines: &lines,
            variables: &variables,
            view: self.view,
            lookup: self.lookup,
        };
        let edited_range = start..start + file_text.lines().count();
        work(&ParsedConfig {
            backends: backend_parser.backends(),
            parser: backend_parser,
            full_config: &full_config,
            file_range: edited_range,
            files: self.files,
        })
    }

    /// Returns the custom backend that serves the group; `None` if baton should generate one.
    fn choose_backend(&self, config: &ParsedConfig<'_>) -> Result<Option<String>, String> {
        let (name, group) = (self.request.backend_name(), &self.view.group);
        let backend_with_name = config.backends.iter().find(|it| it.name == name);
        let is_used = syntax::is_used(config.full_config, name);
        // Another backend may have the same servers, such as one for administrators.
        let is_generated = is_used && backend_with_name.is_none_or(|it| it.is_generated);
        let requested_name =
            if is_generated { Some(name) } else { self.request.backend.as_deref() };
        let custom_backends = || config.backends.iter().filter(|it| !it.is_generated);
        let serves_group = |backend: &&BackendSection<'_>| {
            let mut first_slots = self.view.servers.iter().filter(|it| it.slot == Slot::First);
            // A backend may have only some of the servers on purpose.
            let is_meant_for_group =
                requested_name.is_some() || config.agent_target(backend) == AgentTarget::ThisGroup;
            requested_name.is_none_or(|it| it == backend.name)
                && first_slots.clone().any(|it| backend.has_node(it))
                && (is_meant_for_group || first_slots.all(|it| backend.has_node(it)))
        };
        // Sites that share their servers have a backend each.
        let rank = |candidate: &BackendSection<'_>| {
            let tracks = custom_backends().any(|other| {
                other.members().next().is_some() && config.tracks(candidate, other.name)
            });
            (
                config.agent_target(candidate),
                candidate.name == self.view.backend,
                syntax::is_used(config.full_config, candidate.name),
                !tracks,
                candidate.name == *group,
            )
        };
        let mut candidates = Vec::from_iter(
            custom_backends().filter(serves_group).filter(|it| config.is_in_edited_file(it)),
        );
        let best_rank = candidates.iter().map(|it| rank(it)).max();
        candidates.retain(|it| Some(rank(it)) == best_rank);
        match candidates[..] {
            [.., other, last] if other.name == last.name => Err(config.unsupported_line_message(
                last.lines.start,
                "the file has two backends of this name",
            )),
            [.., other, last] => Err(format!(
                "the backends {} and {} both have the servers of {group}: name one with --backend",
                other.name, last.name
            )),
            [candidate]
                if requested_name.is_none()
                    && config.agent_target(candidate) == AgentTarget::OtherGroup =>
            {
                Err(format!(
                    "the backend {0} has the servers of {group}, but its agent-check asks for something else. To use it all the same, add \
                 --backend {0}. For a new one: --backend {group}",
                    candidate.name
                ))
            }
            [only] => Ok(Some(only.name.to_owned())),
            [] => self
                .check_no_conflict(config, self.request.backend.is_some() || is_used)
                .map(|()| None),
        }
    }

    /// Fails if a generated backend would conflict with an existing one: one that has the same
    /// name, or one that may have the group's servers, which would leave the new backend unused.
    fn check_no_conflict(
        &self,
        config: &ParsedConfig<'_>,
        is_name_chosen: bool,
    ) -> Result<(), String> {
        let (name, group) = (self.request.backend_name(), &self.view.group);
        let is_candidate = |backend: &&BackendSection<'_>| {
            backend.name == name || (!is_name_chosen && !backend.is_generated)
        };
        for backend in config.backends.iter().filter(is_candidate) {
            let (backend_name, has_members) = (backend.name, backend.members().next().is_some());
            if let Some(path) =
                config.file_of(backend.lines.start).filter(|_| has_members || backend_name == name)
            {
                return Err(format!(
                    "the backend {backend_name} is in {path}, which HAProxy loads, too. Repeat this command with that file"
                ));
            }
            if backend.is_generated {
                // baton reorders the lines between its markers, so a section header or a
                // conditional there would be lost.
                let lines = config.parser.lines.iter().enumerate().skip(backend.lines.start);
                let mut generated_lines =
                    lines.take_while(|(_, line)| !line.trim().starts_with("# baton: end"));
                let would_be_lost = |(at, line): &(usize, &&str)| match *at == backend.lines.start {
                    true => syntax::words(line).count() > 2,
                    false => syntax::starts_section(line) || syntax::keyword(line).starts_with('.'),
                };
                match generated_lines.find(would_be_lost) {
                    Some((at, _)) => return Err(config.unsupported_line_message(at, "it would be lost between baton's markers. Move it out, or remove the markers")),
                    None => continue,
                }
            }
            if let Some(reason) =
                config.wrong_port_message(backend).filter(|_| backend_name == name)
            {
                return Err(reason);
            }
            if let Some((server, reason)) = backend.first_unclear() {
                let hint = if backend_name == name {
                    String::new()
                } else {
                    format!(". If {backend_name} is not for {group}, add --backend {name}")
                };
                return Err(format!(
                    "in the backend {backend_name}, {}{hint}",
                    config.unsupported_line_message(server.line_index, reason)
                ));
            }
            if has_members {
                let missing = self
                    .view
                    .servers
                    .iter()
                    .filter(|server| server.slot == Slot::First && !backend.has_node(server));
                let missing = Vec::from_iter(missing.map(|server| {
                    format!("{} ({})", server.name, server.host.as_deref().unwrap_or_default())
                }))
                .join(", ");
                return Err(format!(
                    "the backend {backend_name} has only some servers of {group}: no line has the name or the address of {missing}. If a line \
                     leads there, give it the server's name. To add the others there, repeat this command with --backend {backend_name}"
                ));
            }
        }
        Ok(())
    }

    /// Adds to a custom backend what it needs to drain the group's servers.
    fn extend_custom_backend(
        &self,
        edited: &mut EditedConfig,
        name: &str,
        is_main: bool,
    ) -> Result<(), String> {
        let (text, renames) = self.with_parsed(&edited.text, |config| {
            let backend = config.backends.iter().find(|section| section.name == name && config.is_in_edited_file(section)).ok_or("it is gone")?;
            let unsupported = |UnsupportedLine { line_index: at, reason: problem }| format!("in the backend {name}, {}", config.unsupported_line_message(at, &problem));
            let rewritten = custom_backend::rewrite(&config.parser, backend, is_main).map_err(unsupported)?;
            let lines = config.parser.lines;
            if let Some((at, (old, new))) = references::find_unsupported(lines, |at| config.file_range.contains(&at), backend, &rewritten.renames) {
                return Err(format!("baton finds a server by the name of its node. Rename {old} to {new}, also in {}", config.quote(at)));
            }
            let (head, tail) = (lines.get(config.file_range.start..backend.lines.start), lines.get(backend.lines.end..config.file_range.end));
            // The section may continue in the next file.
            let lines_in_next_file = backend.lines.end.saturating_sub(config.file_range.end);
            if let Some(server) = backend.servers.iter().find(|it| it.line_index >= config.file_range.end) {
                return Err(unsupported(UnsupportedLine { line_index: server.line_index, reason: "it is in another file than the head of its backend".to_owned() }));
            }
            let middle = rewritten.lines.iter().take(rewritten.lines.len().saturating_sub(lines_in_next_file)).map(String::as_str);
            let file_lines = head.unwrap_or_default().iter().copied().chain(middle).chain(tail.unwrap_or_default().iter().copied());
            Ok((String::from_iter(file_lines.flat_map(|line| [line, "\n"])), rewritten.renames))
        })?;
        edited.text = references::update_tracks(&text, name, &renames);
        let backend_suffix =
            if is_main { String::new() } else { format!(" of the backend {name}") };
        edited.notes.extend(renames.iter().map(|(old, new)| {
            format!("server {old}{backend_suffix} is now called {new}, as in the mesh")
        }));
        Ok(())
    }

    /// Returns the extra backends that send to the group's service, and warnings about servers that
    /// will not be drained.
    fn find_extra_backends(
        &self,
        config: &ParsedConfig<'_>,
        main: &str,
    ) -> (Vec<String>, Vec<String>) {
        let (mut extra, mut warnings) = (Vec::new(), Vec::new());
        for backend in &config.backends {
            let (name, target) = (backend.name, config.agent_target(backend));
            if name == main {
                let has_agent =
                    |server: &ServerLine<'_>| server.options().flag("agent-check") == Some(true);
                warnings.extend(backend.servers.iter().filter(|it| !has_agent(it)).map(|server| {
                    format!("server {} has no agent-check. If it belongs to the group, its requests fail during restarts", server.name)
                }));
                continue;
            }
            if !syntax::is_used(config.full_config, main) && target == AgentTarget::NoAgent {
                warnings.extend(config.wrong_port_message(backend));
            }
            let Some((server, _)) = backend.members().next() else { continue };
            if target == AgentTarget::OtherGroup
                || self.groups.iter().any(|it| it == name && *it != self.view.group)
            {
                continue;
            }
            // Static sites share a web server and its port, but each one has its own group.
            let is_same_service = target == AgentTarget::ThisGroup
                || config.tracks(backend, main)
                || self.view.has_process == Some(true);
            let fix = match (config.file_of(server.line_index), is_same_service) {
                _ if backend.is_generated => continue,
                (None, true) => {
                    extra.push(name.to_owned());
                    continue;
                }
                (_, false) if self.view.has_process == Some(false) => continue,
                (Some(_), _) => "Move it into the same file, and repeat this command",
                (None, false) => {
                    "If it is the same service, repeat this command after the first deployment"
                }
            };
            warnings.push(format!(
                "the backend {name} has servers of the group, too, and is not drained, so its requests fail during restarts. {fix}. See {}",
                config.quote(server.line_index)
            ));
        }
        (extra, warnings)
    }

    /// Adds an empty backend for each other group that a frontend names. HAProxy would refuse the
    /// whole file without it.
    fn add_other_groups(&self, edited: &mut EditedConfig) -> Result<(), String> {
        for name in self.groups {
            let full_config = self.files.full_text(&edited.text);
            if syntax::is_used(&full_config, name) && !syntax::has_backend(&full_config, name) {
                let head = format!("backend {name}");
                edited.text = match markers::upsert(&edited.text, name, &head)? {
                    empty if settings::needs_http_mode(&self.files.full_text(&empty), name) => {
                        markers::upsert(&edited.text, name, &format!("{head}\n    mode http"))?
                    }
                    empty => empty,
                };
                edited.notes.push(format!(
                    "backend {name} has no servers yet: repeat this command with -g {name}"
                ));
            }
        }
        Ok(())
    }

    /// Returns the text of the file with a generated backend.
    fn with_generated_backend(&self, file_text: &str) -> Result<String, String> {
        let Self { request, files, view, .. } = self;
        let (name, head) =
            (request.backend_name(), format!("backend {}\n", request.backend_name()));
        // Insert an empty backend first, to see which settings the real one would inherit at that
        // position.
        let config_with_empty_backend = files.full_text(&markers::upsert(file_text, name, &head)?);
        let (lines, current): (Vec<_>, Vec<_>) =
            (config_with_empty_backend.lines().collect(), file_text.lines().collect());
        let start = syntax::backend_range(&lines, name).unwrap_or_default().start;
        let section_lines =
            syntax::backend_range(&current, name).and_then(|range| current.get(range));
        let check = HealthCheck {
            httpchk: request.httpchk.as_deref(),
            current_lines: markers::lines_before_end(section_lines.unwrap_or_default(), name),
            ready_path: view.check_path.as_deref(),
            is_inherited: settings::inherited_defaults(&lines, start)
                .into_iter()
                .any(sets_check_kind),
        };
        let mut text = backend::render(name, view, &check)?;
        let has_mode = text.lines().any(|line| syntax::keyword(line) == "mode");
        if !has_mode && settings::needs_http_mode(&config_with_empty_backend, name) {
            text.insert_str(head.len(), "    mode http\n");
        }
        markers::upsert(file_text, name, &text)
    }
}

/// Which group the agent checks of a backend query. Later variants are a better match for this
/// group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AgentTarget {
    OtherGroup,
    NoAgent,
    ThisGroup,
}

/// Whole configuration, parsed, with the position of the edited file in it.
struct ParsedConfig<'a> {
    parser: BackendParser<'a>,
    backends: Vec<BackendSection<'a>>,
    full_config: &'a str,
    /// Line range of the edited file.
    file_range: Range<usize>,
    files: &'a SurroundingFiles,
}

impl ParsedConfig<'_> {
    fn is_in_edited_file(&self, backend: &BackendSection<'_>) -> bool {
        self.file_range.contains(&backend.lines.start)
    }

    fn agent_target(&self, backend: &BackendSection<'_>) -> AgentTarget {
        let queried_instances = backend
            .servers
            .iter()
            .filter_map(|server| self.parser.queried_instance(&server.options()));
        let target = |instance: String| {
            if instance == self.parser.view.group {
                AgentTarget::ThisGroup
            } else {
                AgentTarget::OtherGroup
            }
        };
        queried_instances.map(target).max().unwrap_or(AgentTarget::NoAgent)
    }

    /// Returns a message if the backend sends to one of the group's nodes, but not to the group's
    /// port.
    fn wrong_port_message(&self, backend: &BackendSection<'_>) -> Option<String> {
        let (at, node) = backend.servers.iter().find_map(|server| {
            if let GroupRelation::OtherPort(node) = server.relation {
                Some((server.line_index, node))
            } else {
                None
            }
        })?;
        let (name, group) = (backend.name, &self.parser.view.group);
        Some(format!(
            "the backend {name} sends to {}, but not to the port {} of {group}. If it is meant, correct its port or the group's. See {}",
            node.name,
            node.port?,
            self.quote(at)
        ))
    }

    /// Returns whether a server of `backend` takes its state from a server of the backend `other`,
    /// by `track`.
    fn tracks(&self, backend: &BackendSection<'_>, other: &str) -> bool {
        let mut tracked = backend
            .servers
            .iter()
            .filter_map(|server| self.parser.variables.expand(server.options().value("track")?));
        backend.name != other
            && tracked.any(|target| {
                target.split_once('/').is_some_and(|(tracked_backend, _)| tracked_backend == other)
            })
    }

    /// Returns the file that contains line `at`, and the line number in that file. The file is
    /// `None` for the edited one.
    fn locate(&self, at: usize) -> (Option<String>, usize) {
        let (files, mut file_start) = match at {
            at if at < self.file_range.start => (&self.files.earlier, 0),
            at if at >= self.file_range.end => (&self.files.later, self.file_range.end),
            at => return (None, at - self.file_range.start + 1),
        };
        for (path, text) in files {
            if at < file_start + text.lines().count() {
                return (Some(path.display().to_string()), at - file_start + 1);
            }
            file_start += text.lines().count();
        }
        (None, 0)
    }

    fn file_of(&self, at: usize) -> Option<String> {
        self.locate(at).0
    }

    fn quote(&self, at: usize) -> String {
        let ((file, number), line) = (self.locate(at), self.parser.lines.get(at).unwrap_or(&""));
        format!(
            "line {number}{}: {}",
            file.map(|it| format!(" of {it}")).unwrap_or_default(),
            to_display_text(line.trim())
        )
    }

    fn unsupported_line_message(&self, at: usize, reason: &str) -> String {
        format!("baton cannot handle {}\nThe reason: {reason}", self.quote(at))
    }
}
