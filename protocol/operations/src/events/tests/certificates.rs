//! Tests of the events about a balancer's certificates.

use crate::events::event::EventKind;
use crate::events::observer::Observer;
use baton_base::id::LogIndex;
use baton_base::time::UnixTime;
use baton_rollout::log::command::ClusterCommand;
use baton_rollout::tests::TestCluster;
use baton_traffic::balancer::state::{BalancerCommand, CertificateReport, CertificateState};
use baton_traffic::site::certificate::Urgency;

fn report(urgency: Option<Urgency>, message: &str) -> ClusterCommand {
    let state = CertificateState {
        valid_until: Some(UnixTime(9)),
        problem: urgency.map(|it| (it, message.to_owned())),
    };
    let report = CertificateReport {
        responds_to: LogIndex(7),
        domains: [("shop.example".parse().unwrap(), state)].into(),
    };
    ClusterCommand::Balancers(BalancerCommand::Certificates("web".parse().unwrap(), report))
}

#[test]
fn certificate_problem_raises_an_event_whenever_it_gets_more_urgent() {
    let mut mesh = TestCluster::with_shop();
    assert!(mesh.submit(2, report(None, "")).outcome.is_err(), "n2 is no balancer");
    let mut observer = Observer::new(&mesh.cluster, UnixTime(0));
    for (urgency, message, events) in [
        (Some(Urgency::Awaited), "no record", 0),
        (None, "", 0),
        (Some(Urgency::Overdue), "refused", 1),
        (Some(Urgency::Overdue), "refused again", 0),
        (Some(Urgency::Expired), "refused again", 1),
    ] {
        mesh.submit_ok(1, report(urgency, message));
        let found = observer.observe_log(&mesh.cluster, UnixTime(0));
        assert_eq!(
            found.iter().filter(|it| it.kind == EventKind::CertificateFailing).count(),
            events,
            "{message}"
        );
    }
}
