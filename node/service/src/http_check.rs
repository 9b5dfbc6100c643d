//! Responds to the HTTP health checks of load balancers other than HAProxy, on the agent-check
//! port.
//!
//! `GET /web` checks the group `web`, `GET /` all groups of this node, and `/web:1` and `/web:2`
//! one slot. The status is 200 while a slot should get requests, and 503 while it is draining,
//! starting or failing. The reason is in the status line, which balancers log.

use super::agent_check::{AgentState, one_line};

pub(super) fn response(state: Option<&AgentState>) -> String {
    let status = match state {
        Some(AgentState::Up { weight_percent: 1.. }) => "200 OK".to_owned(),
        Some(AgentState::Up { .. } | AgentState::Drain | AgentState::DownDrain) => {
            "503 draining".to_owned()
        }
        Some(AgentState::Down { reason }) => format!("503 {}", one_line(reason)),
        Some(AgentState::Idle) => "503 idle".to_owned(),
        None => "503 not known yet".to_owned(),
    };
    format!("HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_is_200_only_when_service_is_up() {
        let status = |state| response(state).lines().next().unwrap().to_owned();
        assert_eq!(status(Some(&AgentState::Up { weight_percent: 100 })), "HTTP/1.1 200 OK");
        assert_eq!(status(Some(&AgentState::Drain)), "HTTP/1.1 503 draining");
        assert_eq!(status(None), "HTTP/1.1 503 not known yet");
        let down = AgentState::Down { reason: "no\r\ndatabase".to_owned() };
        assert_eq!(status(Some(&down)), "HTTP/1.1 503 no  database");
    }
}
