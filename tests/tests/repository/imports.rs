//! Imports that the folders of `node` and the commands of `cli` may have. ARCHITECTURE.md has the reasons.

use std::collections::{BTreeMap, BTreeSet};

use crate::files;

type Graph = BTreeMap<String, BTreeSet<String>>;

/// Returns the code of each file below a directory, by the path of its module.
fn modules(directory: &str) -> Vec<(Vec<String>, String)> {
    let module = |(path, text): (String, String)| {
        let path = path.strip_prefix(directory)?.trim_end_matches(".rs").trim_end_matches("/mod");
        let code: Vec<_> = text.lines().filter(|line| !line.trim().starts_with("//")).collect();
        Some((path.split('/').map(str::to_owned).collect(), code.join("\n")))
    };
    files(".rs").into_iter().filter_map(module).collect()
}

/// Returns the first name of each path that follows `prefix`, also of those in braces.
fn names_after(code: &str, prefix: &str) -> Vec<String> {
    let name = |text: &str| -> String {
        text.trim_start().chars().take_while(|it| it.is_alphanumeric() || *it == '_').collect()
    };
    let names = code.split(prefix).skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split('}').next().unwrap().split(',').map(name).collect(),
        None => vec![name(rest)],
    });
    names.filter(|name| !name.is_empty()).collect()
}

/// Returns which of the modules in a directory import which others. `parent` is the directory's path in Rust.
fn graph(directory: &str, parent: &str) -> Graph {
    let mut graph = Graph::new();
    for (path, code) in
        modules(directory).into_iter().filter(|(path, _)| path != &["lib"] && path != &["mod"])
    {
        let upward = format!("\nuse {}", "super::".repeat(path.len()));
        let names = [names_after(&code, parent), names_after(&code, &upward)].concat();
        graph
            .entry(path[0].clone())
            .or_default()
            .extend(names.into_iter().filter(|it| *it != path[0]));
    }
    assert!(graph.len() > 10, "{directory} has {graph:?}");
    graph
}

/// Returns the modules that are in a cycle, or that import one.
fn in_cycles(mut graph: Graph) -> Graph {
    loop {
        let left: BTreeSet<_> = graph.keys().cloned().collect();
        graph.values_mut().for_each(|imports| imports.retain(|it| left.contains(it)));
        graph.retain(|_, imports| !imports.is_empty());
        if graph.len() == left.len() {
            return graph;
        }
    }
}

#[test]
fn the_folders_of_node_have_no_cycle() {
    let mut graph = graph("node/src/", "crate::");
    assert_eq!(in_cycles(graph.clone()), Graph::new());
    graph.get_mut("store").unwrap().insert("driver".to_owned());
    assert!(in_cycles(graph).contains_key("store"), "a cycle would be seen");
}

#[test]
fn the_driver_knows_neither_the_api_nor_what_is_built_on_it() {
    let imports = &graph("node/src/", "crate::")["driver"];
    assert!(imports.contains("net"), "{imports:?}");
    for forbidden in ["api", "server", "web", "monitor", "source", "deploy", "follow", "caller"] {
        assert!(!imports.contains(forbidden), "the driver imports {forbidden}");
    }
}

#[test]
fn no_command_imports_another_and_nothing_but_the_parser_imports_one() {
    let mut graph = graph("cli/src/commands/", "crate::commands::");
    graph.retain(|_, imports| !imports.is_empty());
    assert_eq!(graph, Graph::new());
    for (path, code) in modules("cli/src/") {
        assert!(
            ["cli", "commands"].contains(&&*path[0]) || !code.contains("commands::"),
            "{path:?}"
        );
    }
}

#[test]
fn the_client_needs_nothing_that_only_linux_has() {
    let portable = [
        "api",
        "balancer_kind",
        "connection",
        "exit",
        "wall_clock",
        "host::paths",
        "host::systemctl",
    ];
    let is_portable = |path: &str| portable.iter().any(|it| path.starts_with(it));
    let is_shipped = |path: &[String]| path.last().is_some_and(|name| name != "tests");
    for (path, code) in modules("node/src/")
        .into_iter()
        .filter(|(path, _)| is_portable(&path.join("::")) && is_shipped(path))
    {
        for import in code.split("crate::").skip(1) {
            assert!(is_portable(import), "{path:?} imports {}", import.lines().next().unwrap());
        }
        for word in ["rustix::", "libc::", "zbus::", "os::linux", "/proc/"] {
            assert!(!code.contains(word), "{path:?} uses {word}");
        }
    }
}
