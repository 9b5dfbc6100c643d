//! The leader keeps the members' [`reports`], and watches the services by them.

mod alarm_cause;
mod alarms;
pub mod outage;
pub mod reports;
mod services;
pub mod user_impact;
