//! Turns a container image into the files of a release. The image comes from Docker or podman on
//! this machine, from an archive, or from an OCI layout.
//!
//! `layout` finds the configuration and the layers in an unpacked image.

mod layout;

use std::fs::File;
use std::io::{self, BufReader, BufWriter};
use std::path::{Path, PathBuf};

use baton_base::id::Version;
use baton_spec::service;
use serde_json::Value;

use super::archive::{ArchiveFormat, CheckedArchive};
use super::checksum::Checksum;
use super::temporary_directory;
use baton_api::exit::CommandError;
use baton_files::access::FileAccess;
use baton_files::engine::ContainerEngine;
use baton_files::image::{config_file, layer, layer_files};
use baton_files::runnable::read_service_file;
use layout::ImageLayout;
pub use layout::read_json;

/// Options that select an image to release.
#[derive(Clone, Debug, Default)]
pub struct ImageOptions {
    /// Name of an image in Docker or podman on this machine, or the path of a `docker save` archive
    /// or an OCI layout. If set, only `baton.toml` is taken from the source directory, which
    /// defaults to the current one.
    pub image: Option<String>,
    /// Engine to use if both Docker and podman have an image of this name.
    pub engine: Option<ContainerEngine>,
}

const MINIMAL_SERVICE_FILE: &str =
    "service = \"shop\"\n[container]\nport = 80\n[ready]\nhttp = \"http://127.0.0.1:${port}/\"";

/// Fails unless the directory's `baton.toml` has a `[container]` section. Messages call the
/// directory `display_name`.
pub fn check_definition(directory: &Path, display_name: &str) -> Result<(), CommandError> {
    let text = read_service_file(directory).map_err(CommandError::refused)?.unwrap_or_default();
    let file = service::parse(&text)
        .map_err(|error| CommandError::refused(format!("{display_name}/baton.toml: {error}")))?;
    match file.spec.and_then(|spec| spec.container) {
        Some(_) => Ok(()),
        None => Err(CommandError::refused(format!(
            "an image needs {display_name}/baton.toml with a section [container]. A minimal one:\n\n{MINIMAL_SERVICE_FILE}"
        ))),
    }
}

/// Inspects an `image` or a `container` (`kind`), and returns the engine that has it with the
/// description. Fails if both engines have different ones of this name.
pub async fn inspect(
    chosen_engine: Option<ContainerEngine>,
    kind: &str,
    name: &str,
) -> Result<(ContainerEngine, Value), CommandError> {
    let (mut engines_with_match, mut reasons) = (Vec::new(), Vec::new());
    for engine in ContainerEngine::ALL
        .into_iter()
        .filter(|engine| chosen_engine.is_none_or(|it| it == *engine))
    {
        match engine.query(&[kind, "inspect", "--", name]).await {
            Ok(text) => {
                let [description]: [Value; 1] =
                    serde_json::from_str(&text).map_err(CommandError::error)?;
                engines_with_match.push((engine, description));
            }
            Err(reason) => reasons.push(reason),
        }
    }
    // `docker` may be an alias for podman. Then both report the same ID, and podman wins because it
    // comes last.
    match (engines_with_match.pop(), engines_with_match.pop()) {
        (Some((_, one)), Some((_, other))) if one.get("Id") != other.get("Id") => {
            Err(CommandError::refused(format!(
                "both engines have the {kind} {name}: add --engine docker, or --engine podman"
            )))
        }
        (Some(engine_and_description), _) => Ok(engine_and_description),
        (None, _) => Err(CommandError::refused(format!(
            "this machine has no {kind} {name}, and baton pulls nothing:\n  {}",
            reasons.join("\n  ")
        ))),
    }
}

/// Writes an image into the release directory `tree`. Returns the default version: the image's tag,
/// or else its ID. `server_architecture` is awaited only for an image with several platforms.
pub async fn add_to_release(
    image: &str,
    engine: Option<ContainerEngine>,
    tree: &Path,
    server_architecture: impl Future<Output = Result<Option<String>, CommandError>>,
) -> Result<Version, CommandError> {
    let scratch = temporary_directory()?;
    let directory = unpack_image(image, engine, scratch.path()).await?;
    let server_architecture = async {
        let reason = |error: CommandError| {
            format!("has several platforms, and the servers' CPU is unknown: {}", error.message)
        };
        server_architecture.await.map_err(reason)
    };
    let layout = ImageLayout::select(&directory, server_architecture).await;
    let layout = layout.map_err(|reason| CommandError::refused(format!("{image}: {reason}")))?;
    let id = write(&layout, tree, scratch.path())
        .map_err(|error| CommandError::error(format!("{image}: {error}")))?;
    let tag = layout.tags.iter().filter(|tag| *tag != "latest").find_map(|tag| tag.parse().ok());
    tag.map_or_else(|| format!("{:.12}", id.to_string()).parse().map_err(CommandError::error), Ok)
}

/// Returns a directory with the image. An archive is unpacked below `scratch`.
async fn unpack_image(
    image: &str,
    engine: Option<ContainerEngine>,
    scratch: &Path,
) -> Result<PathBuf, CommandError> {
    let (path, saved_archive, unpacked_dir) =
        (Path::new(image), scratch.join("saved.tar"), scratch.join("unpacked"));
    // Test for the marker file, because a source directory often has the same name as its image.
    if path.join("oci-layout").exists() {
        return Ok(path.to_owned());
    }
    let archive = if path.is_file() {
        path.canonicalize().map_err(CommandError::error)? // for tar, a name with a colon is on another host
    } else {
        let (engine, description) = inspect(engine, "image", image).await?;
        // For a name without a tag, `docker save` would write all tags.
        let latest = format!("{image}:latest");
        let mut tags = description
            .get("RepoTags")
            .and_then(Value::as_array)
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let is_untagged =
            tags.any(|tag| tag.ends_with(&latest) || latest.ends_with(&format!("/{tag}")));
        engine
            .save(if is_untagged { &latest } else { image }, &saved_archive)
            .await
            .map_err(CommandError::error)?;
        saved_archive.clone()
    };
    FileAccess::Public.create_new_directory(&unpacked_dir).map_err(CommandError::error)?;
    CheckedArchive::open(&archive, ArchiveFormat::from_file_name(".tar")?)?
        .unpack(&unpacked_dir)?;
    let _ = std::fs::remove_file(saved_archive); // makes room early
    Ok(unpacked_dir)
}

/// Writes the files of an image, and returns its id.
fn write(layout: &ImageLayout, tree: &Path, scratch: &Path) -> io::Result<Checksum> {
    let config = config_file(tree);
    config.parent().map_or(Ok(()), |it| FileAccess::Public.ensure_directory(it))?;
    FileAccess::Public.write(&config, std::fs::read(&layout.config)?)?;
    for (number, (layer_path, digest)) in layout.layers.iter().enumerate() {
        let uncompressed_path = uncompressed(layer_path, scratch)?;
        if Checksum::of_file(&uncompressed_path)? != *digest {
            return Err(io::Error::other(format!(
                "the layer {digest} is damaged: save the image again"
            )));
        }
        let [headers, contents] = layer_files(tree, number)
            .map(|path| FileAccess::Public.create_file(path).map(BufWriter::new));
        layer::split(
            &mut BufReader::new(File::open(uncompressed_path)?),
            &mut headers?,
            &mut contents?,
        )?;
    }
    Checksum::of_file(&config)
}

/// Decompresses a layer if necessary, and returns its path. In a compressed layer, one changed file
/// would change all the chunks after it.
fn uncompressed(layer: &Path, scratch: &Path) -> io::Result<PathBuf> {
    let path = scratch.join("layer.tar");
    let is_compressed = crate::archive::decompress_layer(layer, &path)
        .map_err(|error| io::Error::other(error.message))?;
    Ok(if is_compressed { path } else { layer.to_owned() })
}
