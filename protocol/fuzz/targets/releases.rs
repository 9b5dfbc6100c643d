//! Fuzzes the decoders for the headers, manifests and chunks that a member sends, and for
//! unauthenticated agent-check requests.

#![no_main]

#[path = "../../../node/net/src/bulk_frame.rs"]
mod bulk_frame;
#[path = "../../../node/service/src/check_request.rs"]
mod check_request;

use baton_base::codec;
use baton_base::id::{GroupName, MeshId};
use baton_mesh::signed_header::SignedHeader;
use baton_mesh::trust::credential::KnownCredentials;
use baton_release::header::Header;
use baton_release::manifest::Manifest;
use baton_release::trust::release;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|data: &[u8]| {
    if let Ok(manifest) = Manifest::decode(data) {
        let _ = (manifest.chunk_locations(), manifest.chunk_indexes(), manifest.size_bytes());
        assert_eq!(Manifest::decode(&manifest.encode()).as_ref(), Ok(&manifest));
    }
    let (header, bytes) = data.split_at(data.len().min(bulk_frame::BULK_HEADER_BYTES));
    if let Some(frame) = bulk_frame::BulkFrame::decode(header, bytes.to_vec()) {
        assert_eq!(frame.header().len() + frame.bytes.len(), size_of::<u32>() + data.len());
    }
    let line = String::from_utf8_lossy(data);
    let _ = check_request::requested_group(&line).unwrap_or(&line).parse::<GroupName>();
    let _ = codec::decode_with_min_level::<Header>(data);
    if let Ok(signed) = codec::decode::<SignedHeader>(data) {
        let _ = release::verify(&signed, MeshId([1; 32]), &KnownCredentials::default());
    }
});
