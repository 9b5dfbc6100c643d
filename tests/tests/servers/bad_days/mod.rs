//! Failure scenarios: bad releases, an unreachable database, and dead servers.

mod crashes;
mod database;
mod errors;
mod guard;
mod port;
mod rollbacks;
mod site;
mod visit;

use crate::shop::{EIGHT_SERVERS, FOUR_SERVERS, Shop, THREE_SERVERS, wait_until};
