//! Follows the manual setups in `tests/steps/applications`, each with real third-party software.

mod files;
mod grpc;
mod java;
mod next;
mod php;
mod scripts;

use baton_tests::client::LoadClient;
use baton_tests::guide::{exact_steps, steps};
use baton_tests::lab::{Lab, LabImage, LabServer};

/// Version whose pages fail with status 500, or are missing.
const BAD_VERSION: &str = "xx";

/// Shortens the probe's deadline for the bad version, and saves a copy of the guide's `baton.toml`.
const SHORT_DEADLINE: &str = r#"cp shop/baton.toml . && sed -i '/^deadline/d; s/^\[ready\]/&\ndeadline = "25s"/' shop/baton.toml"#;

/// An application under test, with its sources in `/root/shop` on `web1`. All its version names
/// have the same length, so that a cache cannot tell their files apart by size.
struct GalleryApp {
    guide: &'static str,
    port: u16,
    /// Changes the sources to a given version.
    edit: fn(&LabServer, &str),
    /// Paths of a page and of a static file, which both contain `shop VERSION`.
    page: &'static str,
    file: &'static str,
    /// curl arguments that upload the word `cat`, and the path at which it is then served.
    upload: Option<(&'static str, &'static str)>,
    /// Whether a server is drained during its update, so that no user reaches the bad version.
    is_drained: bool,
}

/// Starts a mesh of two web servers and a balancer, without any group.
fn start() -> Option<Lab> {
    let lab = Lab::start_with(LabImage::Applications, ["web1", "web2", "lb1"])?;
    lab.install_baton();
    lab.form_mesh();
    Some(lab)
}

fn web_servers(lab: &Lab) -> &[LabServer] {
    &lab.servers()[..2]
}

impl GalleryApp {
    /// Goes through a first deployment, a bad release, an update and a rollback, under load.
    fn follow_guide(&self, lab: &Lab) {
        (self.edit)(&lab["web1"], "v1");
        steps(self.guide, "Set it up").iter().for_each(|step| step.follow(lab, 0));
        self.deploy_first_version(lab);
        self.check_bad_release_update_and_rollback(lab, 20);
    }

    /// Runs the first deployment, connects the balancer, and returns the deployment's output.
    fn deploy_first_version(&self, lab: &Lab) -> String {
        let web1 = &lab["web1"];
        web1.wait_for("baton group list -o json | grep '\"members\":2'");
        // A release of files gets traffic until its probe has failed. The share of failed requests
        // is asserted for the default timing.
        if self.is_drained {
            web1.output("baton group set web --min-healthy 2s");
        }
        // The tests read each server's own uploads and database.
        web1.output("baton group set web --separate-files");
        let [deploy, _] = exact_steps(self.guide, "Deploy");
        let output = deploy.run(lab).assert_code(0);
        lab.start_balancer();
        self.assert_version(lab, "v1");
        if let Some((store, _)) = self.upload {
            web_servers(lab).iter().for_each(|server| _ = self.curl(server, store));
        }
        let output = output.stdout + &output.stderr;
        assert!(!output.contains("blocked") && !output.contains("out of service"), "{output}");
        output
    }

    /// Runs a bad release, an update and a rollback, at `rate` requests per second.
    fn check_bad_release_update_and_rollback(&self, lab: &Lab, rate: u32) {
        let (web1, [deploy, roll_back]) = (&lab["web1"], exact_steps(self.guide, "Deploy"));
        let load = || LoadClient::browse_at((lab["lb1"].address, 80).into(), self.page, rate);
        let client = load();
        (self.edit)(web1, BAD_VERSION);
        if self.is_drained {
            web1.output(SHORT_DEADLINE);
        }
        let output = deploy.run(lab).assert_code(3).stdout;
        web1.output("! test -e baton.toml || mv baton.toml shop");
        let status = if self.page == "/" && !self.is_drained { "status 403" } else { "status 500" };
        assert!(output.contains(status) && !output.contains("<html"), "{output}");
        self.assert_version(lab, "v1");
        let bad = client.finish();

        let client = load();
        (self.edit)(web1, "v2");
        self.assert_atomic_switch(lab, rate, || deploy.follow(lab, 0));
        self.assert_version(lab, "v2");
        let update = client.finish_after(u64::from(rate) * 10);

        let client = load();
        self.assert_atomic_switch(lab, rate, || roll_back.follow(lab, 0));
        self.assert_version(lab, "v1");
        let back = client.finish_after(u64::from(rate) * 10);

        eprintln!("update: {update:?}\nbad release: {bad:?}\nrollback: {back:?}");
        assert_eq!((update.failed, back.failed), (0, 0));
        assert!(
            bad.failures.iter().all(|failure| !self.is_drained && failure.contains("status ")),
            "{bad:?}"
        );
        assert!(bad.failed * 4 < bad.requests, "the balancer went on sending to the bad release");
        if let Some((_, stored)) = self.upload {
            for server in web_servers(lab) {
                assert!(self.curl(server, &format!("$AT{stored}")).contains("cat"));
            }
        }
    }

    /// Asserts that during a rollout of files, each server's page and static file get their new
    /// version together.
    fn assert_atomic_switch(&self, lab: &Lab, rate: u32, rollout: impl FnOnce()) {
        if self.is_drained {
            return rollout();
        }
        let (file, page, pause) = (self.file, self.page, 2.0 / f64::from(rate));
        let script = format!(
            "for i in $(seq 3000); do curl -s -H 'Host: shop.example' localhost{file} localhost{page} localhost{file} \
            | grep -o 'shop v.' | uniq | xargs >>/root/seen; sleep {pause}; done"
        );
        for server in web_servers(lab) {
            server.put_file("/root/look", &script);
            server.output("rm -f seen && systemd-run --collect --unit look sh /root/look");
            server.wait_for("test -s seen");
        }
        rollout();
        for server in web_servers(lab) {
            // A page that lags behind the file, or leads it, would make the version change more
            // than once.
            let seen = server.output("systemctl stop look && grep -o 'shop v.' seen | uniq -c");
            assert_eq!(seen.lines().count(), 2, "{}: {seen}", server.name);
        }
    }

    /// Runs curl on a server. `$AT` in the arguments is the application's local URL.
    fn curl(&self, server: &LabServer, arguments: &str) -> String {
        let at = format!("http://127.0.0.1:{}", self.port);
        server.output(&format!("AT={at}; curl -sSf -H 'Host: shop.example' {arguments}"))
    }

    /// Asserts that each server serves `version`, even to a browser that has cached the previous
    /// version's static file.
    #[track_caller]
    fn assert_version(&self, lab: &Lab, version: &str) {
        let cached = format!(
            "--etag-compare tag --etag-save new-tag -o cached $AT{} && {{ ! [ -s new-tag ] || mv new-tag tag; }} && cat cached",
            self.file
        );
        for server in web_servers(lab) {
            server.output("touch tag");
            for response in
                [self.curl(server, &format!("$AT{}", self.page)), self.curl(server, &cached)]
            {
                assert!(
                    response.contains(&format!("shop {version}")),
                    "{}: {response:.300}",
                    server.name
                );
            }
        }
    }
}
