//! Fuzzes the decoders for the headers, manifests and chunks that a member sends, for the patches
//! and signatures of an upload, and for unauthenticated agent-check requests.

#![no_main]

#[path = "../../../node/net/src/bulk_frame.rs"]
mod bulk_frame;
#[path = "../../../node/service/src/check_request.rs"]
mod check_request;

use baton_base::codec;
use baton_base::id::{GroupName, MeshId};
use baton_mesh::compression;
use baton_mesh::patch::{Patch, RangePatch, SignatureIndex, SignatureRequest};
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
    let header_len = bulk_frame::BULK_HEADER_BYTES + bulk_frame::BulkFrame::mask_len(data);
    let (header, payload) = data.split_at(data.len().min(header_len));
    if let Some(frame) = bulk_frame::BulkFrame::decode(header, payload.to_vec()) {
        let decoded_again = bulk_frame::BulkFrame::decode(&frame.header()[4..], payload.to_vec());
        assert_eq!(decoded_again.as_ref(), Some(&frame));
        let plain_len = frame.chunks.first() as usize % (256 * 1024);
        if let Ok(plain) = frame.encoding.decode(&frame.payload, plain_len) {
            assert!(plain.len() == plain_len && frame.wire_bytes() as usize <= plain_len);
        }
    }
    if let Ok(patch) = Patch::decode(data, 64 * 1024) {
        let plain = patch.apply(data, 64 * 1024);
        assert!(plain.is_err() || plain.is_ok_and(|plain| plain.len() == 64 * 1024));
    }
    if let Ok(patch) = codec::decode_large::<RangePatch>(data) {
        let plain = patch.apply(data.len(), |_| Some(data.to_vec()));
        assert!(plain.is_err() || plain.is_ok_and(|plain| plain.len() == data.len()));
    }
    let lens = [data.len() as u32, 300];
    if let Ok(request) = codec::decode_large::<SignatureRequest>(data) {
        let signatures = request.respond(&lens, |_| Some(data.to_vec()));
        assert!(signatures.is_none_or(|signatures| signatures.len() <= data.len() + 300));
    }
    // The response is either the right one for these bytes, or any.
    let request = SignatureRequest::new(vec![0], data.len() as u64, 1 << 20);
    let right_response = request.respond(&lens, |_| Some(data.to_vec())).unwrap();
    for response in [&right_response[..], data] {
        let (mut sources, mut dictionary) = Default::default();
        SignatureIndex::new(&request, &lens, response).add_sources(
            data,
            &mut sources,
            &mut dictionary,
        );
        if let Some((patch, _)) =
            RangePatch::make(sources, &dictionary, data, compression::Effort::Quick)
        {
            let plain = patch.apply(data.len(), |_| Some(data.to_vec()));
            assert!(plain.as_deref() == Ok(data) || (plain.is_err() && response == data));
        }
    }
    // Random input rarely is a zstd frame, so valid frames with one changed byte are decoded too.
    if let (Some(mut compressed), [offset, bits, ..]) =
        (compression::compress(data, compression::Effort::Quick), data)
    {
        assert_eq!(compression::decompress(&compressed, data.len()).as_deref(), Ok(data));
        let offset = usize::from(*offset) % compressed.len();
        compressed[offset] ^= bits;
        let plain = compression::decompress(&compressed, data.len());
        assert!(plain.is_err() || plain.is_ok_and(|plain| plain.len() == data.len()));
    }
    let line = String::from_utf8_lossy(data);
    let _ = check_request::requested_group(&line).unwrap_or(&line).parse::<GroupName>();
    let _ = codec::decode_with_min_level::<Header>(data);
    if let Ok(signed) = codec::decode::<SignedHeader>(data) {
        let _ = release::verify(&signed, MeshId([1; 32]), &KnownCredentials::default());
    }
});
