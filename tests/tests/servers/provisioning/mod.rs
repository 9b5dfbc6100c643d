//! Provisioning of bare servers with real apt. It converges after any interruption, installs the
//! admin's config snippets, and cleans up when a group is removed.

mod first_boot;
mod interruptions;
mod removal;
mod snippets;
mod updates;

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage};
use baton_tests::package::uncompressed_package;

use crate::groups::run_on_laptop;

const PHP_PACKAGES: &str = "nginx php-fpm php-cli php-curl php-gd php-intl php-mbstring php-mysql php-pgsql php-sqlite3 php-xml php-zip";

/// Starts bare servers with an apt mirror and a certificate authority. `shop.example` resolves to
/// `balancer`.
pub(crate) fn start_bare_servers(servers: &[&str], balancer: &str) -> Option<Lab> {
    let mut lab = Lab::start_with(LabImage::SupportHost, [LAPTOP])?;
    lab.switch_to(LabImage::Bare).and_then(|()| lab.add(servers.iter().copied())).unwrap();
    let laptop = lab.set_up_laptop(&uncompressed_package());
    lab.start_apt_mirror(laptop, &["nginx certbot", PHP_PACKAGES]);
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &[balancer]);
    Some(lab)
}

pub(crate) fn deploy(lab: &Lab, group: &str) {
    run_on_laptop(
        lab,
        &format!(
            "baton group set {group} --min-healthy 1s && (test -e baton.toml || baton new) && baton deploy -g {group}"
        ),
        0,
    );
}
