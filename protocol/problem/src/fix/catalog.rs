//! The commands that baton suggests. A test parses each of them with the command line's parser.

use std::fmt::Display;

use super::{Explanation, Fix, explain};
use baton_base::id::GroupName;

/// Tells the admin where to find out why a service fails. A release that consists of files only has
/// no output of its own.
pub fn log_hint(name: &GroupName, is_files_only: bool) -> Explanation {
    match is_files_only {
        true => explain(
            "the error log of the web server or of PHP, usually in /var/log/nginx or \
             /var/log/apache2",
        ),
        false => explain("").suggest("", Fix::logs(name)),
    }
}

/// Starts of the commands that affect the machine on which they run. On a laptop, they need
/// `--ssh`.
const PER_SERVER: [&str; 11] = [
    "config ",
    "follow",
    "guard",
    "join",
    "key use",
    "lb ",
    "leave",
    "migrate",
    "server prepare",
    "unadopt",
    "unfollow",
];

/// Whether the baton command that begins with `args` affects the machine on which it runs.
pub fn is_per_server(args: &str) -> bool {
    PER_SERVER.iter().any(|start| args.starts_with(start))
}

/// Defines the only constructors of commands, so that a test can parse each.
macro_rules! commands {
    ($($name:ident($($field:ident),*) => $template:literal,)*) => {
        impl Fix {
            /// All kinds of commands, with their parameters in braces.
            pub const TEMPLATES: &[&str] = &[$($template),*];
            $(
                #[doc = concat!("Returns `", $template, "`.")]
                pub fn $name($($field: impl Display),*) -> Self {
                    Self::from_template($template, &[$((concat!("{", stringify!($field), "}"), $field.to_string())),*])
                }
            )*
        }
    };
}

commands! {
    abort(group) => "baton rollout abort -g {group}",
    add_server() => "baton server add USER@HOST",
    add_server_to(host, group) => "baton server add {host} -g {group}",
    admit(server, group) => "baton server allow {server} --group {group}",
    adopt(unit, group) => "baton adopt {unit} -g {group}",
    advertise(port) => "baton config set advertise ADDRESS:{port}",
    allow(server, option) => "baton server allow {server} {option}",
    allow_downtime(group) => "baton group set {group} --allow-downtime",
    apply_haproxy(group) => "baton lb haproxy -g {group} --apply /etc/haproxy/haproxy.cfg",
    apply_nginx(group) => "baton lb nginx -g {group} --apply",
    audit() => "baton audit",
    config_unset(key) => "baton config unset {key}",
    convert(group) => "baton group convert {group}",
    config_set(key, value) => "baton config set {key} {value}",
    create_group(group) => "baton group create {group}",
    deploy(version, group) => "baton deploy {version} -g {group}",
    deploy_project(group) => "baton deploy -g {group}",
    doctor() => "baton doctor",
    drop_balancer(group) => "baton group create {group} --balancer none",
    end_quarantine(server, group) => "baton server quarantine {server} -g {group} --end",
    end_suspension(kind, group) => "baton group {kind} {group} --end",
    follow(group, source) => "baton follow -g {group} {source}",
    guard(command) => "baton guard -- {command}",
    import_archive() => "baton import FILE",
    import_variables() => "baton env import",
    join() => "baton join",
    lb_haproxy(group) => "baton lb haproxy -g {group}",
    lb_nginx(group) => "baton lb nginx -g {group}",
    level() => "baton level",
    list_groups() => "baton group list",
    list_jobs() => "baton job list",
    list_keys() => "baton key list",
    list_permits() => "baton permit list",
    list_releases() => "baton release list",
    list_servers() => "baton server list",
    list_tokens() => "baton token list",
    logs(group) => "baton logs -g {group}",
    migrate() => "baton migrate",
    new_key(name) => "baton key new {name}",
    new_token() => "baton token",
    notify() => "baton notify",
    override_permit(permit) => "baton rollout override {permit} --fenced --reason WHY",
    prepare(group) => "baton server prepare -g {group}",
    prepare_from_file() => "baton server prepare --file FILE",
    promote(group) => "baton rollout promote -g {group}",
    quarantine(server, group) => "baton server quarantine {server} -g {group}",
    raise_level() => "baton level raise",
    recover() => "baton recover",
    recover_without(server) => "baton recover --off {server}",
    remove_key(name) => "baton key remove {name}",
    reload_config() => "baton config reload",
    remove_group(group) => "baton group remove {group}",
    remove_server(server) => "baton server remove {server}",
    replace_host(host) => "baton server replace {host}",
    replace_server(server, host) => "baton server replace {server} {host}",
    restart(group) => "baton restart -g {group}",
    restart_server(group, server) => "baton restart -g {group} --server {server}",
    resume(group) => "baton rollout resume -g {group}",
    return_server(server) => "baton return {server}",
    roll_back(group) => "baton rollback -g {group}",
    roll_back_to(group, version) => "baton rollback -g {group} --to {version}",
    scrub() => "baton release scrub",
    second_port(group, port) => "baton group set {group} --second-port {port}",
    seed(directory, version) => "baton release seed {directory} --version {version}",
    separate_files(group) => "baton group set {group} --separate-files",
    serve_as_is(server, group) => "baton server add {server} -g {group} --prepared --as-is",
    server_off(server) => "baton server off {server}",
    set_group(group) => "baton group set {group}",
    set_variable(name) => "baton env set {name}",
    show_group(group) => "baton group show {group}",
    show_job(job, group) => "baton job show {job} -g {group}",
    show_rollout(group) => "baton rollout show -g {group}",
    status() => "baton status",
    task_again(task, group) => "baton task again {task} -g {group}",
    task_done(task, group) => "baton task done {task} -g {group}",
    unadopt(group) => "baton unadopt -g {group}",
    undo_preparation(group) => "baton server prepare -g {group} --undo",
    undo_settings(group) => "baton env undo -g {group}",
    unset_variable(name, group) => "baton env unset {name} -g {group}",
    upgrade() => "baton upgrade FILE",
    use_key() => "baton key use",
    wait_for_rollout(group) => "baton rollout show -g {group} --wait",
    web() => "baton web",
    allow_haproxy() => "setsebool -P haproxy_connect_any on",
    change_owner(user, path) => "chown {user} {path}",
    disable_unit(unit) => "systemctl disable --now {unit}",
    enable_unit(unit) => "systemctl enable {unit}",
    journal(unit) => "journalctl -u {unit} -n 50",
    kernel_log() => "journalctl -k -n 50",
    large_directories(inodes, path) => "du --inodes -xd3 --threshold={inodes} {path}",
    large_files(kibibytes, path) => "du -xahd3 --threshold={kibibytes}K {path}",
    listeners(port) => "ss -tlnp sport = :{port}",
    make_private(path) => "chmod 600 {path}",
    open_ports(address, ports) => "ufw allow proto tcp from {address} to any port {ports}",
    restart_unit(unit) => "systemctl restart {unit}",
    start_unit(unit) => "systemctl start {unit}",
    synchronize_clock() => "timedatectl set-ntp true",
}
