//! Tests of uploads, with pipes in place of ssh.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use baton_api::context::{Console, ProgressIndicator, RolloutReporter};
use baton_api::exit::CommandError;
use baton_api::upload::{UploadError, UploadRequest, UploadResponse};
use baton_base::codec;
use baton_base::id::Sequence;
use baton_host::store::{PackRequest, Store};
use baton_mesh::chunk::ChunkRef;
use baton_mesh::chunker::ChunkParams;
use baton_mesh::compression::{Effort, Encoding, compress};
use baton_mesh::patch::SignatureRequest;
use baton_mesh::trust::credential::Scope;
use baton_release::header::SourceKind;
use baton_source::ReleaseSource;
use tempfile::TempDir;
use tokio::sync::mpsc;

use crate::cache::{CacheKind, UploadCache};
use crate::{Upload, UploadObserver, UploadReceiver, UploadStats, UploadTransport};

fn shell(directory: &Path, script: &str) {
    let output = Command::new("sh").args(["-ec", script]).current_dir(directory).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[derive(Default)]
struct Warnings(Mutex<Vec<String>>);

impl Console for Warnings {
    fn is_human_readable(&self) -> bool {
        true
    }
    fn print(&self, _: &str) {}
    fn warn(&self, line: &str) {
        self.0.lock().unwrap().push(line.to_owned());
    }
    fn confirm(&self, _: &str) -> bool {
        false
    }
    fn progress_bar(&self) -> Option<Arc<dyn ProgressIndicator>> {
        None
    }
    fn rollout_reporter(&self) -> Box<dyn RolloutReporter> {
        unreachable!("an upload starts no rollout")
    }
}

/// A site with 4 MB of random bytes and 2 MB of text, and a server whose connections can be cut.
struct Fixture {
    root: TempDir,
    site: PathBuf,
    receiver: UploadReceiver,
    /// Number of bytes after which each connection ends.
    cut_after: u64,
    wire_bytes: u64,
    exchanges: usize,
}

impl UploadTransport for Fixture {
    async fn exchange(
        &mut self,
        requests: mpsc::Receiver<Vec<u8>>,
    ) -> Result<UploadResponse, UploadError> {
        let (mut requests, mut bytes_left) = (requests, self.cut_after);
        let mut response = UploadResponse::Stored;
        self.exchanges += 1;
        while let Some(request) = requests.recv().await {
            let length = baton_api::upload::with_length(&request).len() as u64;
            self.wire_bytes += length.min(bytes_left);
            let cut_off = || UploadError::Interrupted(CommandError::error("cut off"));
            bytes_left = bytes_left.checked_sub(length).ok_or_else(cut_off)?;
            if matches!(response, UploadResponse::Stored) {
                response = self.receiver.handle(&UploadReceiver::decode_request(&request)?)?;
            }
        }
        self.wire_bytes += serde_json::to_vec(&response).unwrap().len() as u64;
        Ok(response)
    }
}

impl Fixture {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        shell(
            root.path(),
            "mkdir -p site/empty site/.git 'site/a b'; cd site; echo 'exclude = [\".env\"]' >baton.toml; echo secret >.env; \
             touch .git/x none 'a b/ä'; chmod +x none; ln -s none link; \
             seq 70000 | sed 's/.*/{\"id\": &, \"kind\": \"order\"}/' | split -l 100 - order-",
        );
        let (site, mut noise) = (root.path().join("site"), vec![0; 4_000_000]);
        blake3::Hasher::new().finalize_xof().fill(&mut noise);
        std::fs::write(site.join("large"), noise).unwrap();
        let cache = UploadCache::open(&root.path().join("cache"), CacheKind::Admins).unwrap();
        let receiver = UploadReceiver::new(cache, &root.path().join("data"), Scope::All);
        Self { root, site, receiver, cut_after: u64::MAX, wire_bytes: 0, exchanges: 0 }
    }

    fn read_site(&self) -> Arc<Upload> {
        let source = ReleaseSource::from_local_path(self.site.to_str().unwrap()).unwrap();
        let mut upload = Upload::from_source(&source).unwrap();
        upload.cache_directory = Some(self.root.path().join("client"));
        Arc::new(upload)
    }

    async fn try_send(
        &mut self,
        upload: &Arc<Upload>,
        console: &Warnings,
    ) -> Result<UploadStats, UploadError> {
        (self.wire_bytes, self.exchanges) = (0, 0);
        Ok(upload.send(self, &UploadObserver { console, approve: &|_| Ok(()) }).await?.stats)
    }

    /// Uploads the site, and checks that the server can unpack it.
    async fn send(&mut self) -> UploadStats {
        let upload = self.read_site();
        let stats = self.try_send(&upload, &Warnings::default()).await.unwrap();
        self.assert_unpacks(&upload);
        stats
    }

    fn assert_unpacks(&self, upload: &Upload) {
        let files = self.receiver.assemble(&[upload.id()]).unwrap();
        let script = "diff -r --no-dereference -x .git -x .env site FILES; cd FILES; test -x none -a ! -e .env -a ! -e .git";
        shell(self.root.path(), &script.replace("FILES", files.path.to_str().unwrap()));
    }

    /// Changes one byte in each 16 KiB, so that each chunk of the large file is new.
    fn edit_large_file(&self) {
        let mut bytes = std::fs::read(self.site.join("large")).unwrap();
        bytes.iter_mut().step_by(16_384).for_each(|byte| *byte = byte.wrapping_add(1));
        std::fs::write(self.site.join("large"), bytes).unwrap();
    }

    /// Makes a release of the site in the server's store, and returns its directory.
    fn stage_site(&self, service: &str) -> PathBuf {
        let request = PackRequest {
            source: self.site.clone(),
            service: Some(service.parse().unwrap()),
            version: "v1".parse().unwrap(),
            sequence: Sequence(1),
            expires: None,
            origin: None,
            build: None,
            excluded_paths: Vec::new(),
            source_kind: SourceKind::Project,
            known_releases: Vec::new(),
        };
        let store = Store::open(&self.receiver.data_dir).unwrap();
        store.tree(store.pack(&request, &|_| {}).unwrap().id).unwrap()
    }
}

#[tokio::test]
async fn upload_is_compressed_and_waits_for_three_responses() {
    let mut fixture = Fixture::new();
    let stats = fixture.send().await;
    assert!(stats.missing_bytes > 6_000_000 && stats.saved_bytes > 1_800_000, "{stats:?}");
    assert!(fixture.wire_bytes < 4_300_000, "{}", fixture.wire_bytes);
    assert_eq!(fixture.exchanges, 3);
    assert!(stats.describe(" to web1").ends_with("MiB saved by compression)"));
}

#[tokio::test]
async fn update_sends_only_new_or_damaged_chunks() {
    let mut fixture = Fixture::new();
    fixture.send().await;
    assert_eq!(fixture.send().await.missing_bytes, 0);
    assert!(fixture.wire_bytes < 1000, "the list is not sent again: {}", fixture.wire_bytes);
    shell(
        fixture.root.path(),
        "(echo; cat site/large) >moved; mv moved site/large; for file in $(find cache/chunks -size -100c -type f); do echo >$file; done",
    );
    assert!((1..600_000).contains(&fixture.send().await.missing_bytes));
}

#[tokio::test]
async fn upload_resumes_after_each_lost_connection() {
    let (mut fixture, console) = (Fixture::new(), Warnings::default());
    fixture.cut_after = 1_600_000;
    let upload = fixture.read_site();
    fixture.try_send(&upload, &console).await.unwrap();
    fixture.assert_unpacks(&upload);
    assert!(fixture.wire_bytes < 5_300_000, "{}", fixture.wire_bytes);
    assert!(console.0.lock().unwrap()[0].contains("Trying to resume the upload"));
}

#[tokio::test]
async fn store_supplies_its_intact_chunks_but_only_from_permitted_services() {
    let mut fixture = Fixture::new();
    let tree = fixture.stage_site("shop");
    assert_eq!(fixture.send().await.missing_bytes, 0);
    shell(&tree, "printf damage | dd of=large conv=notrunc");
    assert!((1..300_000).contains(&fixture.send().await.missing_bytes));
    fixture.receiver.services = Scope::Only(["blog".parse().unwrap()].into());
    assert!(fixture.receiver.assemble(&[fixture.read_site().id()]).is_err());
    assert!(fixture.send().await.missing_bytes > 5_700_000);
}

#[tokio::test]
async fn damage_that_no_time_shows_is_repaired_by_the_next_upload() {
    let mut fixture = Fixture::new();
    let tree = fixture.stage_site("shop");
    shell(&tree, "printf damage | dd of=large conv=notrunc; touch -d yesterday large");
    let upload = fixture.read_site();
    let stats = fixture.try_send(&upload, &Warnings::default()).await.unwrap();
    assert_eq!(stats.missing_bytes, 0, "the store's files are not read");
    let error = fixture.receiver.assemble(&[upload.id()]).err().unwrap();
    assert!(error.message.ends_with("repeat this command"), "{error:?}");
    assert!((1..300_000).contains(&fixture.send().await.missing_bytes));
}

#[tokio::test]
async fn only_plain_files_for_a_plain_group_stay_packed() {
    let mut fixture = Fixture::new();
    for (script, takes_plain, stays_packed) in [
        ("true", true, false),
        ("rm baton.toml .env", false, false),
        ("true", true, true),
        ("mkdir .baton", true, false),
    ] {
        shell(&fixture.site, script);
        fixture.send().await;
        let source = fixture.receiver.open(fixture.read_site().id(), takes_plain).unwrap();
        assert_eq!(source.packed_upload.is_some(), stays_packed, "{script}");
        assert_eq!(source.path.join("large").exists(), !stays_packed, "{script}");
        assert!(source.scan().files.contains(&"large".into()));
    }
}

#[tokio::test]
async fn file_that_changes_during_the_upload_is_named() {
    let mut fixture = Fixture::new();
    let upload = fixture.read_site();
    shell(&fixture.site, "echo changed >order-ab");
    let error = fixture.try_send(&upload, &Warnings::default()).await.unwrap_err();
    assert!(
        matches!(&error, UploadError::Failed(error) if error.message.contains("order-ab has changed")),
        "{error:?}"
    );
}

#[tokio::test]
async fn file_that_grows_during_the_upload_is_refused() {
    let (mut fixture, console) = (Fixture::new(), Warnings::default());
    let upload = fixture.read_site();
    fixture.try_send(&upload, &console).await.unwrap();
    assert_eq!(*console.0.lock().unwrap(), [""; 0]);
    shell(&fixture.site, "echo more >>large");
    let refusal = format!("{:?}", fixture.try_send(&upload, &console).await.err());
    assert!(refusal.contains("large is still being written"), "{refusal}");
}

#[tokio::test]
async fn cache_keeps_recent_chunks_and_deletes_old_ones() {
    let mut fixture = Fixture::new();
    fixture.send().await;
    let (cache, day) = (&fixture.receiver.cache, Duration::from_secs(24 * 3600));
    assert!(cache.trim(SystemTime::now() + day * 29).unwrap() > 6_000_000);
    assert_eq!(cache.trim(SystemTime::now() + day * 31).unwrap(), 0);
}

#[test]
fn request_that_decodes_to_more_than_it_declares_stores_nothing() {
    let fixture = Fixture::new();
    let payload = compress(&vec![0; 64 << 20], Effort::Quick).unwrap();
    for lens in [vec![1000], vec![64 << 20], vec![1; 2000]] {
        let request =
            UploadRequest::Put { lens, encoding: Encoding::Zstd, payload: payload.clone() };
        assert!(fixture.receiver.handle(&request).is_err());
    }
    assert_eq!(fixture.receiver.cache.trim(SystemTime::now()).unwrap(), 0);
}

#[test]
fn quota_of_a_key_counts_what_is_in_its_cache() {
    let root = tempfile::tempdir().unwrap();
    let cache = UploadCache::open(root.path(), CacheKind::SourcesOfKey).unwrap();
    let large_file = root.path().join("chunks/large");
    std::fs::File::create(&large_file).unwrap().set_len((2 << 30) - 8192).unwrap();
    cache.put(&[b"one", b"two"]).unwrap();
    assert!(cache.put(&[b"three"]).unwrap_err().to_string().contains("a key may upload 2.0 GiB"));
    std::fs::remove_file(large_file).unwrap();
    cache.put(&[b"three"]).unwrap();
}

#[tokio::test]
async fn update_is_a_patch_against_the_cache_or_else_against_signatures() {
    let mut fixture = Fixture::new();
    shell(fixture.root.path(), "mkdir -m 777 client");
    fixture.send().await;
    shell(fixture.root.path(), "test -z \"$(find client -perm /077)\"");
    let damage = "for file in client/chunks/*; do echo >>$file; done";
    for (script, bytes) in [
        ("true", 0..25_000),
        ("rm -r client", 100_000..330_000),
        ("true", 0..25_000),
        (damage, 100_000..330_000),
        ("true", 0..25_000),
    ] {
        shell(fixture.root.path(), script);
        fixture.edit_large_file();
        let stats = fixture.send().await;
        assert!(bytes.contains(&fixture.wire_bytes), "{script}: {}", fixture.wire_bytes);
        assert!(
            stats.missing_bytes >= 4_000_000 && stats.describe("").ends_with("saved by patches)")
        );
    }
}

#[tokio::test]
async fn unrelated_bytes_cost_only_a_sample_of_signatures() {
    let (mut fixture, mut noise) = (Fixture::new(), vec![0; 4_000_000]);
    fixture.send().await;
    shell(fixture.root.path(), "rm -r client");
    blake3::Hasher::new().update(b"other").finalize_xof().fill(&mut noise);
    std::fs::write(fixture.site.join("large"), noise).unwrap();
    fixture.send().await;
    assert!(fixture.wire_bytes < 4_030_000, "{}", fixture.wire_bytes);
}

#[tokio::test]
async fn base_may_be_a_release_and_its_damage_costs_only_bytes() {
    let (mut fixture, console) = (Fixture::new(), Warnings::default());
    let tree = fixture.stage_site("shop");
    fixture.edit_large_file();
    fixture.send().await;
    assert!(fixture.wire_bytes < 350_000, "{}", fixture.wire_bytes);

    // The client has kept the release's bytes, and patches against them.
    std::fs::copy(tree.join("large"), fixture.site.join("large")).unwrap();
    fixture.send().await;
    shell(fixture.root.path(), "rm cache/lists cache/chunks/*");
    std::fs::write(tree.join("large"), vec![0; 4_000_000]).unwrap();
    fixture.edit_large_file();
    let upload = fixture.read_site();
    assert!(!fixture.try_send(&upload, &console).await.unwrap().has_patches);
    fixture.assert_unpacks(&upload);
    assert!(console.0.lock().unwrap().is_empty());
}

#[tokio::test]
async fn server_of_the_previous_release_gets_no_patches() {
    let mut fixture = Fixture::new();
    fixture.send().await;
    fixture.receiver = fixture.receiver.clone().with_patches(false);
    fixture.edit_large_file();
    assert!(!fixture.send().await.has_patches);
}

#[test]
fn key_gets_no_signatures_of_a_release_that_it_may_not_read() {
    let fixture = Fixture::new();
    let large = std::fs::read(fixture.stage_site("shop").join("large")).unwrap();
    let first = ChunkRef::from_bytes(ChunkParams::SMALL.cut(&large).next().unwrap());
    let forged_base = codec::encode(&vec![first]);
    let gets_signatures = |kind, service: &str| {
        let cache = UploadCache::open(&fixture.root.path().join("key"), kind).unwrap();
        cache.put(&[&forged_base]).unwrap();
        let services = Scope::Only([service.parse().unwrap()].into());
        let receiver = UploadReceiver::new(cache, &fixture.receiver.data_dir, services);
        let base = receiver.base_for_files(&[], (&[], Some(&"shop".parse().unwrap())), 1).unwrap();
        assert!(base.is_none() || service == "shop");
        let request = SignatureRequest::new(vec![0], 1, 1 << 20);
        match receiver
            .handle(&UploadRequest::Sign(ChunkRef::from_bytes(&forged_base).hash, request))
        {
            Ok(UploadResponse::Signatures(bytes)) => {
                bytes.decode().unwrap().iter().any(|byte| *byte != 0)
            }
            other => panic!("{other:?}"),
        }
    };
    assert!(gets_signatures(CacheKind::ReleasesOfKey, "shop"));
    assert!(!gets_signatures(CacheKind::ReleasesOfKey, "blog"));
    assert!(!gets_signatures(CacheKind::SourcesOfKey, "shop"));
}
