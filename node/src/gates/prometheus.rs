//! Gates that query a Prometheus server. A query counts only if it returns exactly one finite
//! number.

use baton_guard::gates::GateResult;
use serde::Deserialize;
use serde_json::Value;

use super::{GateServer, GateTarget};
use baton_api::http_client;
use baton_host::config::PrometheusCheck;

pub(super) async fn measure(check: &PrometheusCheck, target: &GateTarget) -> GateResult {
    try_measure(check, target).await.unwrap_or_else(|reason| GateResult::Inconclusive { reason })
}

async fn try_measure(check: &PrometheusCheck, target: &GateTarget) -> Result<GateResult, String> {
    let run_query = async |query: &str| {
        let window = format!("{}s", target.window.as_secs().max(1));
        query_number(&check.server, &query.replace("${window}", &window)).await
    };
    for (side, servers) in [("updated", &target.updated), ("other", &target.not_updated)] {
        let query = check.requests.replace("${servers}", &instance_pattern(servers));
        let count = run_query(&query).await;
        let count =
            count.map_err(|reason| format!("the requests to the {side} servers: {reason}"))?;
        if count < check.min_requests {
            return Err(format!(
                "the {side} servers had {} requests, and the gate needs {}",
                count.round(),
                check.min_requests
            ));
        }
    }
    let query = check.query.replace("${updated}", &instance_pattern(&target.updated));
    let query = query.replace("${others}", &instance_pattern(&target.not_updated));
    let value = run_query(&query).await?;
    Ok(evaluate(check, value))
}

fn evaluate(check: &PrometheusCheck, value: f64) -> GateResult {
    let PrometheusCheck { pass, fail, .. } = check;
    let rounded = (value * 10_000.0).round() / 10_000.0;
    if fail.is_met(value) {
        GateResult::Failed { finding: format!("{rounded} is {fail}") }
    } else if pass.is_met(value) {
        GateResult::Passed { finding: format!("{rounded} is {pass}") }
    } else {
        let reason = format!("{rounded} is neither {pass}, so that it would pass, nor {fail}");
        GateResult::Inconclusive { reason }
    }
}

/// Returns a regular expression for the label `instance` of these servers: a name or an address,
/// and any port.
fn instance_pattern(servers: &[GateServer]) -> String {
    let names =
        servers.iter().flat_map(|server| [server.name.as_str()].into_iter().chain(server.hosts()));
    let names: Vec<_> = names.map(escape_regex).collect();
    format!("(?:{})(?::[0-9]+)?", names.join("|"))
}

/// Escapes special characters as character classes, because a backslash would have to be escaped
/// again in a query.
fn escape_regex(text: &str) -> String {
    let escape_char = |c: char| match c {
        c if c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | ':') => c.to_string(),
        c => format!("[{c}]"),
    };
    text.chars().map(escape_char).collect()
}

async fn query_number(server: &str, query: &str) -> Result<f64, String> {
    let request =
        http_client::client()?.post(format!("{server}/api/v1/query")).form(&[("query", query)]);
    let response = async {
        http_client::read_text(request.send().await.map_err(http_client::describe_error)?).await
    };
    parse_number(&response.await.map_err(|error| format!("Prometheus does not answer: {error}"))?)
}

/// Response of the Prometheus API, with only the fields that are needed.
#[derive(Deserialize)]
#[serde(tag = "status", rename_all = "lowercase")]
enum QueryResponse {
    Success { data: QueryData },
    Error { error: String },
}

#[derive(Deserialize)]
struct QueryData {
    #[serde(rename = "resultType")]
    kind: String,
    result: Value,
}

/// Timestamp and value, as Prometheus encodes them.
type Sample = (f64, String);

#[derive(Deserialize)]
struct Series {
    value: Sample,
}

fn parse_number(response: &str) -> Result<f64, String> {
    let parse_error = |error| format!("this is not an answer of Prometheus: {error}");
    let QueryData { kind, result } = match serde_json::from_str(response).map_err(parse_error)? {
        QueryResponse::Success { data } => data,
        QueryResponse::Error { error } => {
            return Err(format!("Prometheus refuses the query: {error}"));
        }
    };
    let (_, text) = match kind.as_str() {
        "scalar" => serde_json::from_value(result).map_err(parse_error)?,
        "vector" => single_sample(serde_json::from_value(result).map_err(parse_error)?)?,
        _ => return Err(format!("the query returns a {kind}, and the gate needs a number")),
    };
    let number = text.parse().ok().filter(|number: &f64| number.is_finite());
    number.ok_or_else(|| format!("the query returns {text}, which is not a finite number"))
}

fn single_sample(series: Vec<Series>) -> Result<Sample, String> {
    match <[Series; 1]>::try_from(series) {
        Ok([series]) => Ok(series.value),
        Err(series) if series.is_empty() => Err("the query found no data".to_owned()),
        Err(series) => Err(format!(
            "the query returns {} series, and the gate needs one: add sum() to it",
            series.len()
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vector(values: &[&str]) -> String {
        let series = |value| format!(r#"{{"metric":{{}},"value":[1435781451.781,"{value}"]}}"#);
        let series: Vec<_> = values.iter().map(series).collect();
        let data = format!(r#"{{"resultType":"vector","result":[{}]}}"#, series.join(","));
        format!(r#"{{"status":"success","data":{data}}}"#)
    }

    #[test]
    fn only_one_finite_number_is_a_result() {
        assert_eq!(parse_number(&vector(&["0.25"])), Ok(0.25));
        let scalar = r#"{"status":"success","data":{"resultType":"scalar","result":[1,"3"]}}"#;
        assert_eq!(parse_number(scalar), Ok(3.0));
        let reason = |response: &str| parse_number(response).unwrap_err();
        assert!(reason(&vector(&[])).contains("no data"));
        assert!(reason(&vector(&["1", "2"])).contains("2 series"));
        assert!(reason(&vector(&["NaN"])).contains("NaN"));
        assert!(reason(&vector(&["+Inf"])).contains("+Inf"));
        let matrix = r#"{"status":"success","data":{"resultType":"matrix","result":[]}}"#;
        assert!(reason(matrix).contains("a matrix"));
        let error = r#"{"status":"error","errorType":"bad_data","error":"parse error"}"#;
        assert!(reason(error).contains("parse error"));
        assert!(reason("<html>").contains("not an answer of Prometheus"));
    }

    #[test]
    fn servers_are_found_by_name_or_address() {
        let addresses = vec!["10.0.0.1:7400".to_owned(), "[2001:db8::1]:7400".to_owned()];
        let server = GateServer { name: "web.1".parse().unwrap(), addresses };
        let expected = "(?:web[.]1|10[.]0[.]0[.]1|[[]2001:db8::1[]])(?::[0-9]+)?";
        assert_eq!(instance_pattern(&[server]), expected);
    }
}
