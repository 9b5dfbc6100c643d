//! Tests of how baton chooses and extends custom backends.

use super::files::SurroundingFiles;
use super::*;
use baton_api::view::BalancerServer;

const AGENT: &str = r#"agent-check agent-port 7401 agent-inter 500ms agent-send "web\n""#;

fn view(count: u8) -> BalancerView {
    let server = |number| BalancerServer {
        name: format!("web{number}"),
        host: Some(format!("10.0.0.{number}")),
        port: Some(80),
        agent_port: Some(7401),
        state: None,
        slot: Default::default(),
    };
    BalancerView {
        group: "web".to_owned(),
        servers: (1..=count).map(server).collect(),
        ..BalancerView::default()
    }
}

fn edit_in(
    files: &SurroundingFiles,
    text: &str,
    backend: Option<&str>,
    view: &BalancerView,
) -> Result<EditedConfig, String> {
    let (group, backend) = ("web".parse().unwrap(), backend.map(str::to_owned));
    let request = HaProxyRequest {
        group,
        backend,
        httpchk: None,
        http2: false,
        no_cookie: false,
        reload: None,
    };
    let edit = BackendEdit {
        request: &request,
        files,
        view,
        groups: &["web".to_owned()],
        lookup: &|host| Vec::from_iter(host.parse().ok()),
    };
    let edited = edit.apply_to(text)?;
    assert_eq!(
        edit.apply_to(&edited.text).map(|it| it.text).as_ref(),
        Ok(&edited.text),
        "a second run changes nothing"
    );
    Ok(edited)
}

fn edit(text: &str, backend: Option<&str>) -> Result<EditedConfig, String> {
    edit_in(&SurroundingFiles::default(), text, backend, &view(2))
}

fn backend_named(name: &str) -> String {
    format!("backend {name}\n server web1 a:80\n server web2 b:80\n")
}

#[test]
fn only_what_is_missing_is_added_to_the_servers_of_the_group() {
    let before = "frontend web\n  default_backend shop\nbackend shop\n  server web1 web1:80 check  # rack 1\n  \
                  server web2 web2:80\n  server old old:80\nbackend api\n  server web1 a:81\n  server web2 b:81\n";
    let after = before
        .replace("web1:80 check  #", &format!("web1:80 check weight 100 {AGENT}  #"))
        .replace("web2:80\n", &format!("web2:80 check weight 100 {AGENT}\n"))
        .replace("old:80\n", "old:80 weight 100\n");
    let edited = edit(before, None).unwrap();
    assert_eq!((edited.backend.as_str(), edited.text), ("shop", after));
    assert!(edited.warnings.concat().starts_with("server old has no agent-check"));
}

#[test]
fn servers_are_found_by_their_addresses_and_new_ones_are_added() {
    let before = "backend shop\n  server app1 10.0.0.1:80 cookie a\n  server e 10.0.0.2:80 cookie b maxconn 9 track a/b\n";
    let add = |backend| edit_in(&SurroundingFiles::default(), before, backend, &view(3));
    assert!(add(None).unwrap_err().contains("has only some servers"));
    let after = add(Some("shop")).unwrap().text;
    insta::assert_snapshot!(after, @r#"
    backend shop
        option redispatch 1
      server web1 10.0.0.1:80 cookie a check weight 100 agent-check agent-port 7401 agent-inter 500ms agent-send "web\n"
      server web2 10.0.0.2:80 cookie b maxconn 9 track a/b weight 100 agent-check agent-port 7401 agent-inter 500ms agent-send "web\n"
      server web3 10.0.0.3:80 cookie web3 maxconn 9 check weight 100 agent-check agent-port 7401 agent-inter 500ms agent-send "web\n"
    "#);
    assert!(
        after.contains(&format!(
            "  server web3 10.0.0.3:80 cookie web3 maxconn 9 check weight 100 {AGENT}\n"
        )),
        "{after}"
    );
}

#[test]
fn custom_weights_are_kept() {
    let after =
        edit("backend shop\n  server web1 a:80 weight 5\n  server web2 b:80\n", None).unwrap().text;
    assert!(after.contains("weight 5 check agent-check") && !after.contains("100"), "{after}");
}

#[test]
fn unclaimed_backend_or_the_one_named_after_the_group_is_chosen() {
    let chosen = |before: String| edit(&before, None).unwrap().backend;
    let both = backend_named("a") + &backend_named("b");
    assert!(edit(&both, None).unwrap_err().contains("--backend"));
    assert_eq!(edit(&both, Some("b")).unwrap().backend, "b");
    assert_eq!(chosen(backend_named("web") + &backend_named("blog")), "web");
    let connected = edit(&backend_named("a"), None).unwrap().text;
    let taken = connected.replace("web\\n", "blog\\n");
    assert_eq!(chosen(backend_named("b") + &taken), "b");
    assert!(edit(&taken, None).unwrap_err().contains("--backend web"));
}

#[test]
fn extra_backend_of_the_same_service_is_drained_or_reported() {
    let both = backend_named("web") + &backend_named("api");
    let with = |has_process| {
        edit_in(&SurroundingFiles::default(), &both, None, &BalancerView { has_process, ..view(2) })
            .unwrap()
    };
    assert_eq!(
        (with(Some(true)).extra_backends, with(Some(true)).text.matches(AGENT).count()),
        (vec!["api".to_owned()], 4)
    );
    assert!(with(None).warnings.concat().contains("line 5: server web1 a:80"), "{:?}", with(None));
    assert!(with(Some(false)).warnings.is_empty() && with(Some(false)).extra_backends.is_empty());
    let files = SurroundingFiles {
        later: vec![("/b.cfg".into(), backend_named("api"))],
        ..SurroundingFiles::default()
    };
    let elsewhere = edit_in(&files, &backend_named("web"), None, &view(2)).unwrap();
    assert!(elsewhere.warnings.concat().contains("line 2 of /b.cfg"), "{elsewhere:?}");
}

#[test]
fn unsupported_line_is_reported() {
    let first = "backend shop\n server a 10.0.0.1:80\n";
    for (rest, backend, message) in [
        (" server-template s 2 web.internal:80 check\n", None, "numbers its servers"),
        (" server b \"${HOST}:80\"\n", Some("shop"), "has a variable"),
        (" server b 10.0.0.2:80 agent-check agent-port 9999\n", None, "agent-check of its own"),
        (" server web2 10.0.0.9:81\n", Some("shop"), "name of the server web2"),
        (" use-server a if { path /a }\n server b 10.0.0.2:80\n", None, "Rename a to web1"),
        (" http-send-name-header Host\n server b 10.0.0.2:80\n", None, "Rename a to web1"),
        (" acl x srv_name -m str b\n server b 10.0.0.2:80\n", None, "Rename b to web2"),
        (" server b 10.0.0.2:80 \"${MORE}\"\n", None, "may be empty"),
        (" acl up srv_is_up(shop/a)\n server b 10.0.0.2:80\n", None, "Rename a to web1"),
    ] {
        let error = edit(&format!("{first}{rest}"), backend).unwrap_err();
        let line = format!("line 3: {}", rest.lines().next().unwrap().trim());
        assert!(error.contains(&line) && error.contains(message), "{error}");
    }
}

#[test]
fn generated_backend_is_rewritten_or_created() {
    let generated = format!(
        "# baton: begin of backend web\n{}# baton: end of backend web\n",
        backend_named("web")
    );
    for text in [generated.as_str(), "global\n", ""] {
        assert!(
            edit(text, None).unwrap().text.contains("server web1 10.0.0.1:80 check agent-check")
        );
    }
}

#[test]
fn uncommon_syntax_keeps_its_meaning() {
    let both = " server a 10.0.0.1:80\n server b 10.0.0.2:80\n";
    let branches = format!(
        "backend shop\n.if X\n{both}.else\n server c 10.0.0.1:80\n server d 10.0.0.2:80\n.endif\n"
    );
    let chain = format!(
        "defaults a\n default-server weight 9\ndefaults b from a\ndefaults\nbackend shop from b\n{both}"
    );
    for (before, expected, count) in [
        ("backend shop\n server a 10.0.0.1:80 check addr 10.0.0.9\n", "agent-addr 10.0.0.1", 1),
        ("backend shop\n server web2 10.0.0.1:80 cookie web2\n", "cookie web2 ", 1),
        (
            "listen shop\n bind :79-81\n server a 10.0.0.1\n",
            "server web2 10.0.0.2 check port 80 ",
            1,
        ),
        ("defaults\n no option redispatch\nbackend shop\n server a 10.0.0.1:80\n", "redispatch", 1),
        ("backend shop\n acl x hdr(a) -m found\n server a 10.0.0.1:80\n", "hdr(a)", 1),
        (&branches, "server web2 ", 2),
        (&chain, "weight 100", 0),
    ] {
        let after = edit(before, Some("shop")).unwrap().text;
        assert_eq!(after.matches(expected).count(), count, "{after}");
    }
}

#[test]
fn wrong_port_and_section_between_markers_are_reported() {
    let beside = "backend shop\n server a 10.0.0.1:8080\n";
    assert!(edit(beside, Some("shop")).unwrap_err().contains("not to the port 80"));
    assert!(edit(beside, None).unwrap().warnings.concat().contains("line 2: server a"));
    let generated =
        edit("", None).unwrap().text.replace("# baton: end", "backend other\n# baton: end");
    assert!(edit(&generated, None).unwrap_err().contains(": backend other\n"));
}
