//! Checks which modules of the daemon and which commands of `cli` may import each other. The
//! compiler enforces this only between crates. ARCHITECTURE.md has the reasons.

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

/// Returns the first segment of each path that follows `prefix`, including paths in braces.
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

/// Returns which of the modules in a directory import which others. `parent` is the directory's
/// path in Rust.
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
    graph.get_mut("state_db").unwrap().insert("driver".to_owned());
    assert!(in_cycles(graph).contains_key("state_db"), "a cycle would be seen");
}

#[test]
fn the_folders_of_cli_have_no_cycle() {
    let mut graph = graph("cli/src/", "crate::");
    assert_eq!(in_cycles(graph.clone()), Graph::new());
    graph.get_mut("options").unwrap().insert("provision".to_owned());
    assert!(in_cycles(graph).contains_key("options"), "a cycle would be seen");
}

#[test]
fn driver_imports_neither_the_api_nor_its_consumers() {
    let imports = &graph("node/src/", "crate::")["driver"];
    assert!(imports.contains("state_db"), "{imports:?}");
    for forbidden in ["server", "web", "monitor"] {
        assert!(!imports.contains(forbidden), "the driver imports {forbidden}");
    }
    for (path, code) in modules("node/src/driver/") {
        let of_api = names_after(&code, "baton_api::");
        assert!(
            of_api.iter().all(|it| it == "wall_clock") && !code.contains("baton_source"),
            "{path:?}"
        );
    }
}

#[test]
fn only_the_parser_imports_commands() {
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

/// Returns which files of a crate's product import which others.
fn file_graph(directory: &str) -> Graph {
    let mut files = modules(directory);
    files.retain(|(path, _)| !path.iter().any(|it| it == "tests"));
    let names = BTreeSet::from_iter(files.iter().map(|(path, _)| path.join("::")));
    let imports = |(path, code): &(Vec<String>, String)| {
        let product = code.split("#[cfg(test)]\nmod tests {").next().unwrap();
        let statements = product.split("\nuse ").skip(1).map(|it| it.split(';').next().unwrap());
        let imported_file = |statement: &str| {
            let mut target = path.clone();
            for segment in statement.split("::") {
                match segment {
                    "crate" => target.clear(),
                    "super" => _ = target.pop(),
                    _ => target.push(segment.to_owned()),
                }
            }
            (1..=target.len()).rev().map(|it| target[..it].join("::")).find(|it| names.contains(it))
        };
        let name = path.join("::");
        let imports = statements.filter_map(imported_file).filter(|it| *it != name).collect();
        (name, imports)
    };
    files.iter().map(imports).collect()
}

#[test]
fn replicated_state_imports_neither_the_leader_nor_the_agent() {
    let graph = file_graph("protocol/rollout/src/");
    let has_role = |file: &&String| file.split("::").any(|it| it == "leader" || it == "agent");
    assert!(graph["task::agent"].contains("permit::agent"), "{graph:?}");
    for (file, imports) in graph.iter().filter(|(file, _)| !has_role(file)) {
        assert_eq!(imports.iter().find(has_role), None, "{file}");
    }
}

#[test]
fn the_files_of_the_rollout_crate_have_no_cycle() {
    let mut graph = file_graph("protocol/rollout/src/");
    assert_eq!(in_cycles(graph.clone()), Graph::new());
    graph.get_mut("group::state").unwrap().insert("state".to_owned());
    assert!(in_cycles(graph).contains_key("state"), "a cycle would be seen");
}

#[test]
fn the_rollout_crate_knows_no_web_server() {
    let sources = files(".rs")
        .into_iter()
        .filter(|(path, _)| path.starts_with("protocol/rollout/src/") && !path.contains("/tests"));
    for (path, text) in sources {
        let product = text.split("#[cfg(test)]\nmod tests {").next().unwrap().to_lowercase();
        let word = ["nginx", "haproxy", "cookie"].into_iter().find(|it| product.contains(it));
        assert_eq!(word, None, "{path}");
    }
}
