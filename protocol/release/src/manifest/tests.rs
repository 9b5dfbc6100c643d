//! Tests of the validation and the encoding of manifests.

use core::time::Duration;

use super::*;
use crate::header::ReadHeader as _;
use crate::header::SourceKind;
use baton_base::id::Sequence;
use baton_base::time::UnixTime;
use baton_mesh::signed_header::SignedHeader;
use baton_spec::service::{DrainSpec, ProcessSpec, Readiness, ReadinessProbe};

fn dir(path: &str) -> ManifestEntry<String> {
    ManifestEntry { path: path.into(), kind: EntryKind::Dir { mode: 0o755 } }
}

fn file(path: &str, bytes: &[u8]) -> ManifestEntry<String> {
    let chunks: Vec<_> = ChunkParams::SMALL.cut(bytes).map(ChunkRef::from_bytes).collect();
    ManifestEntry {
        path: path.into(),
        kind: EntryKind::File { mode: 0o644, size: bytes.len() as u64, chunks },
    }
}

fn link(path: &str, target: &str) -> ManifestEntry<String> {
    ManifestEntry { path: path.into(), kind: EntryKind::Symlink { target: target.into() } }
}

fn verify(entries: Vec<ManifestEntry<String>>) -> Result<Manifest, ManifestError> {
    let frame = codec::encode(&UnverifiedManifest {
        params: ChunkParams::SMALL,
        service: None,
        entries,
        has_case_clash: false,
    });
    UnverifiedManifest::decode(&frame)?.verify()
}

fn sample() -> Manifest {
    let service = ServiceSpec {
        run: ProcessSpec {
            command: vec!["bin/web".into(), "--port=${port}".into()],
            env: [("RUST_LOG".into(), "info".into())].into(),
            stop_signal: Some(15),
            stop_timeout: Duration::from_secs(10),
        },
        ready: Readiness {
            probe: ReadinessProbe::Http("http://127.0.0.1:${port}/ready".into()),
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(2),
            deadline: Duration::from_secs(60),
            http_options: Default::default(),
            pages: None,
            intended: Default::default(),
        },
        drain: DrainSpec {
            listen: Some("127.0.0.1:${port}".into()),
            timeout: Duration::from_secs(30),
            balancer_delay: Duration::from_millis(2500),
            return_delay: None,
            on_timeout: Default::default(),
        },
        tasks: Vec::new(),
        assets: Vec::new(),
        workers: [].into(),
        container: None,
        is_files_only: false,
        writable: Vec::new(),
        has_workers_beside_files: false,
        has_runtime: false,
        once_workers: Vec::new(),
        site: Default::default(),
        jobs: Vec::new(),
    };
    let entries = vec![
        dir("bin"),
        ManifestEntry {
            path: "bin/web".into(),
            kind: EntryKind::File {
                mode: 0o755,
                size: 3,
                chunks: vec![ChunkRef::from_bytes(b"elf")],
            },
        },
        dir("empty"),
        file("empty-file", b""),
        link("latest", "bin/web"),
    ];
    UnverifiedManifest {
        params: ChunkParams::SMALL,
        service: Some(service),
        entries,
        has_case_clash: false,
    }
    .verify()
    .unwrap()
}

fn header_for(manifest: &Manifest) -> Header {
    Header {
        service: "web".parse().unwrap(),
        version: "1.2.3".parse().unwrap(),
        sequence: Sequence(7),
        expires: Some(UnixTime(1_900_000_000)),
        manifest_pieces: manifest.to_frame().unwrap().1,
        size_bytes: manifest.size_bytes(),
        file_count: manifest.file_count(),
        ready_path: None,
        is_grpc: false,
        has_once_worker: false,
        source_kind: SourceKind::Project,
        blocked_paths: Vec::new(),
        intended_responses: Default::default(),
        build: None,
        jobs: Vec::new(),
        has_assets: false,
        tasks: Vec::new(),
        origin: None,
    }
}

/// Decodes a golden file: hexadecimal digits, in lines.
fn golden(text: &str) -> Vec<u8> {
    let digits: String = text.split_whitespace().collect();
    data_encoding::HEXLOWER.decode(digits.as_bytes()).unwrap()
}

// Every later version must read, byte for byte, what an older baton signed and stored.
#[test]
fn encoding_matches_the_golden_files() {
    let manifest = sample();
    let header = header_for(&manifest);
    let (frame, _) = manifest.to_frame().unwrap();
    let hex = |bytes: &[u8]| data_encoding::HEXLOWER.encode(bytes);
    let golden_frame = golden(include_str!("../../../golden/manifest.hex"));
    assert_eq!(hex(&frame), hex(&golden_frame));
    let golden_header = golden(include_str!("../../../golden/header.hex"));
    assert_eq!(hex(&codec::encode(&header)), hex(&golden_header));
    let signed = SignedHeader { bytes: golden_header, signatures: Vec::new() };
    assert_eq!(signed.header(), Ok(header.clone()));
    assert_eq!(Manifest::decode_for_header(&header, &golden_frame), Ok(manifest));
}

#[test]
fn manifest_that_does_not_match_its_header_is_rejected() {
    let manifest = sample();
    let header = header_for(&manifest);
    let (mut frame, _) = manifest.to_frame().unwrap();
    assert_eq!(header.check(), Ok(()));
    assert_eq!(Manifest::decode_for_header(&header, &frame[1..]), Err(ManifestError::HashMismatch));
    let lying = Header { size_bytes: 4, ..header.clone() };
    let refused = Manifest::decode_for_header(&lying, &frame);
    assert!(matches!(refused, Err(ManifestError::SizeMismatch { header_bytes: 4, bytes: 3, .. })));
    *frame.last_mut().unwrap() ^= 1;
    assert_eq!(Manifest::decode_for_header(&header, &frame), Err(ManifestError::HashMismatch));
    frame.push(0);
    assert_eq!(Manifest::decode_for_header(&header, &frame), Err(ManifestError::HashMismatch));
}

#[test]
fn header_with_invalid_manifest_pieces_is_rejected() {
    let header = header_for(&sample());
    let with = |manifest| Header { manifest_pieces: manifest, ..header.clone() }.check().is_err();
    let piece = header.manifest_pieces[0];
    assert!(with(vec![]));
    assert!(with(vec![piece; MANIFEST_PIECES_MAX + 1]));
    assert!(with(vec![ChunkRef { len: 0, ..piece }]));
    assert!(with(vec![ChunkRef { len: 300 * 1024, ..piece }]));
    assert!(with(vec![ChunkRef { len: 256 * 1024, ..piece }; 513]));
}

#[test]
fn paths_that_leave_the_tree_are_refused() {
    for path in ["/etc/passwd", "../x", "a/../../x", ""] {
        assert!(matches!(verify(vec![file(path, b"x")]), Err(ManifestError::Path(_))), "{path}");
    }
}

#[test]
fn duplicate_unsorted_and_case_clashing_paths_are_rejected() {
    let doubled = verify(vec![file("a", b"1"), file("a", b"2")]);
    assert_eq!(doubled, Err(ManifestError::Order("a".parse().unwrap())));
    assert!(matches!(verify(vec![dir("b"), dir("a")]), Err(ManifestError::Order(_))));
    let clash = verify(vec![file("Readme", b""), file("readme", b"")]);
    assert!(matches!(clash, Err(ManifestError::CaseClash(..))));
    let dirs = verify(vec![dir("A"), file("A/x", b""), dir("a"), file("a/y", b"")]);
    assert!(matches!(dirs, Err(ManifestError::CaseClash(..))));
}

#[test]
fn a_parent_must_be_a_directory_of_the_tree() {
    for parent in [file("a", b""), link("a", "b"), dir("b")] {
        let mut entries = vec![parent, file("a/x", b"")];
        entries.sort_by(|a, b| a.path.cmp(&b.path));
        assert!(matches!(verify(entries), Err(ManifestError::Parent(..))));
    }
    assert!(verify(vec![dir("a"), file("a-b", b""), file("a/x", b"")]).is_ok());
}

#[test]
fn set_user_id_is_refused() {
    let entry = ManifestEntry { path: "su".into(), kind: EntryKind::Dir { mode: 0o4755 } };
    assert!(matches!(verify(vec![entry]), Err(ManifestError::Mode { mode: 0o4755, .. })));
}

#[test]
fn sizes_must_add_up() {
    let with = |size, chunks| {
        verify(vec![ManifestEntry {
            path: "f".into(),
            kind: EntryKind::File { mode: 0o644, size, chunks },
        }])
    };
    let chunk = ChunkRef::from_bytes(b"abc");
    assert!(with(6, vec![chunk, chunk]).is_ok());
    assert!(matches!(with(7, vec![chunk, chunk]), Err(ManifestError::Size { .. })));
    assert!(matches!(with(1, vec![]), Err(ManifestError::Size { .. })));
    let long = |len| ChunkRef { len, ..chunk };
    assert!(matches!(with(0, vec![long(0)]), Err(ManifestError::ChunkLen { len: 0, .. })));
    let over = CHUNK_BYTES_MAX as u32 + 1;
    assert!(matches!(with(over.into(), vec![long(over)]), Err(ManifestError::ChunkLen { .. })));
    assert!(matches!(with(7, vec![chunk, long(4)]), Err(ManifestError::ChunkLenDiffers(_))));
}

#[test]
fn links_inside_the_tree_are_accepted() {
    let entries = vec![
        dir("a"),
        link("a/self", "."),
        link("a/top", ".."),
        link("a/up", "../b/./c"),
        link("dangling", "nowhere/../a"),
    ];
    assert!(verify(entries).is_ok());
}

#[test]
fn links_that_lead_out_are_refused() {
    for target in ["..", "a/../..", "../../etc/passwd", "./.."] {
        let refused = verify(vec![dir("a"), link("l", target)]);
        assert!(matches!(refused, Err(ManifestError::LinkOutside { .. })), "{target}");
    }
    for target in ["", "/etc", "a\0b", &"x/".repeat(2000)] {
        let refused = verify(vec![link("l", target)]);
        assert!(matches!(refused, Err(ManifestError::LinkTarget { .. })), "{target}");
    }
}

// Read as text, "a/b/up/.." is inside. The kernel goes from "a/b/up" to the top, and then out.
#[test]
fn links_that_lead_out_together_are_refused() {
    let entries = vec![dir("a"), dir("a/b"), link("a/b/up", "../.."), link("l", "a/b/up/..")];
    assert!(
        matches!(verify(entries), Err(ManifestError::LinkOutside { path, .. }) if path.as_str() == "l")
    );
}

#[test]
fn link_loops_are_rejected() {
    let refused = verify(vec![link("a", "b"), link("b", "a")]);
    assert!(matches!(refused, Err(ManifestError::LinkLoop { .. })));
    let knot = |i: usize| link(&format!("k{i:02}"), &format!("k{:02}/", i + 1).repeat(200));
    let refused = verify((0..39).map(knot).collect());
    assert!(matches!(refused, Err(ManifestError::LinkLoop { .. })));
}

#[test]
fn a_chunk_is_listed_once_where_it_first_occurs() {
    let manifest = verify(vec![file("a", b"1"), file("b", b"2"), file("c", b"1")]).unwrap();
    assert_eq!(manifest.unique_chunks(), [ChunkRef::from_bytes(b"1"), ChunkRef::from_bytes(b"2")]);
    assert_eq!(manifest.chunk_indexes().get(&ChunkRef::from_bytes(b"2").hash), Some(&1));
}

#[test]
fn pieces_and_chunk_locations_cover_all_bytes() {
    let manifest = verify(vec![file("a", b"1"), file("b", b"2"), file("c", b"1")]).unwrap();
    let place = |entry| ChunkLocation { entry_index: entry, offset: 0 };
    assert_eq!(manifest.chunk_locations(), [vec![place(0), place(2)], vec![place(1)]]);
    let frame = manifest.encode();
    assert_eq!(Manifest::decode(&frame).as_ref(), Ok(&manifest));
    let noise: Vec<u8> = (0..400_000u32).map(|i| (i.wrapping_mul(i) >> 7) as u8).collect();
    let mut end = 0;
    for (piece, range) in Manifest::pieces(&noise) {
        assert_eq!(range.start, end);
        assert!(piece.matches(&noise[range.clone()]) && range.len() <= 256 * 1024);
        end = range.end;
    }
    assert_eq!(end, noise.len());
}

proptest::proptest! {
    #[test]
    fn damaged_manifests_cause_no_panic(at: usize, byte: u8, cut: usize) {
        let mut frame = sample().encode();
        let at = at % frame.len();
        frame[at] = byte;
        let _ = Manifest::decode(&frame);
        let _ = Manifest::decode(&frame[..cut % frame.len()]);
    }
}

#[test]
fn a_service_definition_that_would_harm_a_node_is_refused() {
    let with = |change: fn(&mut ServiceSpec)| {
        let mut manifest = sample();
        change(manifest.service.as_mut().unwrap());
        UnverifiedManifest::decode(&manifest.to_frame().unwrap().0).unwrap().verify()
    };
    assert!(with(|_| {}).is_ok());
    let endless = with(|spec| spec.ready.interval = Duration::MAX);
    assert!(matches!(endless, Err(ManifestError::Service(_))));
    let lines = with(|spec| spec.ready.probe = ReadinessProbe::Http("http://a/\nserver x".into()));
    assert!(matches!(lines, Err(ManifestError::Service(_))));
}

#[test]
fn names_that_differ_only_in_case_need_level_4() {
    let level = |names: [&str; 2]| {
        let entries = names.map(|name| ManifestEntry {
            path: name.parse().unwrap(),
            kind: EntryKind::Dir { mode: 0o755 },
        });
        let frame =
            codec::encode(&Manifest::new(ChunkParams::SMALL, None, entries.into()).unwrap());
        assert_eq!(Manifest::decode(&frame).unwrap().entries().len(), 2);
        baton_base::level::Level::for_frame(&frame)
    };
    assert!(
        level(["2621A", "2621a"]) == baton_base::level::Level(4)
            && level(["a", "b"]) < baton_base::level::Level(4)
    );
}
