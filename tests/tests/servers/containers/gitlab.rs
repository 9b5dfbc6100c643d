//! A GitLab pipeline that builds and deploys Docker images. Its jobs come from baton's GitLab
//! component and its README.

use baton_tests::binaries::{ExitOutput, baton};
use baton_tests::client::LoadClient;
use baton_tests::guide::command;
use baton_tests::lab::{Lab, LabServer};

use super::assert_version;

const README: &str = include_str!("../../../../integrations/gitlab/README.md");
const TEMPLATE: &str =
    include_str!("../../../../integrations/gitlab/templates/deploy/template.yml");
const RELEASES: &str = include_str!("../../../steps/releases.txt");

/// Inputs that the team gives to the component. The runner has baton on its PATH.
const INPUTS: [(&str, &str); 2] = [("group", "web"), ("directory", "build")];

/// Shell command that changes the project so that its container exits right after it starts.
const CRASH: &str =
    r#"printf '#!/bin/sh\nsleep 1; exit 1\n' >www/serve && echo 'deadline = "5s"' >>baton.toml"#;

/// Deploys two commits and a broken one, and repeats the first job. The servers of `lab` must run
/// an image already.
pub fn deploy_commits_and_roll_back(lab: &mut Lab) {
    lab.add(["runner"]).unwrap();
    let lab = &*lab;
    let key = command(RELEASES, "baton key new github").run(lab).assert_code(0).stdout;
    let runner = GitLabRunner { server: &lab["runner"], key: key.trim().to_owned() };
    let [first, second, broken] = std::thread::scope(|scope| {
        scope.spawn(|| enable_remote_deployments(lab));
        runner.set_up(&lab["web1"].output("cat shop/baton.toml"));
        [("c1", "true"), ("c2", "true"), ("c3", CRASH)]
            .map(|(version, change)| runner.build(version, change))
    });
    runner.deploy(&first).assert_code(0);
    assert_version(lab, "c1");

    let client = LoadClient::browse((lab["lb1"].address, 80).into(), 10);
    runner.deploy(&second).assert_code(0);
    assert_eq!(runner.result(&second), "done");
    assert_version(lab, "c2");

    let log = runner.deploy(&broken).assert_code(3).stdout;
    assert!(log.contains(&format!("{broken} failed, and web runs {second} again")), "{log}");
    assert_eq!(runner.result(&broken), "rolled-back");
    assert_version(lab, "c2");

    // GitLab's rollback button repeats only the job that deploys.
    let log = runner.deploy(&first).assert_code(0).stdout;
    assert!(log.contains(&format!("web runs {first}")), "{log}");
    assert_version(lab, "c1");
    let served = client.finish_after(50);
    assert_eq!(served.failed, 0, "{served:?}");
}

/// Opens `web1` for deployments from outside, and starts the balancer.
fn enable_remote_deployments(lab: &Lab) {
    let web = &lab["web1"];
    web.output(r#"sed -i '1i remote_listen = "0.0.0.0:7402"' /etc/baton/node.toml && systemctl restart baton"#);
    lab.start_balancer();
    web.wait_for("baton status | grep '3 connected' && baton plan v1 -g web");
}

/// Machine outside the mesh that runs the jobs. Each commit has a checkout of its own, named after
/// the commit.
struct GitLabRunner<'a> {
    server: &'a LabServer,
    key: String,
}

impl GitLabRunner<'_> {
    /// Installs baton and Docker, and creates the repository. `definition` is its `baton.toml`.
    fn set_up(&self, definition: &str) {
        self.server.copy_file(baton(), "/usr/bin/baton");
        self.server.start_engine("docker", true);
        self.server.put_file("/root/deploy-job", deploy_job());
        self.server.put_file("/root/shop/baton.toml", format!("{definition}\n"));
        self.server.output("git init --quiet shop");
    }

    /// Commits a version after the shell command `change`, and runs the job that builds the image.
    /// Returns the commit.
    fn build(&self, version: &str, change: &str) -> String {
        self.server.put_image_sources(version);
        let commit = self.server.output(&format!(
            "cd shop && {change} && git add . && \
             git -c user.name=Ann -c user.email=ann@example.org commit -qm {version} && git rev-parse HEAD"
        ));
        let script = README.split('`').find(|text| text.starts_with("docker build ")).unwrap();
        self.server.output(&format!("git clone --quiet shop {commit} && cd {commit} && {script}"));
        commit
    }

    /// Runs the job of the component, with the variables of the project and of the commit.
    fn deploy(&self, commit: &str) -> ExitOutput {
        let variables =
            format!("CI_COMMIT_SHA={commit} BATON_REMOTE=web1 BATON_KEY='{}'", self.key);
        let job = format!(
            "cd {commit} && rm -f baton.env && {variables} bash -eo pipefail ../deploy-job"
        );
        let ended = self.server.shell(&job);
        eprintln!("{}{}", ended.stdout, ended.stderr);
        ended
    }

    /// Returns the result that later jobs of the pipeline get.
    fn result(&self, commit: &str) -> String {
        self.server.output(&format!("sed -n s/^BATON_RESULT=//p {commit}/baton.env"))
    }
}

/// Returns the job of the component as a shell script: its variables, and then its `script`.
fn deploy_job() -> String {
    let variables = yaml_block(TEMPLATE, "  variables:").map(|line| {
        let (name, value) = line.split_once(": ").unwrap();
        let value = value.trim_matches('"');
        let name_of_input = value.strip_prefix("$[[ inputs.").and_then(|it| it.strip_suffix(" ]]"));
        // In double quotes, the shell expands $CI_COMMIT_SHA as GitLab does.
        format!("export {name}=\"{}\"\n", name_of_input.map_or(value, input))
    });
    variables.chain(yaml_block(TEMPLATE, "    - |").map(|line| format!("{line}\n"))).collect()
}

/// Returns the team's value of an input, or else its default.
fn input(name: &str) -> &'static str {
    if let Some((_, value)) = INPUTS.iter().find(|(given, _)| *given == name) {
        return value;
    }
    let default = yaml_block(TEMPLATE, &format!("    {name}:"))
        .find_map(|line| line.strip_prefix("default: "));
    default.expect("the input has a default").trim_matches('\'')
}

/// Returns the lines that are indented below the line `head` of a YAML file, without that
/// indentation.
fn yaml_block<'a>(yaml: &'a str, head: &str) -> impl Iterator<Item = &'a str> + use<'a> {
    let indentation = " ".repeat(head.len() - head.trim_start().len() + 2);
    let (_, rest) = yaml.split_once(&format!("\n{head}\n")).expect("the line exists");
    rest.lines()
        .map_while(move |line| line.strip_prefix(&indentation).or(line.is_empty().then_some(line)))
}
