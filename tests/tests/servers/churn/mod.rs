//! Servers that come and go while nobody is there.

mod addresses;
mod boot;
mod day;
mod disks;
mod list;

use crate::shop::{SCALING as PAGE, Shop, within};

const TWO: [&str; 3] = ["web1", "web2", "lb1"];

impl Shop {
    /// Waits until HAProxy sends to these servers, and to no others.
    #[track_caller]
    fn await_in_balancer(&self, names: &[&str]) {
        within(120, &format!("HAProxy sends to {names:?}"), || {
            let mut used = self.in_balancer();
            used.sort();
            used == names
        });
    }
}
