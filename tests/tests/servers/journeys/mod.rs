//! Deploys third-party applications with the README's commands: on bare servers, with real apt,
//! HTTPS, the proposed `baton.toml` and default settings. A browser uses each application during an
//! update and a rollback.

mod django;
mod next;
mod wordpress;

use baton_tests::browser::{Browser, BrowserAction};
use baton_tests::guide::exact_steps;
use baton_tests::lab::laptop::LAPTOP;
use baton_tests::lab::{Lab, LabImage};
use baton_tests::package::uncompressed_package;

use crate::groups::run_on_laptop;

const README: &str = include_str!("../../../../README.md");
const DOMAIN: &str = "shop.example";

/// Database `shop` on the host `laptop`, for the user `shop` with the password in the variable
/// `DB_PASSWORD`.
#[derive(Clone, Copy)]
enum Database {
    Postgres,
    Maria,
    None,
}

impl Database {
    fn start(self, lab: &Lab) {
        lab[LAPTOP].output(match self {
            Self::None => return,
            Self::Postgres => r#"set -e; cd /etc/postgresql/*/main; echo "listen_addresses = '*'" >>postgresql.conf; echo 'host shop shop samenet password' >>pg_hba.conf
                systemctl start postgresql; runuser -u postgres -- psql -c "create user shop password 'of-database'" -c 'create database shop owner shop'"#,
            // InnoDB does not start on the overlay that is the disk of a server.
            Self::Maria => r#"set -e; sed -i /^bind-address/d /etc/mysql/mariadb.conf.d/50-server.cnf; cp -a /var/lib/mysql /dev/shm; mount --bind /dev/shm/mysql /var/lib/mysql
                systemctl start mariadb; mariadb -e 'create database shop; grant all on shop.* to shop identified by "of-database"'"#,
        });
    }
}

/// An application, and what the admin and a visitor do with it.
struct Journey {
    /// Arguments of each `apt-get install` that the mirror must serve, besides those for the
    /// balancer.
    packages: &'static [&'static str],
    database: Database,
    /// Writes the project on the laptop, and provides what its build fetches. Returns false if the
    /// test is skipped.
    project: fn(&Lab) -> bool,
    /// Shell commands that the admin runs after `baton new`, and after the first deployment.
    after_new: &'static str,
    after_deploy: &'static str,
    /// Directory that the servers share.
    uploads: Option<&'static str>,
    /// Browser actions that run once: login and upload.
    first_actions: &'static [BrowserAction],
    /// Browser actions that repeat until the test ends.
    repeated_actions: &'static [BrowserAction],
    /// Shell command that changes the project, and the path that then shows "second edition".
    update: (&'static str, &'static str),
}

impl Journey {
    fn run(&self) {
        let Some(lab) = self.start_lab() else { return };
        self.set_up(&lab);
        let Some(browser) = Browser::start(
            &lab[LAPTOP],
            (DOMAIN, &lab["lb1"]),
            self.first_actions,
            self.repeated_actions,
        ) else {
            return;
        };
        let ([deploy, roll_back, _, _], (change, path)) =
            (exact_steps(README, "Every day"), self.update);
        let are_updated = || {
            [(); 4].map(|()| {
                lab[LAPTOP]
                    .output(&format!("curl -sSf https://{DOMAIN}{path}"))
                    .contains("second edition")
            })
        };
        run_on_laptop(&lab, change, 0);
        deploy.follow(&lab, 0);
        assert_eq!(are_updated(), [true; 4]);
        roll_back.follow(&lab, 0);
        assert_eq!(are_updated(), [false; 4]);
        browser.finish();
    }

    fn start_lab(&self) -> Option<Lab> {
        let mut lab = Lab::start_with(LabImage::SupportHost, [LAPTOP])?;
        lab.switch_to(LabImage::Bare).and_then(|()| lab.add(["web1", "web2", "lb1"])).unwrap();
        let laptop = lab.set_up_laptop(&uncompressed_package());
        lab.start_apt_mirror(laptop, &[&["nginx certbot"], self.packages].concat());
        lab.start_authority(90 * 24 * 3600);
        lab.point_domain(DOMAIN, &["lb1"]);
        self.database.start(&lab);
        laptop.put_in_project(
            ".env.production",
            "DB_PASSWORD=of-database\nSECRET_KEY=not-for-real\n",
        );
        (self.project)(&lab).then_some(lab)
    }

    fn set_up(&self, lab: &Lab) {
        let [init, new, create, import, deploy] = exact_steps(README, "Set it up");
        init.follow(lab, 0);
        let options = suggested_options(&new.run(lab).assert_code(0).stdout);
        run_on_laptop(lab, self.after_new, 0);
        let created =
            create.run_wrapped(lab, &format!("{{}} {options} --yes 2>&1")).assert_code(0).stdout;
        assert!(
            created.contains("install the packages nginx")
                && created.contains("has its certificate"),
            "{created}"
        );
        import.follow(lab, 0);
        if let Some(uploads) = self.uploads {
            let (refusal, path) =
                (deploy.run(lab).assert_code(2), format!("/var/lib/baton-groups/web/{uploads}"));
            assert!(
                refusal.stderr.contains(&format!("Mount shared storage at {path} ")),
                "{refusal:?}"
            );
            // An admin would give the directory to the service's user, which a first start creates.
            for server in ["web1", "web2"] {
                lab[server].output(&format!(
                    "chmod 777 /mnt/shared && mkdir -p {path} && mount --bind /mnt/shared {path}"
                ));
            }
        }
        deploy.follow(lab, 0);
        run_on_laptop(lab, self.after_deploy, 0);
    }
}

/// Returns the `--kind` and `--persist` of the command that `baton new` has printed.
fn suggested_options(output: &str) -> String {
    let command = output.lines().find(|line| line.contains("baton group create")).expect(output);
    let args = Vec::from_iter(command.split_whitespace());
    Vec::from_iter(args.windows(2).filter(|pair| ["--kind", "--persist"].contains(&pair[0])))
        .concat()
        .join(" ")
}
