//! Times the deployment of one changed line from a laptop to two servers behind HAProxy, with the
//! `baton.toml` that `baton new` proposes.
//!
//! The baseline copies the sources to one server with rsync and runs the same commands there over
//! ssh, always in the same directory. It skips the installation of dependencies while its inputs
//! are unchanged. Django uses one PostgreSQL server, on the balancer's host.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::time::{Duration, Instant};

use baton_spec::service::{self, BuildRecipe};
use baton_tests::lab::laptop::{LAPTOP, PROJECT};
use baton_tests::lab::{Lab, LabServer};
use baton_tests::mesh::wait;
use baton_tests::package::debian_package;

use crate::median;
use crate::servers;
use crate::steps::{STATISTICS, STATISTICS_PORT, drained_servers};

/// Sample project, created by its framework's generator.
struct Project {
    name: &'static str,
    /// Script that runs on this machine. It creates `project` and downloads the dependencies into
    /// `packages`.
    fetch: &'static str,
    runtime: &'static str,
    /// Options for `baton group create`.
    group: &'static str,
    /// File whose text `edition-0` the front page shows.
    page: &'static str,
    /// Command that runs once for each release, such as a migration.
    task: &'static str,
}

const PROJECTS: [Project; 2] = [
    Project {
        name: "django",
        fetch: r#"python3 -m venv venv; venv/bin/pip install -q --no-compile wagtail==7.0; mkdir project; venv/bin/wagtail start shop project
            venv/bin/pip download -q --python-version 3.13 --only-binary :all: -d packages gunicorn whitenoise 'psycopg[binary]' django==5.2 wagtail==7.0
            cd project; rm Dockerfile; echo 3.13 >.python-version
            ls ../packages | cut -d - -f 1,2 | sed s/-/==/ >requirements.txt
            echo '<p>edition-0</p>' >home/templates/home/welcome_page.html
            printf '%s\n' 'SECRET_KEY = "benchmark"' 'ALLOWED_HOSTS = ["*"]' \
                'MIDDLEWARE.append("whitenoise.middleware.WhiteNoiseMiddleware")' >>shop/settings/production.py
            sed -i 's/backends.sqlite3"/backends.postgresql", "HOST": "lb1", "USER": "postgres"/; s/"NAME": .*db.sqlite3.*/"NAME": "postgres",/' shop/settings/base.py
            rm -r ../venv"#,
        runtime: "python=3.13",
        group: "--persist media --separate-files",
        page: "home/templates/home/welcome_page.html",
        task: "venv/bin/python manage.py migrate --noinput",
    },
    Project {
        name: "next",
        fetch: r#"export NPM_CONFIG_CACHE=$PWD/packages
            npx --yes create-next-app@15.1.6 project --yes --empty --ts --eslint --tailwind --app --no-src-dir --use-npm --disable-git --skip-install
            cd project; npm install --omit-lockfile-registry-resolved=false --ignore-scripts; rm -r node_modules
            echo 24 >.nvmrc
            echo 'export default function Home() { return <p>edition-0</p>; }' >app/page.tsx"#,
        runtime: "nodejs=24",
        group: "",
        page: "app/page.tsx",
        task: "true",
    },
];

/// Variables that make a build use the downloaded dependencies, because the servers of a lab cannot
/// reach a package index.
const OFFLINE: &str = "PIP_NO_INDEX=1 PIP_FIND_LINKS=/srv/packages NPM_CONFIG_OFFLINE=true NPM_CONFIG_AUDIT=false NEXT_TELEMETRY_DISABLED=1";

/// Prefixes of the output lines that mark the end of each step before the rollout.
const STEP_MARKERS: [&str; 4] = ["uploaded", "compile-begins", "compile-ends", "release "];

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(clap::Args)]
pub struct DailyOptions {
    /// Measure only this project.
    #[arg(value_parser = PROJECTS.map(|it| it.name))]
    project: Option<String>,
}

/// Seconds from the command to each of [`STEP_MARKERS`], to the first drain, and to the end.
type Timestamps = [f64; 6];

pub fn compare(options: &DailyOptions, runs: u32, alone: bool) {
    println!(
        "| project | tool | upload | dependencies | compile | pack | tasks and transfer | until the first drain | rollout |\n|{}",
        " --- |".repeat(9)
    );
    for project in PROJECTS
        .iter()
        .filter(|project| options.project.as_deref().is_none_or(|name| name == project.name))
    {
        let lab = servers::start(&["web1", "web2", "lb1", LAPTOP]);
        project.prepare(&lab);
        let line = (!alone).then(|| project.prepare_rsync(&lab));
        // The tools take turns, because the machine's speed drifts. The first turn installs and fills the caches.
        let turns = (1..=runs + 1).map(|edition| {
            let baton_times = project.deploy(&lab, edition);
            (baton_times, line.as_ref().map(|line| run_timed(&lab[LAPTOP], line, || false)))
        });
        let turns = Vec::from_iter(turns).split_off(1);
        let baton_time = project.print("baton", turns.iter().map(|(times, _)| *times));
        if !alone {
            let other =
                project.print("rsync and ssh", turns.iter().filter_map(|(_, times)| *times));
            println!("| {} | ratio | | | | | | {:.2} | |", project.name, baton_time / other);
        }
    }
}

impl Project {
    /// Deploys the first edition.
    fn prepare(&self, lab: &Lab) {
        let (laptop, web1, lb1) = (lab.set_up_laptop(&debian_package()), &lab["web1"], &lab["lb1"]);
        let script = format!("set -e; {}; cd ..", self.fetch);
        [laptop, web1].iter().for_each(|server| server.fetch(&script, "/srv"));
        laptop.output(&format!("cp -aT /srv/project {PROJECT} && chown -R ann: {PROJECT}"));
        web1.output(
            "mkdir -p /var/cache/baton/web && cp -r /srv/packages /var/cache/baton/web/.npm",
        );
        lb1.output(r#"cd /etc/postgresql/*/main && echo "listen_addresses = '*'" >>postgresql.conf && echo 'host all all samenet trust' >>pg_hba.conf && systemctl start postgresql"#);
        assert!(web1.put_mirror(&[self.runtime]));
        web1.use_mirror();
        lb1.put_file("/root/statistics", STATISTICS);
        lb1.output("cat statistics >>/etc/haproxy/haproxy.cfg && systemctl start haproxy");
        for line in [
            "git init -q && baton new && baton init acme --with dev@web1,dev@web2 --witness dev@lb1",
            r#"sed -i -E '/^\[build\]/,/^$/ s/^(command = .*"-c", ")(.*)"\]$/\1echo compile-begins \&\& \2 \&\& echo compile-ends"]/' baton.toml"#,
            &format!(
                "baton group create web --servers web1,web2 --port 8000 --balancer lb1 {}",
                self.group
            ),
            &format!("printf '%s\\n' {OFFLINE} | baton env import --build=only"),
            "baton group set web --min-healthy 2s && baton deploy",
        ] {
            laptop.run_as_user(line).assert_code(0);
        }
    }

    fn edit(&self, laptop: &LabServer, edition: u32) {
        laptop
            .run_as_user(&format!("sed -i 's/edition-[0-9]*/edition-{edition}/' {}", self.page))
            .assert_code(0);
    }

    fn deploy(&self, lab: &Lab, edition: u32) -> Timestamps {
        let drains = || !drained_servers((lab["lb1"].address, STATISTICS_PORT).into()).is_empty();
        wait("both servers get users", || (!drains()).then_some(()));
        self.edit(&lab[LAPTOP], edition);
        let moments = run_timed(&lab[LAPTOP], "baton deploy", drains);
        let page = lab["lb1"].output("curl -sS --max-time 20 web2:8000");
        assert!(page.contains(&format!("edition-{edition}")) && moments[4] < moments[5], "{page}");
        moments
    }

    /// Installs the runtime and the build script for the user on `web1`. Returns the command line
    /// that deploys with them.
    fn prepare_rsync(&self, lab: &Lab) -> String {
        let file = service::parse(&lab[LAPTOP].run_as_user("cat baton.toml").stdout).unwrap();
        let BuildRecipe::Command { install: Some(install), command, .. } =
            file.build.unwrap().recipe
        else {
            panic!("the proposal has no step for the dependencies")
        };
        let inputs = Vec::from_iter(install.input_paths.iter().map(|path| path.as_str())).join(" ");
        let (install, command, task) = (&install.command[2], &command[2], self.task);
        let script = format!(
            "export PATH=/opt/runtime/bin:$PATH {OFFLINE} && cd shop && sum=$(cat {inputs} 2>/dev/null | cksum) && \
             if ! grep -qsx \"$sum\" ../installed; then {install} && echo $sum >../installed; fi && {command} && echo 'release ' && {task}"
        );
        lab["web1"].put_file("/home/dev/build", script);
        lab["web1"].output(&format!(
            "micromamba create -qy -p /opt/runtime -c conda-forge {} && cp -r /srv/packages /home/dev/.npm && chown -R dev: /home/dev",
            self.runtime
        ));
        "rsync -a --exclude .git . dev@web1:shop && echo uploaded && ssh dev@web1 sh build"
            .to_owned()
    }

    /// Prints the medians, and returns the median time until the first drain.
    fn print(&self, tool: &str, runs: impl Iterator<Item = Timestamps>) -> f64 {
        let runs =
            Vec::from_iter(runs.map(|[uploaded, begun, compiled, packed, drained, done]| {
                let compile = compiled - begun;
                [
                    uploaded,
                    begun - uploaded,
                    compile,
                    packed - compiled,
                    drained - packed,
                    drained,
                    done - drained,
                ]
            }));
        let cells =
            (0..runs[0].len()).map(|at| format!(" {:.1} |", median(runs.iter().map(|it| it[at]))));
        println!("| {} | {tool} |{}", self.name, String::from_iter(cells));
        median(runs.iter().map(|run| run[5]))
    }
}

/// Runs a command line on the laptop and times its steps. If `drains` never returns true, the end
/// of the command counts as the first drain.
fn run_timed(laptop: &LabServer, line: &str, drains: impl Fn() -> bool) -> Timestamps {
    let begun = Instant::now();
    let now = || begun.elapsed().as_secs_f64();
    let mut child = laptop
        .user_command(&format!("({line}) 2>&1"))
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let lines = BufReader::new(child.stdout.take().unwrap()).lines().map(|it| (now(), it.unwrap()));
    let (lines, drained) = std::thread::scope(|scope| {
        let reader =
            scope.spawn(|| Vec::from_iter(lines.inspect(|(at, it)| eprintln!("{at:6.2} {it}"))));
        while !reader.is_finished() && !drains() {
            std::thread::sleep(POLL_INTERVAL);
        }
        let drained = (!reader.is_finished()).then(now);
        (reader.join().unwrap(), drained)
    });
    assert!(child.wait().unwrap().success(), "{line}");
    let [uploaded, begins, ends, packed] = STEP_MARKERS
        .map(|start| lines.iter().find(|(_, it)| it.starts_with(start)).expect(start).0);
    let done = now();
    [uploaded, begins, ends, packed, drained.unwrap_or(done), done]
}
