//! Checks each cell of the table in `docs/security.md`.

use baton_tests::lab::{Lab, LabImage};

const SECURITY: &str = include_str!("../../../../docs/security.md");

const SITE: &str = "service = 'shop'\nwritable = ['cache']\n[files]\n";

/// Runs a command with the rights of the group's PHP.
const SHELL_PAGE: &str = "<?php if (isset($_POST['run'])) system($_POST['run']); else echo 'shop';";

const DIRECTORY: &str = "/var/lib/baton-groups/web";

/// Each row, with the file that holds its secret: as the group sees it, as others do, and by HTTP.
const ROWS: [(&str, &str, &str, &str); 8] = [
    ("that its site serves", "$D/public/uploads/a.txt", "", "uploads/a.txt"),
    ("any other path", "$D/data/a.txt", "", "../data/a.txt"),
    ("a private file", "$D/public/dump.sql", "", "dump.sql"),
    ("`writable`", "$D/cache/a.txt", "", "../cache/a.txt"),
    ("`HOME`", "$HOME/a.txt", "/var/lib/baton-home/baton-web/a.txt", "a.txt"),
    ("`/tmp`", "/tmp/a.txt", "/tmp/a.txt /var/lib/baton-home/.tmp/baton-web/a.txt", "a.txt"),
    (
        "variables",
        "/proc/self/environ",
        "/proc/*/environ /var/lib/baton/run/web/*variables",
        "a.txt",
    ),
    ("journal", "", "", "a.txt"),
];

/// Runs a script as one of the table's columns, and returns its output.
fn run_as(lab: &Lab, column: &str, script: &str) -> String {
    lab["web1"].put_file("/run/script", format!("D={DIRECTORY}; {script}"));
    let by_php = |port| format!("curl -s --data-urlencode run@/run/script localhost:{port}");
    let by_user = |user| {
        format!("setpriv --reuid={user} --regid=$(id -g {user}) --init-groups sh </run/script")
    };
    let (server, line) = match column {
        "the group itself" => ("web1", by_php(8000)),
        "another group" => ("web1", by_php(8100)),
        "nginx" => ("web1", by_user("www-data")),
        "a local user" => ("web1", by_user("nobody")),
        "its balancer" => ("lb1", script.to_owned()),
        "another machine" => ("other", script.to_owned()),
        _ => panic!("the table has an unknown column: {column}"),
    };
    lab[server].shell(&line).stdout
}

fn access(lab: &Lab, row: &str, column: &str) -> &'static str {
    let succeeds = |script: &str| run_as(lab, column, script).contains("made-up");
    let fetch = |path: &str| format!("curl -sm 1.5 --path-as-is web1:8000/{path}");
    if row == "its ports" {
        return if succeeds(&fetch("uploads/a.txt")) { "by HTTP" } else { "no" };
    }
    let (_, own_path, path, url) = ROWS.iter().find(|(name, ..)| row.contains(name)).expect(row);
    let path = if path.is_empty() || column == "the group itself" { own_path } else { path };
    match column {
        "its balancer" | "another machine" if succeeds(&fetch(url)) => "by HTTP",
        "its balancer" | "another machine" => "no",
        // journald keeps a file for each user, which that user may read.
        _ if path.is_empty() && succeeds("journalctl -q -u baton-web:php") => "read",
        _ if path.is_empty() || !succeeds(&format!("cat {path}")) => "no",
        _ if succeeds(&format!("touch $(dirname {path})/new && echo made-up")) => "write",
        _ => "read",
    }
}

#[test]
fn each_cell_of_the_table_of_access_holds() {
    let Some(lab) = super::start(LabImage::Applications, &["web1", "lb1"], &["other"]) else {
        return;
    };
    let web1 = &lab["web1"];
    web1.put_file("/root/shop/baton.toml", SITE);
    web1.put_file("/root/shop/public/index.php", SHELL_PAGE);
    web1.put_file("/root/shop/public/dump.sql", "made-up");
    web1.put_file("/root/shop/public/style.css", "made-up");
    lab["lb1"].output("systemctl start nginx");
    web1.output(
        "set -e; chmod 600 shop/public/style.css shop/public/index.php; create='baton group create --servers web1 --kind php --persist public/uploads,data --yes'
        $create web --port 8000 --balancer lb1; $create staging --port 8100; echo made-up | baton env set KEY -g web
        for group in web staging; do baton group set $group --min-healthy 1s; baton deploy ./shop -g $group --version v1; done",
    );
    let fill = "for file in $D/public/uploads $D/data $D/cache $HOME /tmp; do echo made-up >$file/a.txt; done; logger made-up";
    run_as(&lab, "the group itself", fill);
    web1.wait_for("journalctl -u baton-web:php | grep made-up");

    let table = SECURITY.lines().skip_while(|line| !line.starts_with("| of the group |"));
    let cells =
        |line: &'static str| Vec::from_iter(line.trim_matches('|').split('|').map(str::trim));
    let table = Vec::from_iter(table.take_while(|line| line.starts_with('|')).map(cells));
    assert_eq!(table.len(), 2 + ROWS.len() + 1);
    let observed = table[2..].iter().map(|row| {
        let cells = table[0][1..].iter().map(|column| access(&lab, row[0], column));
        Vec::from_iter([row[0]].into_iter().chain(cells))
    });
    assert_eq!(Vec::from_iter(observed), table[2..]);

    assert_eq!(run_as(&lab, "another group", "touch $D/public/uploads/b && echo written"), "");
    assert_eq!(web1.output("curl -s localhost:8000/style.css"), "made-up");
    assert_eq!(lab["lb1"].output("stat -c '%a %G' /var/log/nginx/baton-web.log"), "640 adm");
    let rating = web1.output("systemd-analyze security --threshold=50 baton-web:php | tail -1");
    assert!(rating.contains(" OK "), "{rating}");
}

#[test]
fn nginx_gets_the_data_of_a_process_only_once_its_configuration_names_it() {
    let Some(lab) = super::start(LabImage::Standard, &["web1"], &[]) else { return };
    let web1 = &lab["web1"];
    let service = "service = 'shop'\nrun.command = ['python3', '-m', 'http.server', '${port}']\nready.tcp = '${port}'\n";
    web1.put_file("/root/shop/baton.toml", service);
    web1.output(
        "set -e; baton group create web --servers web1 --port 8000 --persist media,data; baton group set web --min-healthy 1s
        baton deploy ./shop; baton run -- sh -c 'echo cat >media/a; echo rows >data/a'
        systemd-analyze security --threshold=50 baton-web",
    );
    let read = |user: &str, path: &str| {
        format!("setpriv --reuid={user} --regid=65534 --clear-groups cat {DIRECTORY}/{path}")
    };
    web1.shell(&read("www-data", "media/a")).assert_code(1);
    web1.put_file(
        "/etc/nginx/conf.d/shop.conf",
        format!("server {{ listen 81; location /media/ {{ alias {DIRECTORY}/media/; }} }}"),
    );
    web1.output("systemctl restart nginx");
    web1.wait_for("curl -sf localhost:81/media/a");
    for (user, path) in [("www-data", "data/a"), ("nobody", "media/a")] {
        web1.shell(&read(user, path)).assert_code(1);
    }
}
