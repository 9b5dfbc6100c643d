//! Golden test for the encoding of the messages between daemon and shim, and of the shim's record.
//! The encoding must not change, because an upgraded daemon talks to shims of older versions.

use std::time::Duration;

use baton_base::codec;
use baton_base::id::ReleaseId;
use serde::Serialize;

use super::identity::ProcessIdentity;
use super::message::{
    Containment, ExitReport, ProcessExit, RunningService, ShimEvent, ShimRejection, ShimRequest,
    ShimResponse, ShimServiceState, ShimStatus, StartParams,
};
use super::record::{ChildRecord, StartRecord};

const GOLDEN: &str = include_str!("../../golden/shim.txt");

fn line(name: &str, value: &impl Serialize) -> String {
    let form = data_encoding::HEXLOWER.encode(&codec::encode(value));
    format!("{name} {form}\n")
}

fn release() -> ReleaseId {
    ReleaseId([7; 32])
}

fn start() -> StartParams {
    StartParams {
        release: release(),
        version: "v1".parse().unwrap(),
        group: "web".parse().unwrap(),
        tree: "/t".into(),
        command: vec!["./serve".to_owned(), "-v".to_owned()],
        env: [("PORT".to_owned(), "8080".to_owned())].into(),
    }
}

fn identity() -> ProcessIdentity {
    ProcessIdentity { pid: 300, start_time: 70_000, boot_id: "b".to_owned() }
}

fn exited(ended: ProcessExit) -> Box<ExitReport> {
    let (ran_for, last_lines) = (Duration::from_millis(1_500), vec!["bye".to_owned()]);
    Box::new(ExitReport {
        release: release(),
        pid: 300,
        run: 2,
        exit: ended,
        was_stop_requested: true,
        ran_for,
        last_lines,
    })
}

fn status(state: ShimServiceState, containment: Containment) -> ShimResponse {
    let shim_version = "0.1.0".to_owned();
    ShimResponse::Status(Box::new(ShimStatus { shim_pid: 299, shim_version, state, containment }))
}

fn requests() -> Vec<String> {
    vec![
        line("Start", &ShimRequest::Start(Box::new(start()))),
        line("Stop", &ShimRequest::Stop { signal: 15, grace: Duration::from_secs(10) }),
        line("Status", &ShimRequest::Status),
        line("Subscribe", &ShimRequest::Subscribe),
        line("Tail", &ShimRequest::Tail { lines: 50 }),
    ]
}

fn responses() -> Vec<String> {
    let version = "v1".parse().unwrap();
    let running_for = Duration::from_secs(9);
    let running = RunningService {
        release: release(),
        version,
        pid: 300,
        run: 2,
        running_for,
        adopted: true,
    };
    let cgroup = || Containment::Cgroup("/c".into());
    let tree = Containment::ProcessTree { reason: "none".to_owned() };
    vec![
        line("Started", &ShimResponse::Started { pid: 300 }),
        line("Stopped", &ShimResponse::Stopped(Some(exited(ProcessExit::Code(1))))),
        line("Stopped never ran", &ShimResponse::Stopped(None)),
        line("Idle", &status(ShimServiceState::Idle, tree)),
        line("Running", &status(ShimServiceState::Running(running.clone()), cgroup())),
        line("Ending", &status(ShimServiceState::Ending(running), cgroup())),
        line("Exited", &status(ShimServiceState::Exited(exited(ProcessExit::Signal(9))), cgroup())),
        line("Lines", &ShimResponse::Lines(vec!["one".to_owned()])),
        line("event Exited", &ShimEvent::Exited(exited(ProcessExit::Unknown))),
    ]
}

fn rejections() -> Vec<String> {
    let (release, pid) = (release(), 300);
    let all = [
        ShimRejection::AlreadyRunning { release, pid },
        ShimRejection::StillEnding { release, pid },
        ShimRejection::Unkillable(2),
        ShimRejection::BadSignal(99),
        ShimRejection::CannotStart("no".to_owned()),
        ShimRejection::CannotRead("no".to_owned()),
        ShimRejection::Busy,
        ShimRejection::Strays(2),
    ];
    all.into_iter()
        .map(|rejection| line(&format!("Refused {}", rejection), &ShimResponse::Refused(rejection)))
        .collect()
}

fn records() -> Vec<String> {
    let (at, containment) = (Duration::from_secs(9), Containment::Cgroup("/c".into()));
    let started =
        StartRecord { start: start(), run: 2, identity: identity(), started_at: at, containment };
    vec![
        line("record Started", &ChildRecord::Started(Box::new(started))),
        line("record Exited", &ChildRecord::Exited(exited(ProcessExit::Code(0)))),
    ]
}

#[test]
fn messages_and_records_keep_their_encoding() {
    let found = [requests(), responses(), rejections(), records()].concat().concat();
    assert!(
        found == GOLDEN,
        "the format has changed, and shims of another version run beside this daemon: add variants at \
         the end. If that is done, node/service/golden/shim.txt becomes:\n{found}"
    );
}
