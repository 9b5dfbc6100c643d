//! Servers as people have them, and a project with several meshes.

use baton_tests::lab::Lab;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::package::debian_package;

use crate::groups::typed;

#[test]
fn a_project_follows_two_meshes_of_servers_with_one_host_name_and_noisy_logins() {
    let Some(lab) = Lab::start([LAPTOP, "web1", "web2", "web3", "stage"]) else { return };
    lab.set_up_laptop(&debian_package());
    for server in ["web1", "web2", "web3"] {
        lab[server].output("echo 127.0.1.1 debian >>/etc/hosts && hostname debian && sed -i '1i printf hello; echo world >&2' /home/dev/.bashrc && echo 'Defaults log_input' >/etc/sudoers.d/log");
    }
    typed(
        &lab,
        "baton init acme --with dev@web1,dev@web2 && baton group create web --servers web1,web2 --port 8000",
        0,
    );
    typed(&lab, "baton status -o json 2>&1 | python3 -m json.tool", 0);
    assert!(
        typed(&lab, "baton group create web --servers debian", 2)
            .contains("The mesh has web1, web2")
    );

    typed(&lab, "baton --mesh staging init staging --with dev@stage", 0);
    assert!(typed(&lab, "baton --mesh staging server list", 0).starts_with("in the mesh staging:"));
    assert!(typed(&lab, "baton --mesh testing status", 2).contains("baton --mesh testing connect"));
    assert!(
        typed(&lab, "baton --mesh staging --ssh dev@web1 status", 2).contains("not known to be in")
    );

    typed(&lab, "baton server add dev@web3 -g web && baton --mesh acme server remove web2", 0);
    let known = typed(&lab, "baton connect", 0);
    assert!(
        known.contains("on dev@web1, or else dev@web3\n") && known.contains("baton --mesh staging"),
        "{known}"
    );
    typed(&lab, "baton --ssh dev@web3 leave && ! baton connect | grep web3", 0);
    lab["web1"].wait_for("! baton server list | grep debian");
    typed(&lab, "baton server add dev@web3 -g web", 0);
    lab["web3"].cut_power();
    assert!(typed(&lab, "baton connect dev@web1,dev@web3", 0).contains("warning: dev@web3"));

    lab["stage"]
        .output("echo 'MaxSessions 1' >/etc/ssh/sshd_config.d/one.conf && systemctl restart ssh");
    assert!(typed(&lab, "baton --mesh staging status", 2).contains("MaxSessions"));
}
