//! The demo's final report, and the check whether baton's guarantees held.

use std::fmt;
use std::time::Duration;

#[derive(Clone, Debug, Default)]
pub struct DemoSummary {
    /// Number of nodes, each with a service.
    pub hosts: usize,
    /// Size of version 2 in bytes.
    pub release_bytes: u64,
    /// Number of files of version 2.
    pub release_files: usize,
    /// Size of version 1 in bytes. No node had any of its chunks before.
    pub first_bytes: u64,
    /// Bytes that the seeding node sent for version 1; `None` if unknown.
    pub first_seed_sent: Option<u64>,
    /// Bytes that the seeding node sent for version 2; `None` if unknown.
    pub second_seed_sent: Option<u64>,
    /// Bytes of version 2 that the other nodes received, all together.
    pub bytes_received: Option<u64>,
    /// Time from the command until version 2 was staged (complete on disk) everywhere.
    pub staging_time: Option<Duration>,
    /// Time from the first service that went down to the last that came back.
    pub rollout_time: Option<Duration>,
    /// Median of the time during which a single service was not ready.
    pub median_downtime: Option<Duration>,
    /// Maximum number of services down at the same moment, as seen by the prober.
    pub peak_down: usize,
    /// Number of services that may be down at once.
    pub cap: usize,
    pub probes: u64,
    /// Number of requests sent.
    pub requests_sent: u64,
    pub requests_failed: u64,
    /// Requests per second.
    pub rate: f64,
    /// Messages of the first failures.
    pub failures: Vec<String>,
    pub balancer: &'static str,
    /// Version that all services should run at the end.
    pub expected_version: String,
    /// Number of services that report the expected version on their own port.
    pub on_expected_version: usize,
    /// Whether version 2 was broken on purpose.
    pub bad: bool,
    /// Reason why version 2 was rolled back, if it was.
    pub rollback_reason: Option<String>,
}

impl DemoSummary {
    /// Returns a message for each guarantee that was violated.
    pub fn violations(&self) -> Vec<String> {
        let mut violations = Vec::new();
        if self.peak_down > self.cap {
            violations.push(format!(
                "{} services were down at once, over the cap of {}",
                self.peak_down, self.cap
            ));
        }
        if self.requests_failed > 0 {
            violations.push(format!("{} requests failed", self.requests_failed));
        }
        if self.requests_sent == 0 {
            violations.push("no request was sent".to_owned());
        }
        if self.on_expected_version != self.hosts {
            violations.push(format!(
                "{} of {} services run {}",
                self.on_expected_version, self.hosts, self.expected_version
            ));
        }
        violations
    }

    /// Returns the mean number of bytes of version 2 that a node received.
    fn received_per_node(&self) -> Option<u64> {
        self.bytes_received?.checked_div(self.receivers()?)
    }

    fn receivers(&self) -> Option<u64> {
        u64::try_from(self.hosts.saturating_sub(1)).ok()
    }

    /// Returns the summary as JSON: sizes in bytes, times in seconds, and `null` for what is
    /// unknown.
    pub fn to_json(&self) -> serde_json::Value {
        let seconds = |time: Option<Duration>| time.map(|time| time.as_secs_f64());
        serde_json::json!({
            "hosts": self.hosts,
            "first": { "bytes": self.first_bytes, "sent_by_seed": self.first_seed_sent },
            "second": {
                "bytes": self.release_bytes,
                "files": self.release_files,
                "sent_by_seed": self.second_seed_sent,
                "new_to_each_host": self.received_per_node(),
                "saved": self.bytes_saved(),
            },
            "staged_seconds": seconds(self.staging_time),
            "rollout_seconds": seconds(self.rollout_time),
            "restart_seconds": seconds(self.median_downtime),
            "most_down": self.peak_down,
            "cap": self.cap,
            "probes": self.probes,
            "balancer": self.balancer,
            "requests": self.requests_sent,
            "requests_a_second": self.rate,
            "requests_failed": self.requests_failed,
            "failures": self.failures,
            "wanted": self.expected_version,
            "on_wanted": self.on_expected_version,
            "rolled_back_because": self.rollback_reason,
            "not_held": self.violations(),
        })
    }

    /// Returns the bytes of version 2 that the other nodes did not have to receive.
    fn bytes_saved(&self) -> Option<u64> {
        Some((self.release_bytes * self.receivers()?).saturating_sub(self.bytes_received?))
    }
}

impl fmt::Display for DemoSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut line = |name: &str, value: String| writeln!(f, "  {name:<24}{value}");
        line("hosts", self.hosts.to_string())?;
        line("release", format!("{} in {} files", mib(self.release_bytes), self.release_files))?;
        let describe_first =
            |sent| format!("{} of {} to a mesh that had none", mib(sent), mib(self.first_bytes));
        line("version 1: seed sent", format_or_unknown(self.first_seed_sent, describe_first))?;
        let received_per_node = format_or_unknown(self.received_per_node(), mib);
        let describe_second =
            |sent| format!("{}; {received_per_node} of it was new to each host", mib(sent));
        line("version 2: seed sent", format_or_unknown(self.second_seed_sent, describe_second))?;
        line(
            "saved by deduplication",
            format_or_unknown(self.bytes_saved(), |bytes| {
                format!(
                    "{} of what {} hosts would have to receive",
                    mib(bytes),
                    self.hosts.saturating_sub(1)
                )
            }),
        )?;
        line("staged everywhere after", format_or_unknown(self.staging_time, seconds))?;
        line("rollout took", format_or_unknown(self.rollout_time, seconds))?;
        let restart = |time| format!("{} without an answer", seconds(time));
        line("a single restart", format_or_unknown(self.median_downtime, restart))?;
        let peak_text =
            format!("{} at once, cap {} ({} probes)", self.peak_down, self.cap, self.probes);
        line("most services down", peak_text)?;
        let requests_text =
            format!("{} sent by {}, {:.0} a second", self.requests_sent, self.balancer, self.rate);
        line("requests", requests_text)?;
        line("requests failed", self.requests_failed.to_string())?;
        line(
            &format!("on {}", self.expected_version),
            format!("{} of {}", self.on_expected_version, self.hosts),
        )?;
        if let Some(reason) = &self.rollback_reason {
            line("rolled back because", reason.clone())?;
        }
        line("min_healthy", "1s, for a short demo; the default is 10s".to_owned())?;
        self.failures.iter().try_for_each(|failure| writeln!(f, "  failed: {failure}"))
    }
}

fn format_or_unknown<T>(value: Option<T>, text: impl Fn(T) -> String) -> String {
    value.map_or_else(|| "unknown".to_owned(), text)
}

/// Formats a number of bytes in MiB.
pub fn mib(bytes: u64) -> String {
    // Only a size of petabytes would lose digits here.
    format!("{:.1} MiB", bytes as f64 / 1_048_576.0)
}

fn seconds(duration: Duration) -> String {
    format!("{:.2} s", duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn passing_summary() -> DemoSummary {
        DemoSummary {
            hosts: 20,
            release_bytes: 64 << 20,
            peak_down: 2,
            cap: 2,
            requests_sent: 1000,
            rate: 220.0,
            expected_version: "v2".into(),
            on_expected_version: 20,
            ..DemoSummary::default()
        }
    }

    #[test]
    fn each_violated_guarantee_is_reported() {
        assert!(passing_summary().violations().is_empty());
        let over = DemoSummary { peak_down: 3, ..passing_summary() };
        let failed = DemoSummary { requests_failed: 1, ..passing_summary() };
        let unused = DemoSummary { requests_sent: 0, ..passing_summary() };
        let left = DemoSummary { on_expected_version: 19, ..passing_summary() };
        for summary in [over, failed, unused, left] {
            assert_eq!(summary.violations().len(), 1, "{:?}", summary.violations());
        }
    }

    #[test]
    fn missing_values_are_shown_as_unknown() {
        let text = passing_summary().to_string();
        let line = |name: &str| text.lines().find(|line| line.contains(name)).unwrap().to_owned();
        assert!(line("version 2: seed sent").ends_with("unknown"));
        assert!(line("saved by dedup").ends_with("unknown"));
        let measured = DemoSummary {
            second_seed_sent: Some(2 << 20),
            bytes_received: Some(19 << 20),
            ..passing_summary()
        };
        let text = measured.to_string();
        assert!(text.contains("2.0 MiB") && text.contains("1197.0 MiB"), "{text}");
        assert!(text.contains("1s"));
        let json = measured.to_json();
        assert_eq!(json["second"]["new_to_each_host"], 1 << 20);
        assert!(json["restart_seconds"].is_null(), "{json}");
    }
}
