//! Follows the pages in `docs/guide` verbatim from a laptop, with default settings except for a
//! shorter `min_healthy`.

mod applications;
mod deployments;
mod files;
mod first_month;
mod growth;
mod servers;

use baton_tests::guide::{GuideStep, all_steps};
use baton_tests::lab::laptop::{LAPTOP, PROJECT};
use baton_tests::lab::{Lab, LabImage};

use crate::groups::{run_on_laptop, start_with_laptop};

/// Service that answers with its version, and at `/NAME` with a variable. The version `bad` passes
/// its probe, and fails all else.
const SHOP: &str = "const version = require('fs').readFileSync('VERSION', 'utf8');
require('http').createServer(({ url }, response) => {
  if (version == 'bad' && url != '/health') { console.error('Error: PAYMENT_URL is not set'); response.statusCode = 500; }
  response.end(process.env[url.slice(1)] ?? version);
}).listen(process.argv[2], () => console.log('listening on', process.argv[2]));";

const RELEASE: &str = "service = 'shop'\nexclude = ['.env*']\n[run]\ncommand = ['node', 'shop.js', '${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/health'\n";

/// Commands that ask for confirmation before they change a server.
const PROMPTING_COMMANDS: [&str; 4] =
    ["group create", "group convert", "server add", "server replace"];

pub(crate) fn read_guide_page(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../docs/guide/{name}.md", env!("CARGO_MANIFEST_DIR")))
        .unwrap()
}

/// Simulates an admin who follows a guide page from the top. This part of the test suite fails if a
/// command of a page is never run.
struct PageReader<'a> {
    lab: &'a Lab,
    steps: std::vec::IntoIter<GuideStep<'static>>,
}

impl<'a> PageReader<'a> {
    fn new(lab: &'a Lab, name: &str) -> Self {
        Self { lab, steps: all_steps(read_guide_page(name).leak()).into_iter() }
    }

    /// Runs the steps before the next command that contains `pattern`, and returns that command
    /// without running it.
    #[track_caller]
    fn advance_to(&mut self, pattern: &str) -> GuideStep<'static> {
        loop {
            match self.steps.next().expect(pattern) {
                step @ GuideStep::Run { command, .. } if command.contains(pattern) => return step,
                step => _ = self.follow(&step),
            }
        }
    }

    /// Like [`Self::advance_to`], and runs that command, too. Returns its output.
    #[track_caller]
    fn run_through(&mut self, pattern: &str) -> String {
        let step = self.advance_to(pattern);
        self.follow(&step)
    }

    #[track_caller]
    fn follow(&self, step: &GuideStep<'_>) -> String {
        match step {
            GuideStep::Run { command, .. } => {
                let line = if PROMPTING_COMMANDS.iter().any(|it| command.contains(it)) {
                    "( {} --yes ) 2>&1"
                } else {
                    "( {} ) 2>&1"
                };
                step.run_wrapped(self.lab, line).assert_code(0).stdout
            }
            GuideStep::Write { path, append, text, .. } => {
                let laptop = &self.lab[LAPTOP];
                let before = if *append {
                    laptop.output(&format!("cat {PROJECT}/{path}"))
                } else {
                    String::new()
                };
                laptop.put_in_project(path, &format!("{before}\n{text}"));
                String::new()
            }
        }
    }
}

/// Starts a mesh in the state that the README reaches after `baton init`.
fn start_mesh(more: &[&str]) -> Option<Lab> {
    let lab = start_with_laptop(LabImage::Standard, more)?;
    lab.start_authority(90 * 24 * 3600);
    lab.point_domain("shop.example", &["lb1"]);
    Some(lab)
}

/// Starts a mesh in which `v1` of the shop serves.
fn start_shop(more: &[&str]) -> Option<Lab> {
    let lab = start_mesh(more)?;
    put_shop(&lab);
    lab[LAPTOP].put_in_project("baton.toml", RELEASE);
    commit(&lab, "v1");
    run_on_laptop(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example --yes",
        0,
    );
    run_on_laptop(&lab, "baton group set web --min-healthy 1s && baton deploy", 0);
    Some(lab)
}

/// Writes the project. A bare repository on `web1` stands in for GitHub.
fn put_shop(lab: &Lab) {
    for (path, text) in
        [("shop.js", SHOP), (".gitignore", ".env*\n"), (".env.production", "GREETING=hello\n")]
    {
        lab[LAPTOP].put_in_project(path, text);
    }
    lab["web1"].output("git config --global safe.directory '*' && git config --global url.file:///srv/shop.git.insteadOf https://github.com/acme/shop.git");
    lab["web1"].output("git init -q --bare /srv/shop.git && chown -R dev /srv/shop.git");
    run_on_laptop(
        lab,
        "git init -qb main && git config user.name ann && git config user.email ann@shop.example",
        0,
    );
}

/// Commits and pushes a version.
fn commit(lab: &Lab, version: &str) {
    run_on_laptop(
        lab,
        &format!(
            "printf {version} >VERSION && git add . && git commit -qm {version} && git push -q dev@web1:/srv/shop.git main"
        ),
        0,
    );
}

/// Returns the distinct responses to eight requests.
fn distinct_responses(lab: &Lab, address: &str) -> String {
    lab[LAPTOP].output(&format!(
        "for i in $(seq 8); do curl -sfLm 30 {address} || printf failed; echo; done | sort -u | xargs"
    ))
}

/// Returns the response of one server. Only the balancer reaches its port.
fn direct_response(lab: &Lab, address: &str) -> String {
    lab["lb1"].output(&format!("curl -sfm 30 {address}"))
}

/// Waits until a server that follows the repository has deployed the last commit.
fn wait_for_deployment(lab: &Lab) {
    let commit = run_on_laptop(lab, "git rev-parse --short=7 HEAD", 0);
    let line = format!("baton rollout list -g web | grep {} | grep -w done", commit.trim());
    crate::shop::wait_until(180, "the deployment of the push", || {
        lab["web1"].shell(&line).code == 0
    });
}
