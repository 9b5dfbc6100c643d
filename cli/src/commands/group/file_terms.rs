//! Rewrites the options in the refusal of a change as keys of the group's file.
//!
//! The audit log stores a rejection, so all versions must word it alike, whichever command has led
//! to it.

const KEYS: &[(&str, &str)] = &[
    ("add --stages 100", "write stages = [100] under [policy]"),
    ("add --stages, such as 10,100", "write stages under [policy], such as [10, 100]"),
    ("or remove them: --gates none", "or remove gates"),
    (
        "for example --stages 5,25,100 --soak 5m",
        "for example stages = [5, 25, 100] and soak = \"5m\" under [policy]",
    ),
    ("smaller --stages", "smaller stages"),
    ("without --allow-half", "without allow_half = true under [policy]"),
    ("say --allow-unproven", "write allow_unproven = true under [policy]"),
    (
        "Add --second-port PORT, or choose --strategy rolling",
        "Add second_port, or choose another strategy",
    ),
    (
        "Add --second-port PORT, or --allow-downtime",
        "Add second_port, or allow_downtime = true under [policy]",
    ),
    ("add --servers and --port", "add servers and port"),
    ("add --port", "add port"),
    ("send to --port", "send to port"),
    ("such as --port 8000", "such as port = 8000"),
    ("add --directory", "add directory"),
    ("leave out --directory or --kind", "leave out directory or kind"),
    ("needs --kind docker or podman", "needs kind = \"docker\" or \"podman\""),
    ("--disposable takes", "disposable takes"),
    ("--intended takes", "intended takes"),
    (
        "either --balancer, which baton steers, or --behind",
        "either balancers, which baton steers, or behind",
    ),
    ("with --behind,", "with behind,"),
    ("with --balancer or --domain", "with balancers or domains"),
    ("needs no --behind", "needs no behind"),
    (
        "--default-server is a site on a balancer: add --balancer",
        "default_server is a site on a balancer: add balancers",
    ),
];

pub fn with_keys(message: &str) -> String {
    KEYS.iter().fold(message.to_owned(), |message, (option, key)| message.replace(option, key))
}
