//! Real Prometheus that reads a real HAProxy.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use crate::haproxy::Haproxy;
use crate::mesh::wait;
use crate::ports::free_port;
use crate::programs::installed;
use crate::programs::run;

/// Prometheus process that ends when this value is dropped.
pub struct Prometheus {
    port: u16,
    process: Child,
}

/// Returns the path of Prometheus. Skips the calling test if it is not installed.
pub fn find() -> Option<PathBuf> {
    installed("prometheus")
}

/// Makes HAProxy offer its metrics, and returns the port.
pub fn expose(haproxy: &mut Haproxy, program: &Path) -> u16 {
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
    /// Starts Prometheus, which reads the metrics on these ports once a second.
    pub fn start(program: &Path, dir: &Path, targets: &[u16]) -> Self {
        let targets: Vec<_> = targets.iter().map(|port| format!("\"127.0.0.1:{port}\"")).collect();
        let config = format!(
            "global:\n  scrape_interval: 1s\nscrape_configs:\n- job_name: haproxy\n  static_configs:\n  - targets: [{}]\n",
            targets.join(", ")
        );
        let (dir, port) = (dir.join("prometheus"), free_port());
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("prometheus.yml"), config).unwrap();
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
        let this = Self { port, process };
        // Prometheus listens before it has opened its database.
        let ready =
            ["--silent", "--fail", "--noproxy", "*", &format!("{}/-/ready", this.address())];
        wait("Prometheus is ready", || {
            (run(Command::new("curl").args(ready)).code == 0).then_some(())
        });
        this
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
