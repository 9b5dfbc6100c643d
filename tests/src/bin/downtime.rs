//! `downtime FILE` reads a prober's log and prints the maximum number of ports that were down at
//! once. It cross-checks the prober, so it uses a different algorithm (intervals) and no code of
//! baton.
//!
//! Each line of the log has a time in microseconds, a port, and `up` or `down`. The output says how
//! often and how long each port was down, and ends with `most down at once: N`. A malformed log is
//! an error.

use std::collections::BTreeMap;
use std::process::ExitCode;

/// Time during which a port was down. There is no end if the port never came back.
struct Downtime {
    port: u16,
    from: u64,
    until: Option<u64>,
}

impl Downtime {
    fn covers(&self, moment: u64) -> bool {
        self.from <= moment && self.until.is_none_or(|until| moment < until)
    }
}

/// Returns all ports in the log, and their downtimes.
fn parse_log(log: &str) -> Result<(Vec<u16>, Vec<Downtime>), String> {
    let (mut ports, mut ended) = (Vec::new(), Vec::new());
    let mut open: BTreeMap<u16, u64> = BTreeMap::new();
    for line in log.lines() {
        let bad = || format!("no line of a prober's log: {line:?}");
        let fields: Vec<_> = line.split_whitespace().collect();
        let [at, port, state] = fields[..] else { return Err(bad()) };
        let (at, port) = (at.parse().map_err(|_| bad())?, port.parse().map_err(|_| bad())?);
        if !ports.contains(&port) {
            ports.push(port);
        }
        match state {
            "down" => {
                open.entry(port).or_insert(at);
            }
            "up" => {
                let from = open.remove(&port);
                ended.extend(from.map(|from| Downtime { port, from, until: Some(at) }));
            }
            _ => return Err(bad()),
        }
    }
    let never_back = open.into_iter().map(|(port, from)| Downtime { port, from, until: None });
    ended.extend(never_back);
    Ok((ports, ended))
}

/// Returns the most ports down at once. The maximum is reached where one of the downtimes begins.
fn max_down(downtimes: &[Downtime]) -> usize {
    let at_once = |moment| downtimes.iter().filter(|it| it.covers(moment)).count();
    downtimes.iter().map(|it| at_once(it.from)).max().unwrap_or(0)
}

fn print_report(log: &str) -> Result<(), String> {
    let (ports, downtimes) = parse_log(log)?;
    for port in ports {
        let of_port: Vec<_> = downtimes.iter().filter(|it| it.port == port).collect();
        let lasted = |downtime: &&Downtime| downtime.until.map(|until| until - downtime.from);
        let total = of_port.iter().filter_map(lasted).sum::<u64>() / 1000;
        let back = if of_port.iter().any(|it| it.until.is_none()) { ", and is still" } else { "" };
        println!("{port}: down {} times, {total} ms in all{back}", of_port.len());
    }
    println!("most down at once: {}", max_down(&downtimes));
    Ok(())
}

fn main() -> ExitCode {
    let Some(file) = std::env::args().nth(1) else {
        eprintln!("usage: downtime FILE");
        return ExitCode::from(2);
    };
    let read = std::fs::read_to_string(&file).map_err(|error| format!("{file}: {error}"));
    match read.and_then(|log| print_report(&log)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(reason) => {
            eprintln!("downtime: {reason}");
            ExitCode::FAILURE
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn most(log: &str) -> usize {
        max_down(&parse_log(log).unwrap().1)
    }

    #[test]
    fn overlapping_downtimes_are_counted_together() {
        assert_eq!(most("0 1 up\n0 2 up\n5 1 down\n9 1 up\n9 2 down\n12 2 up\n"), 1);
        assert_eq!(most("5 1 down\n8 2 down\n9 1 up\n12 2 up\n"), 2);
        assert_eq!(most("5 1 down\n100 2 down\n101 3 down\n102 3 up\n"), 3, "1 never came back");
        assert_eq!(most("0 1 up\n"), 0);
    }

    #[test]
    fn malformed_log_is_an_error() {
        assert!(parse_log("5 1 sideways\n").is_err());
        assert!(parse_log("five 1 up\n").is_err());
        assert!(parse_log("5 1\n").is_err());
    }
}
