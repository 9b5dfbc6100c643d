//! The tables `[gates.NAME]` of the config file. A gate is a check that this node runs during a
//! rollout, to decide whether the release is good.

use core::fmt;
use core::str::FromStr;
use std::time::Duration;

use baton_base::limits::GATE_TIMEOUT_MAX;
use baton_spec::duration;
use serde::Deserialize;

use super::values;

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "RawGateConfig")]
pub struct GateConfig {
    pub check: GateCheck,
    /// Timeout of one measurement.
    pub timeout: Duration,
}

/// Measurement that says whether a release is good.
#[derive(Clone, Debug, PartialEq)]
pub enum GateCheck {
    /// Query of a Prometheus server.
    Prometheus(PrometheusCheck),
    /// Command whose exit code is the result.
    Command(Vec<String>),
    /// URL that responds with a 2xx status if the release is good.
    Http(String),
}

/// Query of a Prometheus server, with the conditions for its result.
#[derive(Clone, Debug, PartialEq)]
pub struct PrometheusCheck {
    pub server: String,
    /// Query for one number, which says how good the release is.
    pub query: String,
    /// Condition under which the release passes.
    pub pass: Threshold,
    /// Condition under which the release fails.
    pub fail: Threshold,
    /// Query for the number of requests to a set of servers.
    pub requests: String,
    /// Minimum number of requests that both the updated servers and the other servers must have
    /// served.
    pub min_requests: f64,
}

/// A comparison with a fixed limit, such as `< 0.01`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Threshold {
    comparison: Comparison,
    limit: f64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Comparison {
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl Comparison {
    const ALL: [(&str, Self); 4] = [
        ("<=", Self::LessOrEqual),
        (">=", Self::GreaterOrEqual),
        ("<", Self::Less),
        (">", Self::Greater),
    ];
}

impl Threshold {
    pub fn is_met(self, number: f64) -> bool {
        match self.comparison {
            Comparison::Less => number < self.limit,
            Comparison::LessOrEqual => number <= self.limit,
            Comparison::Greater => number > self.limit,
            Comparison::GreaterOrEqual => number >= self.limit,
        }
    }
}

impl FromStr for Threshold {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let strip_operator =
            |(sign, comparison)| Some((comparison, text.trim().strip_prefix(sign)?));
        let parsed = Comparison::ALL.into_iter().find_map(strip_operator).and_then(
            |(comparison, limit_text)| {
                let limit =
                    limit_text.trim().parse().ok().filter(|limit: &f64| limit.is_finite())?;
                Some(Self { comparison, limit })
            },
        );
        parsed.ok_or_else(|| {
            format!("\"{text}\" is not a condition: write <, <=, > or >= and a number, such as \"< 0.01\"")
        })
    }
}

impl fmt::Display for Threshold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = Comparison::ALL.into_iter().find(|(_, it)| *it == self.comparison);
        write!(f, "{} {}", sign.map_or("", |(sign, _)| sign), self.limit)
    }
}

/// The keys of `[gates.NAME]` as written, before validation.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, expecting = "a table such as [gates.errors]")]
struct RawGateConfig {
    #[serde(deserialize_with = "values::url")]
    prometheus: Option<String>,
    query: Option<String>,
    #[serde(deserialize_with = "values::threshold")]
    pass: Option<Threshold>,
    #[serde(deserialize_with = "values::threshold")]
    fail: Option<Threshold>,
    requests: Option<String>,
    #[serde(deserialize_with = "values::count")]
    min_requests: Option<f64>,
    #[serde(deserialize_with = "values::command")]
    command: Vec<String>,
    #[serde(deserialize_with = "values::url")]
    http: Option<String>,
    #[serde(deserialize_with = "values::duration")]
    timeout: Option<Duration>,
}

/// Default timeout of a Prometheus query or an HTTP request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// Default timeout of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(60);

impl TryFrom<RawGateConfig> for GateConfig {
    type Error = &'static str;

    /// Validates the keys and applies the defaults. Fails if keys are missing or contradict each
    /// other.
    fn try_from(raw: RawGateConfig) -> Result<Self, Self::Error> {
        let has_query_keys = [&raw.query, &raw.requests].into_iter().any(Option::is_some)
            || [raw.pass, raw.fail].into_iter().any(|it| it.is_some())
            || raw.min_requests.is_some();
        let missing_key_error = "a gate with prometheus also needs query, pass, fail and requests";
        let (check, default_timeout) = match (raw.prometheus, raw.http, raw.command.as_slice()) {
            (Some(server), None, []) => {
                let check = PrometheusCheck {
                    server,
                    query: raw.query.ok_or(missing_key_error)?,
                    pass: raw.pass.ok_or(missing_key_error)?,
                    fail: raw.fail.ok_or(missing_key_error)?,
                    requests: raw.requests.ok_or(missing_key_error)?,
                    min_requests: raw.min_requests.unwrap_or(1.0),
                };
                (GateCheck::Prometheus(check), REQUEST_TIMEOUT)
            }
            (None, ..) if has_query_keys => {
                return Err("query, pass, fail, requests and min_requests need prometheus");
            }
            (None, Some(address), []) => (GateCheck::Http(address), REQUEST_TIMEOUT),
            (None, None, [_, ..]) => (GateCheck::Command(raw.command), COMMAND_TIMEOUT),
            _ => return Err("a gate has one of prometheus, command and http"),
        };
        let timeout = raw.timeout.unwrap_or(default_timeout);
        if timeout.is_zero() || timeout > GATE_TIMEOUT_MAX {
            return Err("timeout must be between 1ms and 1h");
        }
        Ok(Self { check, timeout })
    }
}

/// Validates an HTTP or HTTPS URL, and removes trailing slashes.
pub(super) fn parse_url(text: &str) -> Result<String, String> {
    let host_and_path = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    match host_and_path
        .filter(|host_and_path| !host_and_path.is_empty() && !text.contains(char::is_whitespace))
    {
        Some(_) => Ok(text.trim_end_matches('/').to_owned()),
        None => {
            Err(format!("\"{text}\" is not an address: write http://HOST:PORT or https://HOST"))
        }
    }
}

pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    duration::parse(text).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thresholds_round_trip_through_text() {
        for text in ["< 0.01", "<= 1", "> 5", ">= -2.5"] {
            assert_eq!(text.parse::<Threshold>().unwrap().to_string(), text);
        }
        assert!("<0.5".parse::<Threshold>().unwrap().is_met(0.4));
        assert!(!">= 1".parse::<Threshold>().unwrap().is_met(f64::NAN));
        for text in ["", "0.01", "= 1", "< x", "< NaN", "> inf"] {
            assert!(text.parse::<Threshold>().is_err(), "{text}");
        }
    }
}
