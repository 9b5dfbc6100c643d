//! Asks the local daemon to seed a source, which packs it into a release, and shows the progress.

use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use baton_base::id::{ServiceName, Version};

use baton_api::context::{ClientContext, ProgressTimer};
use baton_api::exit::CommandError;
use baton_api::request::SeedRequest;
use baton_api::view::{SeedResult, format_bytes};
use baton_source::ReleaseSource;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Makes a release of a source, and shows the progress: as a bar on a terminal, and elsewhere as
/// lines if packing takes longer than a moment.
pub async fn seed(
    context: &ClientContext,
    source: &ReleaseSource,
    service: Option<ServiceName>,
    version: Option<Version>,
) -> Result<SeedResult, CommandError> {
    let (path, origin) = (source.path.clone(), source.origin.clone());
    let version = version.or_else(|| source.version.clone());
    run(
        context,
        &SeedRequest {
            source: path,
            service,
            version,
            origin,
            build: None,
            job: None,
            source_kind: source.source_kind,
            upload: source.packed_upload,
        },
    )
    .await
}

/// Like [`seed`], for any request.
pub(super) async fn run(
    context: &ClientContext,
    request: &SeedRequest,
) -> Result<SeedResult, CommandError> {
    let client = &context.client;
    let mut seeding = pin!(client.seed(request));
    let (progress_bar, mut is_reported) = (context.console.progress_bar(), false);
    let mut timer = ProgressTimer::new(Instant::now());
    loop {
        tokio::select! {
            seeded = &mut seeding => {
                seeded.iter().filter_map(SeedResult::hint).for_each(|hint| context.print_progress(|| hint));
                return seeded;
            }
            () = tokio::time::sleep(POLL_INTERVAL) => {
                let seeds = client.seeds().await.unwrap_or_default();
                let here = seeds.iter().find(|it| Path::new(&it.source) == request.source);
                let Some(seed) = here else { continue };
                let size = format_bytes(seed.bytes);
                if let Some(meter) = &progress_bar {
                    let label = format!("files packed, {} of {size}", format_bytes(seed.bytes_done));
                    meter.show(seed.files_done, seed.files, &label);
                } else if !std::mem::replace(&mut is_reported, true) {
                    context.print_progress(|| format!("packing {} files, {size}", seed.files));
                } else if let Some(line) = timer.poll_line(Instant::now(), "packing") {
                    context.print_progress(|| format!("{line}, {} of {size}", format_bytes(seed.bytes_done)));
                }
            }
        }
    }
}

pub fn describe(result: &SeedResult) -> String {
    let suffix = if result.known { "; it was here already" } else { "" };
    format!(
        "release {} {} ({} files, {}){suffix}",
        result.service,
        result.version,
        result.files,
        format_bytes(result.size_bytes)
    )
}
