//! Place of one group in a configuration: its upstream, and the locations that include its file.

use std::collections::{BTreeMap, BTreeSet};

use baton_protocol::id::GroupName;

use super::files::Places;
use super::syntax::Directive;

/// Directives by which an upstream leaves the weighted round robin.
const METHODS: [&str; 5] = ["least_conn", "ip_hash", "hash", "random", "least_time"];

/// Facts from the configuration of nginx.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Layout {
    /// Name of the upstream that includes the group's servers.
    pub(super) upstream: Option<String>,
    /// Method by which that upstream chooses servers, if it names one.
    pub(super) method: Option<String>,
    /// Whether it has a server with `backup`, which rules out `hash`.
    pub(super) has_backup: bool,
    /// Whether a location includes the group's file, and writes baton's log.
    pub(super) is_logged: bool,
    /// Logs that such locations would have inherited, and that baton's own `access_log` would turn off. Each has the words of its
    /// directive, and the names of the sites that it is for; none if it is for all.
    pub(super) logs: BTreeMap<Vec<String>, BTreeSet<String>>,
}

type Logs = Vec<Vec<String>>;

impl Layout {
    /// Reads the layout. `default_log` is the file to which nginx logs without any directive.
    pub(super) fn of(config: &Directive<'_>, group: &GroupName, default_log: &str) -> Self {
        let places = Places::of(group);
        let Some(http) = config.all("http").next() else { return Self::default() };
        let upstream = http.all("upstream").find(|it| it.includes(&places.servers));
        let theirs =
            || upstream.into_iter().flat_map(|it| &it.block).filter(|it| it.file != places.servers);
        let of_http = own_logs(http, &places).unwrap_or_else(|| vec![vec![default_log.to_owned()]]);
        let mut sites = Vec::new();
        for server in http.all("server") {
            let name = server.all("server_name").next().map_or("", |it| it.word(1));
            let name = name.trim_start_matches('.').to_lowercase();
            sites.extend(
                locations(server, &of_http, &places).into_iter().map(|it| (name.clone(), it)),
            );
        }
        let is_logged = !sites.is_empty();
        if !is_logged {
            sites.push((String::new(), of_http));
        }
        let mut logs = BTreeMap::<_, BTreeSet<_>>::new();
        for (name, log) in
            sites.iter().flat_map(|(name, logs)| logs.iter().map(move |it| (name, it)))
        {
            let is_for_all = sites.iter().all(|(_, logs)| logs.contains(log));
            logs.entry(log.clone()).or_default().extend((!is_for_all).then(|| name.clone()));
        }
        Self {
            upstream: upstream.map(|it| it.word(1).to_owned()),
            method: theirs()
                .map(|it| it.word(0))
                .find(|it| METHODS.contains(it))
                .map(str::to_owned),
            has_backup: theirs().any(|it| it.words.contains(&"backup")),
            is_logged,
            logs,
        }
    }
}

/// Returns the logs that a block names itself; `None` if it inherits them.
fn own_logs(block: &Directive<'_>, places: &Places) -> Option<Logs> {
    let own = Vec::from_iter(block.all("access_log").filter(|it| it.file != places.location));
    let words =
        |it: &&Directive<'_>| it.words.iter().skip(1).map(|word| (*word).to_owned()).collect();
    let is_off = own.iter().any(|it| it.word(1) == "off");
    (!own.is_empty()).then(|| own.iter().filter(|_| !is_off).map(words).collect())
}

/// Returns the logs that are to be repeated for each location below `block` that writes baton's log.
fn locations(block: &Directive<'_>, inherited: &Logs, places: &Places) -> Vec<Logs> {
    let own = own_logs(block, places);
    let inner = block
        .all("location")
        .flat_map(|it| locations(it, own.as_ref().unwrap_or(inherited), places));
    let repeated = match &own {
        None => Some(inherited.clone()),
        // `access_log off` beside the include turns baton's log off, too.
        Some(own) => (!own.is_empty()).then(Vec::new),
    };
    inner.chain(repeated.filter(|_| block.includes(&places.location))).collect()
}
