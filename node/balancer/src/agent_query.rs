//! Asks a server's agent for the state and the release of one instance.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use baton_base::id::ReleaseId;
use baton_traffic::balancer::reading::AgentCheckState;
use baton_traffic::balancer::upstream_selection::{AgentCheckResponse, RELEASE_QUERY_SUFFIX};
use baton_traffic::balancer::weight::Weight;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Time for an agent to respond, and for a service to accept a connection.
pub(crate) const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) const CONCURRENT_PROBES_MAX: usize = 128;

const RESPONSE_BYTES_MAX: u64 = 256;

/// Returns the state of an instance, and its release if the agent reports it.
pub(crate) async fn query_agent(
    agent: Option<SocketAddr>,
    instance: &str,
) -> (AgentCheckResponse, Option<ReleaseId>) {
    let Some(agent) = agent else {
        return (AgentCheckResponse::Unknown(AgentCheckState::Missing), None);
    };
    let query = async {
        let started = Instant::now();
        let (mut stream, mut response) = (TcpStream::connect(agent).await?, String::new());
        stream.write_all(format!("{instance}{RELEASE_QUERY_SUFFIX}\n").as_bytes()).await?;
        // If this daemon stalled before sending the instance name, the agent may have responded
        // without it, about another instance.
        if started.elapsed() > PROBE_TIMEOUT {
            return Err(io::ErrorKind::TimedOut.into());
        }
        stream.take(RESPONSE_BYTES_MAX).read_to_string(&mut response).await.map(|_| response)
    };
    let Ok(Ok(response)) = timeout(PROBE_TIMEOUT, query).await else {
        return (AgentCheckResponse::Unknown(AgentCheckState::Unreachable), None);
    };
    let (state, release) = response.split_once('\n').unwrap_or((&response, ""));
    (parse_state(state), release.trim_end().parse().ok())
}

fn parse_state(response: &str) -> AgentCheckResponse {
    let percent = response
        .strip_prefix("up ")
        .and_then(|rest| rest.trim_end().strip_suffix('%')?.parse().ok());
    match percent {
        Some(percent) => AgentCheckResponse::Up(Weight(percent).min(Weight::FULL)),
        None if response.starts_with("down") => AgentCheckResponse::Down,
        None => AgentCheckResponse::Unknown(AgentCheckState::Works),
    }
}
