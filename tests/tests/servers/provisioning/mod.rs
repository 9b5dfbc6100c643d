//! Bare servers with real apt: they converge after any interruption, get a person's own lines, and are clean after a removal.

mod interruptions;
mod lines;
mod removal;
mod updates;

use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, System};
use baton_tests::package::uncompressed_package;

use crate::groups::typed;

const PHP: &str = "nginx php-fpm php-cli php-curl php-gd php-intl php-mbstring php-mysql php-pgsql php-sqlite3 php-xml php-zip";

/// Starts bare servers with a mirror and an authority, for which `shop.example` leads to `front`.
pub(crate) fn bare(servers: &[&str], front: &str) -> Option<Lab> {
    let mut lab = Lab::start_with(System::Surroundings, [LAPTOP])?;
    lab.switch_to(System::Bare).and_then(|()| lab.add(servers.iter().copied())).unwrap();
    let laptop = lab.set_up_laptop(&uncompressed_package());
    lab.start_apt_mirror(laptop, &["nginx certbot", PHP]);
    lab.start_authority(90 * 24 * 3600);
    lab.lead("shop.example", &[front]);
    Some(lab)
}

pub(crate) fn deploy(lab: &Lab, group: &str) {
    typed(
        lab,
        &format!(
            "baton group set {group} --min-healthy 1s && (test -e baton.toml || baton new) && baton deploy -g {group}"
        ),
        0,
    );
}
