//! HAProxy and nginx on a server that also runs the baton daemon.

mod addresses;
mod conformance;
mod cookies;
mod names;
mod nginx;
mod sites;

use baton_tests::guide::all_steps;
use baton_tests::lab::Lab;

const NGINX_GUIDE: &str = include_str!("../../../steps/nginx.txt");

/// Sets up nginx on `lb1` by following the guide.
fn start_nginx(lab: &Lab) {
    lab["lb1"].output("rm /etc/nginx/sites-enabled/default && systemctl enable --now nginx");
    all_steps(NGINX_GUIDE).iter().for_each(|step| step.follow(lab, 0));
    lab["lb1"].wait_for("curl -s localhost >/dev/null");
}
