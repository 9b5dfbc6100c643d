//! Servers that join, leave, fail and return while no admin intervenes.

mod addresses;
mod boot;
mod day;
mod disks;
mod server_list;

use crate::shop::{SCALING_GUIDE as PAGE, Shop, wait_until};

const TWO_SERVERS: [&str; 3] = ["web1", "web2", "lb1"];

impl Shop {
    /// Waits until HAProxy sends to these servers, and to no others.
    #[track_caller]
    fn wait_for_balancer_servers(&self, names: &[&str]) {
        wait_until(120, &format!("HAProxy sends to {names:?}"), || {
            let mut used = self.servers_in_balancer();
            used.sort();
            used == names
        });
    }
}
