//! `baton release sign`: writes a signed release file. It needs no access to the mesh, so it can
//! run in CI.

use std::path::{Path, PathBuf};

use baton_api::exit::{CommandError, CommandResult, Exit};
use baton_api::view::format_bytes;
use baton_base::id::{ServiceName, Version};
use baton_deploy::signed::{NewRelease, SignedRelease, signer};
use baton_release::header::SourceKind;
use baton_release::origin::Origin;
use baton_source::ReleaseSource;
use clap::builder::ArgPredicate;
use serde::Serialize;

use crate::options::global::GlobalOptions;
use crate::options::source::ImageArguments;
use crate::terminal::output::show;

/// Make a signed release file from a directory, for example in a CI system.
///
/// The machine needs no access to the mesh, only a key from `baton key new` in the variable BATON_KEY. Copy the file to
/// a server that may manage the group, and deploy it there.
///
///   baton release sign ./build --version v42
///
///   baton deploy shop-v42.release -g web      # on a server
#[derive(Debug, clap::Args)]
pub struct Arguments {
    /// Directory to release. Its baton.toml says how to run the service.
    #[arg(
        required = false,
        required_unless_present = "image",
        default_value_if("image", ArgPredicate::IsPresent, ".")
    )]
    directory: PathBuf,
    /// Version of the release.
    #[arg(long, value_parser = Version::parse_lenient)]
    version: Version,
    /// Service that the release is for, instead of the one in baton.toml.
    #[arg(long)]
    service: Option<ServiceName>,
    /// File to write [default: SERVICE-VERSION.release].
    #[arg(long)]
    to: Option<PathBuf>,
    /// File with the key, instead of the variable BATON_KEY.
    #[arg(long)]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    image: ImageArguments,
}

#[derive(Serialize)]
struct SignResult {
    release: String,
    service: String,
    version: String,
    file: PathBuf,
    size_bytes: u64,
    files: u64,
}

pub async fn run(globals: &GlobalOptions, arguments: Arguments) -> CommandResult {
    let Arguments { directory, version, service, to, key_file, image } = arguments;
    let signer = signer(key_file.as_deref())?;
    let output_dir = to.as_deref().and_then(Path::parent).unwrap_or(Path::new(""));
    let output_dir = if output_dir.as_os_str().is_empty() { Path::new(".") } else { output_dir };
    let context = globals.client_context();
    let source = ReleaseSource::from_local_path(&directory.to_string_lossy())?
        .with_image(&context, &image.into(), None, async { Ok(None) })
        .await?
        .find_ignored(true)?;
    source.check(&context, Some(&version))?;
    check_outside_source(&source.path, output_dir)?;
    let source = source.without_ignored(&context)?;
    source.warn_about_macos_files(&context);
    // The file may be meant for a mesh that cannot read a subject yet.
    let origin = source.origin.clone().map(|it| Origin { subject: String::new(), ..it });
    let directory = source.path.clone();
    let new_release = NewRelease {
        directory,
        service,
        version,
        origin,
        source_kind: SourceKind::Project,
        follows: None,
    };
    let release = SignedRelease::make(&signer, new_release)?;
    let header = &release.header;
    let name = format!("{}-{}.release", header.service, header.version);
    let file = to.unwrap_or_else(|| name.into());
    release.write(&file)?;
    let sign_result = SignResult {
        release: release.id.to_string(),
        service: header.service.to_string(),
        version: header.version.to_string(),
        size_bytes: header.size_bytes,
        files: header.file_count,
        file,
    };
    show(globals.output, &sign_result, |result| {
        let size = format_bytes(result.size_bytes);
        let file = result.file.display();
        format!(
            "release {} {} ({} files, {size}) is in {file}",
            result.service, result.version, result.files
        )
    });
    Ok(Exit::Done)
}

/// Fails if the release file would be written inside the source directory, where the next release
/// would include it.
fn check_outside_source(source: &Path, target: &Path) -> Result<(), CommandError> {
    let (source, target) = (source.canonicalize(), target.canonicalize());
    match (source, target) {
        (Ok(source), Ok(target)) if target.starts_with(&source) => Err(CommandError::refused(
            "the release file cannot be written into the directory that is released; name another place, for example \
             --to ../shop.release",
        )),
        _ => Ok(()),
    }
}
