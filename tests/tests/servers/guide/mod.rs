//! The pages in `docs/guide`, word for word, from a laptop and with default settings but for a shorter `min_healthy`.

mod applications;
mod deployments;
mod first_month;
mod growth;
mod servers;

use baton_tests::guide::{Step, all_steps};
use baton_tests::lab::laptop::{LAPTOP, PROJECT};
use baton_tests::lab::{Lab, System};

use crate::groups::{from_laptop, typed};

/// Service that answers with its version, and at `/NAME` with a variable. The version `bad` passes its probe, and fails all else.
const SHOP: &str = "const version = require('fs').readFileSync('VERSION', 'utf8');
require('http').createServer(({ url }, response) => {
  if (version == 'bad' && url != '/health') { console.error('Error: PAYMENT_URL is not set'); response.statusCode = 500; }
  response.end(process.env[url.slice(1)] ?? version);
}).listen(process.argv[2], () => console.log('listening on', process.argv[2]));";

const RELEASE: &str = "service = 'shop'\nexclude = ['.env*']\n[run]\ncommand = ['node', 'shop.js', '${port}']\n[ready]\nhttp = 'http://127.0.0.1:${port}/health'\n";

/// Commands that ask before they change a server.
const ASKING: [&str; 4] = ["group create", "group convert", "server add", "server replace"];

pub(crate) fn page(name: &str) -> String {
    std::fs::read_to_string(format!("{}/../docs/guide/{name}.md", env!("CARGO_MANIFEST_DIR")))
        .unwrap()
}

/// Person who follows a page from its top. The part fails if a command is left out.
struct Reader<'a> {
    lab: &'a Lab,
    steps: std::vec::IntoIter<Step<'static>>,
}

impl<'a> Reader<'a> {
    fn of(lab: &'a Lab, name: &str) -> Self {
        Self { lab, steps: all_steps(page(name).leak()).into_iter() }
    }

    /// Follows the instructions before the next command with these words, and returns that command.
    #[track_caller]
    fn up_to(&mut self, words: &str) -> Step<'static> {
        loop {
            match self.steps.next().expect(words) {
                step @ Step::Run { command, .. } if command.contains(words) => return step,
                step => _ = self.follow(&step),
            }
        }
    }

    /// Like [`Self::up_to`], and runs that command, too. Returns its output.
    #[track_caller]
    fn through(&mut self, words: &str) -> String {
        let step = self.up_to(words);
        self.follow(&step)
    }

    #[track_caller]
    fn follow(&self, step: &Step<'_>) -> String {
        match step {
            Step::Run { command, .. } => {
                let line = if ASKING.iter().any(|it| command.contains(it)) {
                    "( {} --yes ) 2>&1"
                } else {
                    "( {} ) 2>&1"
                };
                step.run_within(self.lab, line).code(0).stdout
            }
            Step::Write { path, append, text, .. } => {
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

/// Starts a mesh as the README has it after `baton init`.
fn mesh(more: &[&str]) -> Option<Lab> {
    let lab = from_laptop(System::Usual, more)?;
    lab.start_authority(90 * 24 * 3600);
    lab.lead("shop.example", &["lb1"]);
    Some(lab)
}

/// Starts a mesh in which `v1` of the shop serves.
fn shop(more: &[&str]) -> Option<Lab> {
    let lab = mesh(more)?;
    put_shop(&lab);
    lab[LAPTOP].put_in_project("baton.toml", RELEASE);
    commit(&lab, "v1");
    typed(
        &lab,
        "baton group create web --servers web1,web2 --port 8000 --balancer lb1 --domain shop.example --yes",
        0,
    );
    typed(&lab, "baton group set web --min-healthy 1s && baton deploy", 0);
    Some(lab)
}

/// Writes the project. Its repository on GitHub is one on `web1`.
fn put_shop(lab: &Lab) {
    for (path, text) in
        [("shop.js", SHOP), (".gitignore", ".env*\n"), (".env.production", "GREETING=hello\n")]
    {
        lab[LAPTOP].put_in_project(path, text);
    }
    lab["web1"].output("git config --global safe.directory '*' && git config --global url.file:///srv/shop.git.insteadOf https://github.com/acme/shop.git");
    lab["web1"].output("git init -q --bare /srv/shop.git && chown -R dev /srv/shop.git");
    typed(
        lab,
        "git init -qb main && git config user.name ann && git config user.email ann@shop.example",
        0,
    );
}

/// Commits and pushes a version.
fn commit(lab: &Lab, version: &str) {
    typed(
        lab,
        &format!(
            "printf {version} >VERSION && git add . && git commit -qm {version} && git push -q dev@web1:/srv/shop.git main"
        ),
        0,
    );
}

/// Returns the different answers that users get at an address.
fn served(lab: &Lab, address: &str) -> String {
    lab[LAPTOP].output(&format!(
        "for i in $(seq 8); do curl -sfL {address} || printf failed; echo; done | sort -u | xargs"
    ))
}

/// Waits until a server that follows the repository has deployed the last commit.
fn await_deployment(lab: &Lab) {
    let commit = typed(lab, "git rev-parse --short=7 HEAD", 0);
    let line = format!("baton rollout list -g web | grep {} | grep -w done", commit.trim());
    crate::shop::within(180, "the deployment of the push", || lab["web1"].shell(&line).code == 0);
}
