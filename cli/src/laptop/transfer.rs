//! Files that a command of a laptop names: to the server, and from it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Stdio;

use baton_api::exit::{Failed, Outcome};
use baton_api::view::{Status, bytes};
use baton_node::deploy::Typed;
use baton_source::Source;
use baton_source::member::may_build;
use baton_source::upload::Upload;
use baton_source::upload::cache::Cache;
use serde_json::Value;

use super::Laptop;
use super::relay::{self, Relay};
use crate::context::Shared;
use crate::group_option::GroupOption;
use crate::output::tell_line;
use crate::source_options::Files;
use crate::ssh::{BEGINNING, Ended, Input, Remote, last_line, marked};

/// Runs the typed command on a server, after the upload of its files if it names any. If these are to be built for a group that has a
/// builder, that is the server.
pub async fn relay_with(
    shared: &Shared,
    laptop: &Laptop,
    files: Files,
    built_for: Option<GroupOption>,
) -> Outcome {
    if !files.are_named() {
        return Relay::typed()?.run(&laptop.enter()?).await;
    }
    let (caller, Files { what, asset, image, version, builds }) = (shared.caller(), files);
    let source = Source::find(&caller, &what, &asset)?.with_image(&caller, &image, None).await?;
    source.check(&caller, version.as_ref())?;
    let source = source.for_upload(&caller, builds, &asset)?;
    let mut server = laptop.enter()?;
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
        // Only the servers of the project's list have a key that signs releases.
        let logins = settings.servers.iter().map(|it| laptop.login_of(it));
        return Ok(logins
            .filter(|it| laptop.project.hosts().contains(&it.host.as_str()))
            .find_map(|it| Remote::open(it).ok()));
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
    let upload = tokio::task::block_in_place(|| Upload::of(&source))?;
    let (input, sending) = io::pipe().map_err(Failed::error)?;
    let script = format!("exec {}", Relay::new(["receive"]).line());
    let mut running = server.start(
        &script,
        Input::File(OwnedFd::from(input).into()),
        (Stdio::piped(), Stdio::piped()),
    )?;
    let answers =
        BufReader::new(running.stdout.take().ok_or_else(|| Failed::error("ssh has no output"))?);
    let meter = shared.caller().console.meter();
    let progress =
        move |done, all| meter.iter().for_each(|it| it.show(done, all, "bytes uploaded"));
    let sent =
        tokio::task::block_in_place(|| upload.send(BufWriter::new(sending), answers, progress));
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
pub fn download(server: &Remote, script: &str, file: File) -> Result<Value, Failed> {
    let mut running =
        server.start(&marked(script), Input::Nothing, (Stdio::piped(), Stdio::piped()))?;
    let content = running.stdout.take().ok_or_else(|| Failed::error("ssh has no output"))?;
    let copying = std::thread::spawn(move || copy_content(BufReader::new(content), file));
    let output =
        tokio::task::block_in_place(|| running.wait_with_output()).map_err(Failed::error)?;
    let copied = copying.join().map_err(|_| Failed::error("the download has failed"))?;
    copied.map_err(|error| Failed::error(format!("the download cannot be written: {error}")))?;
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

fn copy_content(mut content: impl BufRead, mut file: File) -> io::Result<u64> {
    let _ =
        (&mut content).split(b'\n').map_while(Result::ok).find(|line| line == BEGINNING.as_bytes());
    io::copy(&mut content, &mut file)
}
