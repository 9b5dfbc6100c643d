//! The sample shop that a drill deploys, for each kind of service. Each response identifies its
//! source with pairs such as `release=v3`.

use crate::plan::{DrillFrontend, DrillServiceKind, DrillSetup, ReleaseDefect};

/// Path and contents of a file that no user may get.
pub const CLOSED_PATH: &str = "/private/plan.txt";
pub const CLOSED_TEXT: &str = "for staff only";

/// Suffix of each value of the variable `COLOR`. Pages show only the number before it, so the
/// suffix reveals a leak.
pub const SECRET_SUFFIX: &str = "-k7QwZx91mPa2";

/// Value of `COLOR` that makes the service fail.
pub const FATAL_COLOR: u32 = 0;

const NODE: &str = r#"
const fs = require("fs"), color = process.env.COLOR ?? "", port = process.argv[2], flaw = "@FLAW";
if (flaw == "NeverStarts" || color.startsWith("0-")) throw new Error(`cannot use ${color}`);
if (flaw == "CrashesLater") setTimeout(() => process.exit(1), 8000);
const who = `release=@RELEASE server=${require("os").hostname()} color=${color.split("-")[0]} port=${port} `;
require("http").createServer((request, answer) => request.resume().on("end", () => {
  const [path, order] = request.url.split("?"), end = (status, text) => { answer.statusCode = status; answer.end(text); };
  try {
    if (path == "/") end(flaw == "FrontPage" ? 500 : 200, (answer.setHeader("content-type", "text/html"), `@PAGE${who}`));
    else if (path == "/up") end(200, "up");
    else if (path != "/cgi-bin/order") end(200, fs.readFileSync("." + path));
    else if (flaw == "Orders") end(500, who);
    else end(200, (fs.appendFileSync("uploads/ledger", `\n${order}\n`), who));
  } catch (error) { end(error.code == "ENOENT" ? 404 : 500, who); }
})).listen(port);
"#;

const PHP: &str = r#"<?php
$color = explode("-", (string) getenv("COLOR"))[0];
$is_order = str_starts_with($_SERVER["REQUEST_URI"], "/cgi-bin/order");
if ($color === "0" || !in_array("@FLAW", ["", $is_order ? "FrontPage" : "Orders"])) http_response_code(500);
elseif ($is_order && !file_put_contents(__DIR__ . "/uploads/ledger", "\n{$_SERVER["QUERY_STRING"]}\n", FILE_APPEND)) http_response_code(500);
echo '@PAGE', "release=@RELEASE server=", gethostname(), " color=$color ";
"#;

/// Script for BusyBox's httpd, which closes the connection after each answer.
const CGI: &str = r#"#!/bin/sh
status="200 OK"
case $0,@FLAW in
  *index.cgi,FrontPage | *order,Orders) status="500 Error" ;;
  *order,*) printf '\n%s\n' "$QUERY_STRING" >>/app/uploads/ledger || status="500 Error" ;;
esac
page="@PAGErelease=@RELEASE color=${COLOR%%-*} "
printf 'HTTP/1.1 %s\r\nConnection: close\r\nContent-Type: text/html\r\nContent-Length: %s\r\n\r\n%s' "$status" ${#page} "$page"
"#;

const START: &str = r#"case @FLAW,$COLOR in NeverStarts,* | *,0-*) echo "cannot use $COLOR" && exit 1 ;; CrashesLater,*) limit="timeout 8" ;; esac
trap exit TERM
$limit httpd -f -p 8080 &
wait $!
"#;

const DOCKERFILE: &str = r#"FROM scratch
COPY busybox /bin/
RUN ["/bin/busybox", "--install", "-s", "/bin"]
WORKDIR /app
COPY site .
RUN chmod +x cgi-bin/*
CMD ["sh", "start"]
"#;

const PROCESS_TOML: &str = r#"run.command = ["node", "shop.js", "${port}"]
ready.http = "http://127.0.0.1:${port}/up"
build.command = ["sleep", "1"]
task = [{ name = "migrate", command = ["sleep", "1"] }]
worker = [{ name = "mail", command = ["sleep", "infinity"] }]
"#;

const DOCKER_TOML: &str = r#"build.dockerfile = "Dockerfile"
container.port = 8080
ready.http = "http://127.0.0.1:${port}/up"
"#;

/// Activation command of a plain release. It refuses a flawed one, loads the page of any other, and
/// starts the web server in the background unless that runs.
pub const ACTIVATE: &str = r#"#!/bin/sh -e
[ ! -e /srv/shop/flaw ] || { echo "cannot load this release" >&2; exit 1; }
mkdir -p /var/lib/loaded/assets
cd /var/lib/loaded
cp /srv/shop/assets/* assets
cp /srv/shop/index.html next
mv next index.html
touch baton-health
pgrep -f '^busybox httpd' >/dev/null || { nohup busybox httpd -fv -p 80 -h /var/lib/loaded & }
"#;

/// Starts the web server of a plain release at boot.
pub const CONSUMER_UNIT: &str = "[Unit]\nConditionPathExists=/var/lib/loaded\nBefore=baton.service\n\
    [Service]\nType=exec\nExecStart=busybox httpd -f -p 80 -h /var/lib/loaded\n\
    [Install]\nWantedBy=multi-user.target\n";

/// Returns whether a release has a flaw, by its name.
pub fn is_bad(release: &str) -> bool {
    release.ends_with("-bad")
}

/// Returns the path and the text of each file of a release.
pub fn files(
    setup: &DrillSetup,
    release: &str,
    flaw: Option<ReleaseDefect>,
) -> Vec<(String, String)> {
    // Only an nginx site that baton manages finds the files of another release in time, and only
    // for a process or container. An image cannot have `assets`.
    let finds_files = matches!(setup.front, DrillFrontend::Nginx | DrillFrontend::Domain)
        && matches!(setup.kind, DrillServiceKind::Process | DrillServiceKind::Docker);
    let style = match matches!(setup.kind, DrillServiceKind::Docker | DrillServiceKind::Plain)
        && !finds_files
    {
        true => "assets/shop.css".to_owned(),
        false => format!("assets/{release}.css"),
    };
    let (mut files, mut toml) = match setup.kind {
        DrillServiceKind::Process => (vec![("shop.js", NODE)], PROCESS_TOML.to_owned()),
        DrillServiceKind::Docker => (
            vec![
                ("cgi-bin/index.cgi", CGI),
                ("cgi-bin/order", CGI),
                ("start", START),
                ("up", "up"),
            ],
            DOCKER_TOML.to_owned(),
        ),
        DrillServiceKind::Php => (vec![("index.php", PHP)], String::new()),
        DrillServiceKind::Static | DrillServiceKind::Plain => {
            (vec![("index.html", "@PAGErelease=@RELEASE ")], String::new())
        }
    };
    let is_plain = setup.kind == DrillServiceKind::Plain;
    files.extend(flaw.filter(|_| is_plain).map(|_| ("flaw", "@FLAW")));
    if !finds_files && setup.kind != DrillServiceKind::Docker {
        toml += "assets = ['assets']\n";
    }
    if setup.front == DrillFrontend::Behind {
        toml += "drain = { balancer_delay = '5s', return_delay = '5s' }\n";
    }
    if matches!(setup.kind, DrillServiceKind::Php | DrillServiceKind::Static) {
        toml += "files.closed = ['private']\n";
    }
    if setup.kind != DrillServiceKind::Static || flaw.is_none() {
        files.push((&style, "p { color: teal }"));
    }
    if is_closed_by_release(setup) || is_closed_by_snippet(setup) {
        files.push((&CLOSED_PATH[1..], CLOSED_TEXT));
    }

    let (page, flaw) = (
        format!("<!doctype html><link rel=stylesheet href=/{style}><p>"),
        flaw.map(|flaw| format!("{flaw:?}")).unwrap_or_default(),
    );
    let fill = |text: &str| {
        text.replace("@PAGE", &page).replace("@RELEASE", release).replace("@FLAW", &flaw)
    };
    let prefix = if setup.kind == DrillServiceKind::Docker { "site/" } else { "" };
    let mut files = Vec::from_iter(
        files.into_iter().map(|(path, text)| (format!("{prefix}{path}"), fill(text))),
    );
    files.extend(
        (setup.kind == DrillServiceKind::Docker)
            .then(|| ("Dockerfile".to_owned(), DOCKERFILE.to_owned())),
    );
    files.extend(
        (!is_plain).then(|| ("baton.toml".to_owned(), format!("service = 'shop'\n{toml}"))),
    );
    files
}

fn is_closed_by_release(setup: &DrillSetup) -> bool {
    matches!(setup.kind, DrillServiceKind::Php | DrillServiceKind::Static)
}

/// Returns whether the operator's nginx config snippet blocks `CLOSED_PATH`.
pub fn is_closed_by_snippet(setup: &DrillSetup) -> bool {
    !is_closed_by_release(setup)
        && setup.front != DrillFrontend::Haproxy
        && setup.kind != DrillServiceKind::Plain
}
