//! Runs a real Prometheus that scrapes HAProxy or baton.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::binaries::find_installed;
use crate::binaries::run;
use crate::haproxy::Haproxy;
use crate::mesh::wait;
use crate::ports::free_port;

/// Prometheus process that ends when this value is dropped.
pub struct Prometheus {
    port: u16,
    process: Child,
}

/// Returns the path of Prometheus. Skips the calling test if it is not installed.
pub fn find() -> Option<PathBuf> {
    find_installed("prometheus")
}

/// Makes HAProxy offer its metrics, and returns the port.
pub fn expose_metrics(haproxy: &mut Haproxy, program: &Path) -> u16 {
    let port = free_port();
    let text = std::fs::read_to_string(&haproxy.config).unwrap();
    let metrics = format!(
        "\nfrontend metrics\n  bind 127.0.0.1:{port}\n  http-request use-service prometheus-exporter\n"
    );
    std::fs::write(&haproxy.config, text + &metrics).unwrap();
    haproxy.restart(program);
    port
}

impl Prometheus {
    /// Starts Prometheus, which scrapes these ports once a second.
    pub fn start(program: &Path, dir: &Path, targets: &[u16]) -> Self {
        let targets: Vec<_> = targets.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        Self::with_rules(program, dir, ("haproxy", &targets), "groups: []")
    }

    /// Starts Prometheus, which scrapes the targets of a job and evaluates the rules once a second.
    pub fn with_rules(
        program: &Path,
        dir: &Path,
        (job, targets): (&str, &[String]),
        rules: &str,
    ) -> Self {
        let config = format!(
            "global: {{ scrape_interval: 1s, evaluation_interval: 1s }}\nrule_files: [rules.yml]\n\
             scrape_configs:\n- job_name: {job}\n  static_configs:\n  - targets: {targets:?}\n"
        );
        let (dir, port) = (dir.join("prometheus"), free_port());
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("prometheus.yml"), config).unwrap();
        std::fs::write(dir.join("rules.yml"), rules).unwrap();
        let log = std::fs::File::create(dir.join("log")).unwrap();
        let process = Command::new(program)
            .arg("--config.file=prometheus.yml")
            .arg("--storage.tsdb.path=data")
            .arg(format!("--web.listen-address=127.0.0.1:{port}"))
            .current_dir(&dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let prometheus = Self { port, process };
        // Prometheus listens before it has opened its database.
        let ready =
            ["--silent", "--fail", "--noproxy", "*", &format!("{}/-/ready", prometheus.address())];
        wait("Prometheus is ready", || {
            (run(Command::new("curl").args(ready)).code == 0).then_some(())
        });
        prometheus
    }

    /// Returns the series that a query finds now.
    #[track_caller]
    pub fn query(&self, query: &str) -> Vec<serde_json::Value> {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--noproxy", "*", "--data-urlencode", &format!("query={query}")]);
        let response =
            run(curl.arg(format!("{}/api/v1/query", self.address()))).assert_code(0).stdout;
        let result =
            &serde_json::from_str::<serde_json::Value>(&response).unwrap()["data"]["result"];
        result.as_array().unwrap_or_else(|| panic!("{response}")).clone()
    }

    /// Returns the address of the API.
    pub fn address(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
