//! Seeds: a source becomes a release on the node of this machine.

use std::path::Path;
use std::pin::pin;
use std::time::{Duration, Instant};

use baton_base::id::{ServiceName, Version};

use baton_api::caller::{Caller, Patience};
use baton_api::exit::Failed;
use baton_api::request::SeedRequest;
use baton_api::view::{SeededView, bytes};
use baton_source::Source;

/// Interval at which the progress of packing is polled.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// Makes a release of a source, and shows the progress: as a bar on a terminal, and elsewhere as lines if packing takes longer
/// than a moment.
pub async fn seed(
    caller: &Caller,
    source: &Source,
    service: Option<ServiceName>,
    version: Option<Version>,
) -> Result<SeededView, Failed> {
    let (path, origin) = (source.path.clone(), source.origin.clone());
    let version = version.or_else(|| source.version.clone());
    run(caller, &SeedRequest { source: path, service, version, origin, build: None, job: None })
        .await
}

/// Like [`seed`], for any request.
pub(super) async fn run(caller: &Caller, request: &SeedRequest) -> Result<SeededView, Failed> {
    let client = &caller.client;
    let mut seeding = pin!(client.seed(request));
    let (meter, mut is_told) = (caller.console.meter(), false);
    let mut patience = Patience::new(Instant::now());
    loop {
        tokio::select! {
            seeded = &mut seeding => return seeded,
            () = tokio::time::sleep(LOOK_EVERY) => {
                let seeds = client.seeds().await.unwrap_or_default();
                let here = seeds.iter().find(|it| Path::new(&it.source) == request.source);
                let Some(seed) = here else { continue };
                let size = bytes(seed.bytes);
                if let Some(meter) = &meter {
                    let label = format!("files packed, {} of {size}", bytes(seed.bytes_done));
                    meter.show(seed.files_done, seed.files, &label);
                } else if !std::mem::replace(&mut is_told, true) {
                    caller.tell(|| format!("packing {} files, {size}", seed.files));
                } else if let Some(line) = patience.line(Instant::now(), "packing") {
                    caller.tell(|| format!("{line}, {} of {size}", bytes(seed.bytes_done)));
                }
            }
        }
    }
}

/// Describes a release that was seeded.
pub fn in_words(seeded: &SeededView) -> String {
    let known = if seeded.known { "; it was here already" } else { "" };
    format!(
        "release {} {} ({} files, {}){known}",
        seeded.service,
        seeded.version,
        seeded.files,
        bytes(seeded.size_bytes)
    )
}
