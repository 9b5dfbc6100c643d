//! Projects with a Dockerfile, deployed from a laptop that has no container engine.

use crate::laptop::assert_contains_all;
use baton_tests::client::LoadClient;
use baton_tests::lab::{Lab, LabImage, LabServer};

use crate::groups::{run_on_laptop, start_with_laptop};
use crate::shop::assert_none_failed;

const SITE: &str =
    "server { listen 80 default_server; location / { include /etc/nginx/baton/web.conf; } }";

/// The `sha256sum` step keeps every CPU busy for as many seconds as the file `load` says.
const DOCKERFILE: &str = r#"FROM base:1 AS packages
RUN head -c 8 /dev/urandom | md5sum >/packages

FROM base:1 AS site
COPY . /site
RUN for n in $(seq $((2 * $(nproc)))); do timeout $(cat /site/load) sha256sum /dev/zero & done; wait
RUN --mount=type=secret,id=KEY cat /run/secrets/KEY | wc -c >/site/key

FROM base:1
WORKDIR /app
COPY --from=packages /packages .
COPY --from=site /site .
ARG COLOR
RUN echo $COLOR >color && chmod +x cgi-bin/page && ln -s /data data
VOLUME /data
EXPOSE 8080
CMD ["sh", "-c", "trap exit TERM; httpd -f -p 8080 & wait"]
"#;

const TASK_AND_WORKER: &str = r#"
[[task]]
name = "migrate"
each_server = true
command = ["sh", "-c", "cat index.html >>/data/schema"]
[[worker]]
name = "mail"
command = ["sh", "-c", "trap exit TERM; cp index.html /data/worker; sleep 600 & wait"]
"#;

/// Makes the base image from Debian's BusyBox.
pub(crate) fn import_base_image(server: &LabServer, engine: &str) {
    server.output(&format!(
        "mkdir -p base/bin && cp /bin/busybox base/bin && for name in $(busybox --list); do ln -s busybox base/bin/$name; done 2>/dev/null; \
         tar -C base -c . | {engine} import - base:1"
    ));
}

pub(crate) fn put_project(lab: &Lab) {
    let files = [
        ("Dockerfile", DOCKERFILE),
        ("index.html", "v1"),
        ("load", "0.1"),
        (".dockerignore", "notes\n"),
        ("notes", "own"),
        // BusyBox closes the connection after a CGI script. Without `Connection: close`, nginx
        // might reuse that connection.
        (
            "cgi-bin/page",
            "#!/bin/sh\nhead -c ${CONTENT_LENGTH:-0} >/dev/null; printf 'Connection: close\\r\\nContent-Length: 2\\r\\n\\r\\nok'",
        ),
    ];
    files.into_iter().for_each(|(path, text)| lab["laptop"].put_in_project(path, text));
}

/// Fetches `path` from both servers, and returns the two bodies, separated by a space.
fn fetch_from_both(lab: &Lab, port: u16, path: &str) -> String {
    lab["lb1"].output(&format!("for n in 1 2; do curl -sf web$n:{port}/{path}; echo; done | xargs"))
}

fn deploy_with_five_commands(engine: &str) {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    let (laptop, lb1) = (&lab["laptop"], &lab["lb1"]);
    ["web1", "web2"].into_iter().for_each(|it| lab[it].start_engine(engine, true));
    import_base_image(&lab["web1"], engine);
    put_project(&lab);
    assert_contains_all(
        &run_on_laptop(&lab, "baton new", 0),
        &["found a Dockerfile", "--kind docker"],
    );
    laptop.put_file("/tmp/steps", TASK_AND_WORKER);
    run_on_laptop(&lab, "cat /tmp/steps >>baton.toml", 0);
    let create = "baton group create web --servers web1,web2 --port 8000 --balancer lb1 --persist /var/kept --separate-files --yes";
    assert_contains_all(
        &run_on_laptop(&lab, &format!("{create} --kind {engine}"), 0),
        &["[builds]"],
    );
    lb1.put_file("/etc/nginx/sites-enabled/default", SITE);
    lb1.output("systemctl reload nginx");
    run_on_laptop(
        &lab,
        "echo GREETING=hello | baton env import -g web && baton group set web --min-healthy 1s",
        0,
    );
    assert_contains_all(
        &run_on_laptop(&lab, "baton deploy --version v1", 0),
        &["built in", "migrate", "done: 2 of 2"],
    );
    run_on_laptop(&lab, "baton run -- sh -c 'echo kept >/var/kept/file'", 0);
    let (packages, users) = (
        fetch_from_both(&lab, 8000, "packages"),
        LoadClient::browse_at((lb1.address, 80).into(), "/cgi-bin/page", 20),
    );

    run_on_laptop(&lab, "printf v2 >index.html && echo 8 >load && baton deploy --version v2", 0);
    assert_eq!(
        fetch_from_both(&lab, 8000, "packages"),
        packages,
        "the engine's cache has this stage"
    );
    assert_eq!(
        ["", "data/schema", "data/worker", "notes"].map(|it| fetch_from_both(&lab, 8000, it)),
        ["v2 v2", "v1v2 v1v2", "v2 v2", ""]
    );
    let output = run_on_laptop(
        &lab,
        "sed -i 's/sleep 600/sleep 700/' baton.toml && baton deploy --version v3",
        0,
    );
    assert!(output.contains("nothing is built") && !output.contains("built in"), "{output}");
    lab["web2"].wait_for("pgrep -fx 'sleep 700'");
    run_on_laptop(&lab, "baton rollback --to v1", 0);
    assert_none_failed(users);
    assert_eq!(
        ["", "data/schema", "data/worker"].map(|it| fetch_from_both(&lab, 8000, it)),
        ["v1 v1", "v1v2v2 v1v2v2", "v1 v1"]
    );
    assert_eq!(run_on_laptop(&lab, "baton run -- cat /var/kept/file", 0).trim(), "kept");
    lab["web1"].output("! test -e /var/kept");
}

#[test]
fn five_commands_deploy_a_dockerfile_with_docker() {
    deploy_with_five_commands("docker");
}

#[test]
fn five_commands_deploy_a_dockerfile_with_podman() {
    deploy_with_five_commands("podman");
}

#[test]
fn docker_cache_is_per_group_and_survives_a_failed_clean_build() {
    let Some(lab) = start_with_laptop(LabImage::Standard, &[]) else { return };
    lab["web1"].start_engine("docker", true);
    import_base_image(&lab["web1"], "docker");
    lab["laptop"].put_in_project(
        "Dockerfile",
        r#"FROM base:1
RUN head -c 8 /dev/urandom | md5sum >/packages
COPY index.html /
RUN ! grep broken /index.html
EXPOSE 8080
CMD ["sh", "-c", "trap exit TERM; httpd -f -p 8080 & wait"]
"#,
    );
    run_on_laptop(&lab, "touch index.html && baton new", 0);
    for (group, port) in [("web", 8000), ("staging", 8001)] {
        let create =
            format!("baton group create {group} --servers web1 --port {port} --kind docker --yes");
        run_on_laptop(
            &lab,
            &format!("{create} && baton group set {group} --min-healthy 1s --allow-downtime"),
            0,
        );
    }
    let packages = |page: &str, options: &str, code, port: u16| {
        run_on_laptop(&lab, &format!("echo {page} >index.html && baton deploy {options}"), code);
        lab["lb1"].output(&format!("curl -sf web1:{port}/packages"))
    };
    let old = packages("one", "-g web --version v1", 0, 8000);
    let new = packages("two", "-g web --version v2 --clean-build", 0, 8000);
    assert_ne!(new, old);
    packages("broken", "-g web --version v3 --clean-build", 2, 8000);
    assert_eq!(packages("one", "-g web --version v4", 0, 8000), new);
    assert!(![old, new].contains(&packages("three", "-g staging --version v5", 0, 8001)));
}

fn check_dedicated_builder(engine: &str) {
    let Some(lab) = start_with_laptop(LabImage::Standard, &["build1"]) else { return };
    let (web1, builder) = (&lab["web1"], &lab["build1"]);
    ["web1", "web2", "build1"].into_iter().for_each(|it| lab[it].start_engine(engine, true));
    import_base_image(builder, engine);
    builder.output(&format!("echo 'FROM base:1\nRUN echo own >/own' >base/Dockerfile && DOCKER_BUILDKIT=1 {engine} build base"));
    put_project(&lab);
    run_on_laptop(
        &lab,
        r#"baton new && sed -i 's/^dockerfile.*/&\nargs = ["COLOR"]/' baton.toml"#,
        0,
    );
    for (group, port, key, host) in
        [("staging", 8001, "s3cr3t", "dev@build1"), ("web", 8000, "the-s3cr3t", "build1")]
    {
        let create = format!(
            "baton group create {group} --servers web1,web2 --port {port} --kind {engine} --builder {host} --yes"
        );
        assert_contains_all(
            &run_on_laptop(&lab, &create, 0),
            &[&format!("build1 builds for {group}")],
        );
        let set = format!("baton env set -g {group}");
        run_on_laptop(
            &lab,
            &format!(
                "printf {key} | {set} KEY --build && printf other-s3cr3t | {set} PASSWORD && baton group set {group} --min-healthy 1s"
            ),
            0,
        );
        assert_contains_all(
            &run_on_laptop(&lab, &format!("baton deploy -g {group}"), 2),
            &["baton env set COLOR"],
        );
        run_on_laptop(
            &lab,
            &format!("printf green | {set} COLOR --build && baton deploy -g {group}"),
            0,
        );
    }
    assert_eq!(
        [(8001, "key"), (8000, "key"), (8000, "color")]
            .map(|(port, it)| fetch_from_both(&lab, port, it)),
        ["6 6", "10 10", "green green"]
    );
    run_on_laptop(
        &lab,
        "printf new-s3cr3t-x | baton env set KEY -g web --no-restart && baton deploy -g web",
        0,
    );
    assert_eq!(fetch_from_both(&lab, 8000, "key"), "12 12");
    builder.output("! grep -rs s3cr3t /var/lib/baton /var/cache/baton /run/baton-env /var/lib/docker /var/lib/containers && ! journalctl | grep s3cr3t");
    builder.output(&format!("! {engine} ps --quiet | grep . && ! baton restart -g web"));
    web1.put_file("/root/shop/baton.toml", lab["laptop"].output("cat ~ann/shop/baton.toml"));
    assert_contains_all(
        &web1.shell("baton deploy shop --build -g web").assert_code(2).stderr,
        &["the project has no Dockerfile"],
    );

    // Ctrl-C
    lab["laptop"].put_in_project("load", "300");
    let mut deployment = lab["laptop"].user_command("exec baton deploy -g web").spawn().unwrap();
    builder.wait_for("pgrep -x sha256sum");
    lab["laptop"].output("pkill -INT -u ann -x baton");
    assert!(!deployment.wait().unwrap().success());
    builder.wait_for("! pgrep -x sha256sum && ! ls /run/baton-env | grep .");

    let layers = || {
        let list = if engine == "docker" {
            "system df -v --format '{{json .BuildCache}}' | grep -o CacheType"
        } else {
            "images -aq"
        };
        builder.output(&format!("{engine} {list} | wc -l"))
    };
    run_on_laptop(
        &lab,
        "echo 0.1 >load && baton group set web --min-healthy 0s --allow-unproven",
        0,
    );
    let deploy = |number: u32| {
        run_on_laptop(&lab, &format!("echo {number} >index.html && baton deploy -g web"), 0);
        layers()
    };
    let counts = Vec::from_iter((0..if engine == "docker" { 7 } else { 2 }).map(deploy));
    assert!(matches!(&counts[..], [.., before, last] if before == last), "{counts:?}");
    let again = builder.output(&format!("DOCKER_BUILDKIT=1 {engine} build base 2>&1"));
    assert!(again.contains("CACHED") || again.contains("Using cache"), "{again}");

    let rejected = |line: &str, code| {
        run_on_laptop(
            &lab,
            &format!(
                "cp Dockerfile /tmp && echo '{line}' >>Dockerfile; baton deploy -g web; code=$?; cp /tmp/Dockerfile .; exit $code"
            ),
            code,
        )
    };
    assert_contains_all(
        &rejected("RUN --network=host true", 2),
        &["no network, device or privilege"],
    );
    assert_contains_all(&rejected("COPY --parents load /", 2), &["docker-buildx-plugin"]);
    let failed = rejected("RUN ip address | grep inet; exit 9", 2);
    assert!(
        failed.contains("inet 127.0.0.1") && !failed.contains(&builder.address.to_string()),
        "{failed}"
    );
    builder.output("sed -i '/^web = /d' /etc/baton/node.toml");
    assert_contains_all(&rejected("USER 1", 2), &["does not allow builds", "--kind"]);
}

#[test]
fn docker_builder_gets_only_build_secrets_and_keeps_none() {
    check_dedicated_builder("docker");
}

#[test]
fn podman_builder_gets_only_build_secrets_and_keeps_none() {
    check_dedicated_builder("podman");
}
