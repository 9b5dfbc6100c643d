//! Parses HAProxy's responses to `show stat` (CSV; management guide, section 9.1) and to
//! `show servers state`.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use baton_api::fix::Fix;
use baton_api::shell::suggest;
use baton_base::collect::CollectTree as _;
use baton_base::limits::{BALANCER_SERVERS_MAX, BALANCER_STATE_BYTES_MAX};
use baton_base::slot::ServerName;
use baton_guard::request_counts::{Details, RequestCount};
use baton_traffic::balancer::reading::{AgentCheckState, BackendServer, FAILS_CHECK, Weighting};
use baton_traffic::balancer::weight::Weight;

use crate::haproxy_latency::LatencySample;

/// Weight of each server in HAProxy's configuration.
pub(super) type ConfiguredWeights = BTreeMap<ServerName, u32>;

/// Positions of the fields that are needed. HAProxy adds new fields only at the end.
struct Columns {
    backend: usize,
    name: usize,
    queued: usize,
    sessions: usize,
    status: usize,
    weight: usize,
    agent: usize,
    check: Option<usize>,
    check_code: Option<usize>,
    check_text: Option<usize>,
    cookie: usize,
    address: Option<usize>,
    algorithm: usize,
    served: [Option<usize>; 4],
    failed: [Option<usize>; 3],
}

/// Splits a line into its fields. Text from other sources, such as the last response to a check, is
/// quoted and may contain commas. A quote inside it is doubled.
fn fields(line: &str) -> impl Iterator<Item = &str> {
    let mut quoted = false;
    line.split(move |c| {
        quoted ^= c == '"';
        c == ',' && !quoted
    })
}

impl Columns {
    fn from_header(header: &str) -> Option<Self> {
        let column = |field: &str| header.split(',').position(|it| it == field);
        Some(Self {
            backend: column("pxname")?,
            name: column("svname")?,
            queued: column("qcur")?,
            sessions: column("scur")?,
            status: column("status")?,
            weight: column("weight")?,
            agent: column("agent_status")?,
            check: column("check_status"),
            check_code: column("check_code"),
            check_text: column("check_desc"),
            cookie: column("cookie")?,
            address: column("addr"),
            algorithm: column("algo")?,
            served: ["hrsp_1xx", "hrsp_2xx", "hrsp_3xx", "hrsp_4xx"].map(column),
            // HAProxy counts the 502, 503 and 504 responses that it generates itself among a
            // server's errors, and not among its 5xx.
            failed: ["hrsp_5xx", "econ", "eresp"].map(column),
        })
    }

    /// Parses one line; `None` if it is incomplete, or its server name is not a valid node name.
    fn parse_server(
        &self,
        line: &str,
        algorithm: &str,
        configured_weights: &ConfiguredWeights,
    ) -> Option<(ServerName, BackendServer)> {
        let field = |column: usize| fields(line).nth(column);
        let count = |column: usize| field(column).and_then(|text| text.parse::<u32>().ok());
        let name = field(self.name)?.parse().ok()?;
        let (status, weight) = (field(self.status)?, count(self.weight).unwrap_or_default());
        let active = count(self.sessions).unwrap_or_default();
        let sessions = active.saturating_add(count(self.queued).unwrap_or_default());
        let up = is_up(status);
        let fails_check = self.check.and_then(field).is_some_and(is_failed_check);
        let state = if up && weight == 0 {
            format!("{status}, weight 0")
        } else if status == "DOWN" && fails_check {
            let reason = [self.check_text.or(self.check), self.check_code];
            let reason: Vec<_> = reason.into_iter().filter_map(|column| field(column?)).collect();
            format!("{status}{FAILS_CHECK}{}", reason.join(" ").trim())
        } else {
            status.to_owned()
        };
        let agent = agent_check_state(field(self.agent)?);
        let drains = status.starts_with("DRAIN") || status.starts_with("NOLB");
        let sticky = (up || drains) && field(self.cookie).is_some_and(|it| !it.is_empty());
        let weighting = weighting(algorithm, configured_weights.get(&name).copied(), weight);
        let (sends, state) = (up && weight > 0, truncate(state));
        // Only an HTTP check has a status code of 100 or more.
        let has_http_check = self.check_code.and_then(count).is_some_and(|status| status >= 100);
        // A TCP backend leaves the fields for HTTP empty.
        let sum = |indices: &[Option<usize>]| {
            indices
                .iter()
                .try_fold(0, |sum: u64, column| sum.checked_add(field((*column)?)?.parse().ok()?))
        };
        let [.., redirected, refused] = self.served;
        let requests = sum(&self.served).zip(sum(&self.failed)).and_then(|(served, failed)| {
            let details = Details { redirected: sum(&[redirected])?, ..Details::default() };
            Some(RequestCount { served, failed, refused: sum(&[refused])?, details })
        });
        Some((
            name,
            BackendServer {
                gets_requests: sends,
                sticky,
                fails_check,
                weighting,
                sessions,
                state,
                agent_check: agent,
                requests,
                has_http_check,
                waiting_requests: 0,
                failing_paths: Vec::new(),
                routes: None,
                stalled_requests: None,
                address: self.address.and_then(field).and_then(|it| it.parse().ok()),
            },
        ))
    }
}

/// Returns how a server's current weight affects its traffic. Only `roundrobin` follows the weights
/// regardless of the load. A socket with `level user` does not report the algorithm.
fn weighting(algorithm: &str, configured: Option<u32>, weight: u32) -> Weighting {
    match (algorithm, configured.unwrap_or_default()) {
        ("roundrobin", 100) => Weighting::Exact(Weight(u8::try_from(weight).unwrap_or(u8::MAX))),
        ("roundrobin", configured) => Weighting::Scaled { configured },
        (algorithm, _) => Weighting::Ignored { algorithm: truncate(algorithm.to_owned()) },
    }
}

/// Returns the state of HAProxy's last connection to the agent. It is empty without an
/// `agent-check`. `L4TOUT`, `L4CON` and `SOCKERR` mean a failure (management guide, section 9.1,
/// "check_status").
fn agent_check_state(status: &str) -> AgentCheckState {
    match status.trim_start_matches("* ") {
        "" => AgentCheckState::Missing,
        "L4TOUT" | "L4CON" | "SOCKERR" => AgentCheckState::Unreachable,
        _ => AgentCheckState::Works,
    }
}

/// Returns whether this status of a health check is a failure. It is empty without a check, and
/// `INI` before the first.
fn is_failed_check(status: &str) -> bool {
    !matches!(
        status.trim_start_matches("* "),
        "" | "INI" | "L4OK" | "L6OK" | "L7OK" | "L7OKC" | "PROCOK"
    )
}

/// Returns whether HAProxy sends to a server with this status. `UP` counts even while checks are
/// starting to fail (`UP 1/3`). `DOWN`, `NOLB`, `DRAIN`, `MAINT` and unknown statuses do not,
/// whatever follows them.
fn is_up(status: &str) -> bool {
    status == "no check" || status == "UP" || status.starts_with("UP ")
}

fn truncate(mut state: String) -> String {
    state.truncate(state.floor_char_boundary(BALANCER_STATE_BYTES_MAX));
    state
}

/// Returns the servers of a backend from a response to `show stat`. If the response is not a table,
/// the error quotes it.
pub(super) fn parse_backend(
    response: &str,
    backend: &str,
    configured_weights: &ConfiguredWeights,
) -> Result<BTreeMap<ServerName, BackendServer>, String> {
    let (columns, lines) = split_table(response)?;
    let is_in_backend = |line: &&str| fields(line).nth(columns.backend) == Some(backend);
    let is_summary = |line: &&str| fields(line).nth(columns.name) == Some("BACKEND");
    let (summary, backend_lines): (Vec<_>, Vec<_>) =
        lines.lines().filter(is_in_backend).partition(is_summary);
    let algorithm = summary.first().and_then(|line| fields(line).nth(columns.algorithm));
    if backend_lines.is_empty() {
        return Err(format!(
            "HAProxy has no servers in a backend {backend}; to add them, run on its machine: \
             {}",
            suggest(Fix::apply_haproxy("GROUP"))
        ));
    }
    let server = |line| {
        let (name, mut server) =
            columns.parse_server(line, algorithm.unwrap_or_default(), configured_weights)?;
        // A socket with `level user` hides the algorithm and the cookies, so assume sticky
        // sessions. A needless `down` at the end of a drain does no harm.
        server.sticky |= algorithm == Some("")
            && ["UP", "DRAIN", "NOLB"].iter().any(|it| server.state.starts_with(it));
        Some((name, server))
    };
    let servers = backend_lines.into_iter().filter_map(server).collect_map();
    if servers.len() > BALANCER_SERVERS_MAX {
        return Err(format!("more than {BALANCER_SERVERS_MAX} servers"));
    }
    Ok(servers)
}

/// Returns the backend, name and state of each server in a response to `show stat`. Skips names
/// that are not valid node names.
pub(super) fn parse_all_servers(
    response: &str,
) -> Result<impl Iterator<Item = (String, ServerName, BackendServer)>, String> {
    let (columns, lines) = split_table(response)?;
    Ok(lines.lines().filter_map(move |line| {
        let (name, server) = columns.parse_server(line, "", &ConfiguredWeights::new())?;
        Some((fields(line).nth(columns.backend)?.to_owned(), name, server))
    }))
}

/// Returns a sample for each server of a backend, from a response to `show stat`.
pub(super) fn latency_samples(
    response: &str,
    backend: &str,
) -> BTreeMap<ServerName, LatencySample> {
    let Ok((columns, lines)) = split_table(response) else { return BTreeMap::new() };
    let header = response.lines().next().unwrap_or_default();
    let indices = ["stot", "wretr", "wredis", "hrsp_other", "rtime"]
        .map(|name| header.split(',').position(|it| it == name));
    let backend_lines =
        lines.lines().filter(|line| fields(line).nth(columns.backend) == Some(backend));
    let parse_sample = |line| {
        let [total, retried, redispatched, other_responses, mean] =
            indices.map(|index| fields(line).nth(index?)?.parse::<u64>().ok());
        let sent = [retried?, redispatched?, other_responses?]
            .into_iter()
            .fold(total?, u64::saturating_sub);
        Some((
            fields(line).nth(columns.name)?.parse().ok()?,
            LatencySample { sent, mean_ms: mean?.min(u32::MAX.into()) },
        ))
    };
    backend_lines.filter_map(parse_sample).collect_map()
}

/// Splits a response to `show stat` into its header and its rows. If the response is not a table,
/// the error quotes it.
fn split_table(response: &str) -> Result<(Columns, &str), String> {
    let (header, lines) = response.split_once('\n').unwrap_or((response, ""));
    let columns = header.strip_prefix("# ").and_then(Columns::from_header);
    Ok((
        columns.ok_or_else(|| format!("HAProxy says: {}", truncate(header.trim().to_owned())))?,
        lines,
    ))
}

/// Returns the configured weight of each server of a backend, from a response to
/// `show servers state`.
pub(super) fn weights(response: &str, backend: &str) -> ConfiguredWeights {
    let backend_lines = state_rows(response, ["be_name", "srv_name", "srv_iweight"])
        .filter(|[it, ..]| *it == backend);
    backend_lines
        .filter_map(|[_, name, weight]| Some((name.parse().ok()?, weight.parse().ok()?)))
        .collect_map()
}

/// Returns the address of each server by backend and name, from a response to `show servers state`.
pub(super) fn addresses(response: &str) -> BTreeMap<(String, ServerName), SocketAddr> {
    let address = |[backend, name, ip, port]: [&str; 4]| {
        let address = SocketAddr::new(ip.parse().ok()?, port.parse().ok()?);
        Some(((backend.to_owned(), name.parse().ok()?), address))
    };
    state_rows(response, ["be_name", "srv_name", "srv_addr", "srv_port"])
        .filter_map(address)
        .collect_map()
}

/// Returns these columns of each complete row in a response to `show servers state` (management
/// guide, section 9.3).
fn state_rows<'a, const N: usize>(
    response: &'a str,
    columns: [&str; N],
) -> impl Iterator<Item = [&'a str; N]> {
    let mut lines = response.lines().skip_while(|line| !line.starts_with("# "));
    let header: Vec<_> = lines.next().into_iter().flat_map(|it| it.split(' ').skip(1)).collect();
    let indices = columns.map(|column| header.iter().position(|it| *it == column));
    lines.filter_map(move |line| {
        let fields: Vec<_> = line.split(' ').collect();
        let selected: Option<Vec<_>> =
            indices.iter().map(|at| fields.get((*at)?).copied()).collect();
        selected?.try_into().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Some fields of the header that HAProxy 2.6 prints.
    const HEAD: &str = "# pxname,svname,qcur,qmax,scur,smax,slim,stot,bin,bout,dreq,dresp,ereq,econ,\
                        eresp,wretr,wredis,status,weight,act,bck,last_chk,agent_status,cookie,algo,";

    fn read(response: &str, backend: &str) -> Result<BTreeMap<ServerName, BackendServer>, String> {
        parse_backend(response, backend, &ConfiguredWeights::new())
    }

    fn server(status: &str, weight: u32) -> BackendServer {
        server_with_agent(status, weight, "L7OK")
    }

    fn server_with_agent(status: &str, weight: u32, agent: &str) -> BackendServer {
        let checked = r#""Layer7 wrong status, code: 503, ""no"" database""#;
        let line =
            format!("web,web1,1,9,2,9,,7,0,0,,0,,0,0,0,0,{status},{weight},1,0,{checked},{agent},");
        let mut servers = read(&format!("{HEAD}\n{line}\n\n"), "web").unwrap();
        servers.remove(&"web1".parse().unwrap()).unwrap()
    }

    #[test]
    fn only_a_server_that_is_up_with_a_weight_gets_traffic() {
        for status in ["UP", "UP 1/3", "no check"] {
            assert!(server(status, 100).gets_requests, "{status}");
            assert!(!server(status, 0).gets_requests, "{status}");
        }
        for status in [
            "DOWN",
            "DOWN 1/3",
            "DOWN (agent)",
            "MAINT",
            "MAINT (via web/web2)",
            "MAINT (resolution)",
            "DRAIN",
            "DRAIN (agent)",
            "NOLB",
            "NOLB 1/2",
            "UPSIDE",
            "",
        ] {
            assert!(!server(status, 100).gets_requests, "{status}");
        }
    }

    #[test]
    fn sessions_include_the_queue_and_the_state_quotes_haproxy() {
        let seen = server("UP", 0);
        assert_eq!((seen.sessions, seen.state.as_str()), (3, "UP, weight 0"));
        assert_eq!(server("MAINT", 0).state, "MAINT");
        assert_eq!(server(&"x".repeat(500), 1).state.len(), BALANCER_STATE_BYTES_MAX);
    }

    #[test]
    fn missing_or_unreachable_agent_is_detected() {
        for (status, link) in [
            ("", AgentCheckState::Missing),
            ("L4TOUT", AgentCheckState::Unreachable),
            ("* L4CON", AgentCheckState::Unreachable),
            ("L7OK", AgentCheckState::Works),
            ("INI", AgentCheckState::Works),
        ] {
            assert_eq!(server_with_agent("UP", 1, status).agent_check, link, "{status:?}");
        }
    }

    #[test]
    fn invalid_or_oversized_response_is_an_error() {
        let denied = Err("HAProxy says: Permission denied".into());
        assert_eq!(read("Permission denied\n\n", "web"), denied);
        assert_eq!(read("", "web"), Err("HAProxy says: ".into()));
        assert!(
            read(&format!("{HEAD}\n\n"), "web")
                .unwrap_err()
                .contains("no servers in a backend web")
        );
        let lines: String = (0..=BALANCER_SERVERS_MAX)
            .map(|n| format!("web,s{n},0,0,0,0,,,,,,,,,,,,UP,1,,,,,\n"))
            .collect();
        assert!(read(&format!("{HEAD}\n{lines}"), "web").is_err());
    }

    #[test]
    fn servers_of_other_backends_are_left_out() {
        let line = |backend, name| format!("{backend},{name},0,0,0,0,,,,,,,,,,,,UP,1,,,,,\n");
        let text = format!("{HEAD}\n{}{}", line("web", "web1"), line("shop", "shop1"));
        let servers = read(&text, "web").unwrap();
        assert_eq!(servers.keys().map(ToString::to_string).collect::<Vec<_>>(), ["web1"]);
    }

    #[test]
    fn configured_weights_come_from_the_requested_backend_only() {
        let text = "1\n# be_id be_name srv_id srv_name srv_addr srv_op_state srv_admin_state \
                    srv_uweight srv_iweight srv_time_since_last_change\n\
                    2 web 1 web1 10.0.0.1 2 0 0 100 5\n2 web 2 web2 10.0.0.2 2 0 1 1 5\n\
                    3 shop 1 shop1 10.0.0.3 2 0 7 7 5\n2 web\n\n";
        let expected = [("web1", 100), ("web2", 1)].map(|(name, it)| (name.parse().unwrap(), it));
        assert_eq!(weights(text, "web"), BTreeMap::from(expected));
        assert_eq!(weights("Permission denied\n", "web"), BTreeMap::new());
    }

    #[test]
    fn truncated_lines_and_invalid_names_are_skipped() {
        let text = format!("{HEAD}\nweb,a b,0,0,0,0,,,,,,,,,,,,UP,1\nweb,web1,0\n,,,");
        assert_eq!(read(&text, "web"), Ok(BTreeMap::new()));
    }
}
