//! Bad releases, a lost database and dead servers.

mod crashes;
mod database;
mod errors;
mod guard;
mod port;
mod site;
mod visit;
mod way_back;

use crate::shop::{EIGHT, FOUR, Shop, THREE, within};
