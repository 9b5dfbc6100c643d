//! Certificate authority and DNS of a lab. The authority is pebble, an ACME test server, on the
//! laptop. DNS is simulated with `/etc/hosts`. No test contacts a real authority.

use super::laptop::LAPTOP;
use super::{Lab, LabServer};

/// File on the laptop with the root of the certificates that pebble issues.
pub const ROOT_CERTIFICATE: &str = "/srv/pebble/root.pem";

impl Lab {
    /// Starts pebble, whose certificates are valid for `seconds`. certbot on each server uses it,
    /// and curl on the laptop trusts it.
    #[track_caller]
    pub fn start_authority(&self, seconds: u32) {
        let laptop = &self[LAPTOP];
        let settings = serde_json::json!({"pebble": {
            "listenAddress": "0.0.0.0:14000", "managementListenAddress": "127.0.0.1:15000", "httpPort": 80, "tlsPort": 443,
            "certificate": "/srv/pebble/api.pem", "privateKey": "/srv/pebble/api.key", "certificateValidityPeriod": seconds,
        }});
        laptop.put_file("/srv/pebble/config.json", settings.to_string());
        // pebble would otherwise sleep at random, refuse some requests on purpose, and leave some
        // challenges out.
        laptop.output(
            "cd /srv/pebble && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=pebble -keyout api.key -out api.pem && \
             systemd-run --unit=pebble -E PEBBLE_VA_NOSLEEP=1 -E PEBBLE_WFE_NONCEREJECT=0 -E PEBBLE_AUTHZREUSE=0 pebble -config $PWD/config.json",
        );
        laptop.wait_for(&format!("curl -sfk https://localhost:15000/roots/0 -o {ROOT_CERTIFICATE} && cat {ROOT_CERTIFICATE} >>/etc/ssl/certs/ca-certificates.crt"));
        self.servers().iter().for_each(LabServer::use_authority);
    }

    /// Makes a domain resolve to these servers on all running machines of the lab.
    #[track_caller]
    pub fn point_domain(&self, domain: &str, to: &[&str]) {
        self.servers()
            .iter()
            .filter(|it| it.is_on())
            .for_each(|it| self.point_domain_on(it, domain, to));
    }

    /// Like [`Lab::point_domain`], for one machine. The authority resolves domains as the laptop
    /// does.
    #[track_caller]
    pub fn point_domain_on(&self, machine: &LabServer, domain: &str, to: &[&str]) {
        // The hosts file has the servers' addresses also after a test has changed the network.
        let lines = String::from_iter(
            to.iter().map(|name| format!("sed -n 's/ {name}$/ {domain}/p' /etc/hosts; ")),
        );
        machine.output(&format!("(grep -v ' {domain}$' /etc/hosts; {lines}) >/etc/hosts.new && mv /etc/hosts.new /etc/hosts"));
    }
}

impl LabServer {
    /// Configures certbot to use the lab's authority.
    pub fn use_authority(&self) {
        self.put_file(
            "/etc/letsencrypt/cli.ini",
            format!("server = https://{LAPTOP}:14000/dir\nno-verify-ssl = true\n"),
        );
    }
}
