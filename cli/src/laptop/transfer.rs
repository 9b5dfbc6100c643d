//! Files that a command of a laptop names: to the server, and from it.

use std::fs::File;
use std::io::{self, BufReader, BufWriter, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Output;

use baton_api::exit::{Failed, Outcome};
use baton_api::view::{PastRollout, Status, bytes};
use baton_deploy::Typed;
use baton_protocol::trust::credential::{Rights, Scope};
use baton_source::Source;
use baton_source::member::may_build;
use baton_source::upload::Upload;
use baton_source::upload::cache::Cache;
use serde_json::{Value, json};

use super::Laptop;
use super::relay::{self, Relay};
use crate::options::group::GroupOption;
use crate::options::shared::Shared;
use crate::options::source::Files;
use crate::ssh::mesh::Step;
use crate::ssh::shell::pass_on;
use crate::ssh::{Ended, Input, Remote, last_line};
use crate::terminal::output::tell_line;
use crate::views::lost_commit;

/// Runs the typed command on a server, after the upload of its files if it names any. If these are to be built for a group that has a
/// builder, that is the server. `meant_for` is the group whose release they are to replace.
pub async fn relay_with(
    shared: &Shared,
    laptop: &Laptop,
    files: Files,
    built_for: Option<GroupOption>,
    meant_for: Option<&GroupOption>,
) -> Outcome {
    if !files.are_named() {
        return Relay::typed()?.run(&laptop.enter()?).await;
    }
    let (caller, Files { what, asset, image, version, builds }) = (shared.caller(), files);
    let source = Source::find(&caller, &what, &asset)?.with_image(&caller, &image, None).await?;
    source.check(&caller, version.as_ref())?;
    let source = source.for_upload(&caller, builds, &asset)?;
    let mut server = laptop.enter()?;
    // The command itself says what is wrong with the daemon or with the group.
    if let Some(group) = meant_for.filter(|_| Path::new(&what).is_dir() && source.origin.is_some())
        && let Ok(past) = server
            .ask::<Vec<PastRollout>>(&format!("rollout list{}", group.as_option()), Input::Nothing)
    {
        lost_commit::warn(Path::new(&what), &past);
    }
    if let Some(group) = built_for.filter(|_| may_build(&source)) {
        server = builder_of(laptop, &server, group)?.unwrap_or(server);
    }
    upload(shared, &server, source)?.run(&server).await
}

/// Logs in to the server that builds for a group, unless that is this `server`: its builder, or else one of its own.
fn builder_of(
    laptop: &Laptop,
    server: &Remote,
    group: GroupOption,
) -> Result<Option<Remote>, Failed> {
    // The command itself says what is wrong with the daemon or with the group.
    let Ok(Status { groups, node, .. }) = server.ask("status", Input::Nothing) else {
        return Ok(None);
    };
    let Ok(group) = group.among(&groups) else { return Ok(None) };
    let Some(settings) =
        groups.into_iter().find(|it| it.name == group.as_str()).map(|it| it.settings)
    else {
        return Ok(None);
    };
    if settings.builder.is_none()
        && !laptop.is_named
        && node.as_ref().is_some_and(|it| !settings.servers.contains(it))
    {
        let may_release = |it: &Remote| {
            let key = it.ask::<Option<(Value, Rights)>>(
                "setup-step",
                Input::Text(&json!(Step::OwnKey).to_string()),
            );
            key.is_ok_and(|it| it.is_some_and(|(_, rights)| rights != Rights::orders(Scope::All)))
        };
        let logins = settings.servers.iter().map(|it| laptop.login_of(it));
        return Ok(logins
            .filter(|it| laptop.project.hosts().contains(&it.host.as_str()))
            .find_map(|it| Remote::open(it).ok().filter(may_release)));
    }
    let builder = settings.builder;
    let Some(builder) = builder.filter(|it| node.as_ref() != Some(it)) else { return Ok(None) };
    Remote::open(laptop.login_of(&builder)).map(Some).map_err(|failed| Failed {
        message: format!(
            "{}\n{builder} builds for {group}. To build on the group's own servers: baton group create {group} --builder none",
            failed.message
        ),
        ..failed
    })
}

/// Uploads files, and returns the typed command for them.
pub fn upload(shared: &Shared, server: &Remote, source: Source) -> Result<Relay, Failed> {
    let caller = shared.caller();
    let upload =
        tokio::task::block_in_place(|| caller.step("reading the files", || Upload::of(&source)))?;
    let (input, sending) = io::pipe().map_err(Failed::error)?;
    let script = format!("exec {}", Relay::new(["receive"]).line());
    let mut running = server.start(&script, Input::File(OwnedFd::from(input).into()))?;
    let answers =
        BufReader::new(running.stdout.take().ok_or_else(|| Failed::error("ssh has no output"))?);
    let meter = caller.console.meter();
    let has_bar = meter.is_some();
    let progress =
        move |done, all| meter.iter().for_each(|it| it.show(done, all, "bytes uploaded"));
    let send = || upload.send(BufWriter::new(sending), answers, progress);
    let sent =
        tokio::task::block_in_place(
            || if has_bar { send() } else { caller.step("uploading", send) },
        );
    let output = running.wait_with_output().map_err(Failed::error)?;
    server.check_connection(output.status)?;
    let ended = Ended::of(&output);
    match sent {
        Ok(sent) => shared.tell(|| {
            format!("uploaded {} of {} to {}", bytes(sent.new), bytes(sent.all), server.host)
        }),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(Failed::error(format!("{error}; repeat this command")));
        }
        Err(_) if ended.stderr.contains("unrecognized subcommand") => {
            return Err(Failed::refused(format!(
                "{} has an older baton, which takes no files over ssh: baton upgrade",
                server.host
            )));
        }
        Err(_) => return Err(ended.failure(&server.host)),
    }
    Relay::typed_for(upload.id())
}

/// Returns the files that a laptop has uploaded for this command, if any.
pub fn uploaded() -> Result<Option<Source>, Failed> {
    let Typed::OnLaptop(Some(upload)) = relay::typed() else { return Ok(None) };
    Cache::here()?.assemble(upload).map(Some)
}

/// Returns a file that the command names, as something to upload.
pub fn named_file(path: &Path) -> Result<Source, Failed> {
    let source = Source::here(&path.to_string_lossy())?;
    source
        .path
        .is_file()
        .then_some(source)
        .ok_or_else(|| Failed::refused(format!("{} is not a file", path.display())))
}

/// Runs a script whose output goes into a file. Returns the JSON in the last line of its errors, and prints the lines before that.
pub fn download(server: &Remote, script: &str, mut file: File) -> Result<Value, Failed> {
    let (running, mut stderr) = (server.start(script, Input::Nothing)?, Vec::new());
    let status = tokio::task::block_in_place(|| pass_on(running, &mut file, &mut stderr));
    let status = status
        .map_err(|error| Failed::error(format!("the download cannot be written: {error}")))?;
    let output = Output { status, stdout: Vec::new(), stderr };
    server.check_connection(output.status)?;
    let ended = Ended::of(&output);
    if !ended.succeeded {
        return Err(ended.failure(&server.host));
    }
    let result = serde_json::from_str::<Value>(last_line(&ended.stderr)).ok();
    let lines = Vec::from_iter(ended.stderr.trim().lines());
    lines.iter().take(lines.len() - usize::from(result.is_some())).for_each(|line| tell_line(line));
    Ok(result.unwrap_or_default())
}
