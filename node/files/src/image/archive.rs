//! Writes the archive from which an engine loads the image of a release.

use std::fs::File;
use std::io::{self, BufReader, Read as _, Write};
use std::path::Path;

use baton_base::failpoint::{self, Failpoint};
use data_encoding::HEXLOWER;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::layer::{self, BLOCK_BYTES};
use super::{JSON_BYTES_MAX, LAYERS_MAX, config_file, layer_files};

const OCI_MANIFEST_TYPE: &str = "application/vnd.oci.image.manifest.v1+json";

pub(super) fn read_config(tree: &Path) -> io::Result<Vec<u8>> {
    let mut config = Vec::new();
    File::open(config_file(tree))?.take(JSON_BYTES_MAX).read_to_end(&mut config).map(|_| config)
}

/// Returns the digests of the uncompressed layers, the lowest first.
pub(super) fn layer_digests(config: &[u8]) -> io::Result<Vec<String>> {
    let digests = serde_json::from_slice::<Value>(config)?.pointer("/rootfs/diff_ids").cloned();
    Ok(serde_json::from_value(digests.unwrap_or_default())?)
}

/// Writes an archive in the format of `docker save`. The manifest is generated here and never taken
/// from the release, which could otherwise overwrite any image on the host.
pub(super) fn write(
    name: &str,
    tree: &Path,
    skipped_layers: usize,
    writer: &mut impl Write,
) -> io::Result<()> {
    let (mut layers, mut sizes) = (Vec::new(), Vec::new());
    for [headers, contents] in (0..LAYERS_MAX)
        .map(|number| layer_files(tree, number))
        .take_while(|[headers, _]| headers.exists())
    {
        let (headers, contents) = (File::open(headers)?, File::open(contents)?);
        let path = format!("{}.tar", layers.len());
        let size = headers.metadata()?.len() + contents.metadata()?.len();
        if layers.len() >= skipped_layers {
            append(writer, &path, size, |writer| {
                layer::join(&mut BufReader::new(headers), &mut BufReader::new(contents), writer)
            })?;
        }
        layers.push(path);
        sizes.push(size);
    }
    failpoint::reach(Failpoint::HalfLoaded);
    let config = read_config(tree)?;
    let oci_files =
        if skipped_layers > 0 { oci_layout(name, &config, &sizes)? } else { Vec::new() };
    let manifest = json!([{ "Config": "config.json", "RepoTags": [name], "Layers": layers }]);
    append(writer, "config.json", config.len() as u64, |writer| writer.write_all(&config))?;
    // The manifests come last, so that an interrupted archive names no image.
    for (path, content) in oci_files.into_iter().chain([("manifest.json", manifest)]) {
        let text = content.to_string();
        append(writer, path, text.len() as u64, |writer| writer.write_all(text.as_bytes()))?;
    }
    // A tar archive ends with two blocks of zeros.
    pad(writer, 2 * BLOCK_BYTES)?;
    writer.flush()
}

/// Returns the files that name the layers by their digests. Only with these does containerd's image store
/// take a layer that the archive lacks from an earlier image. Docker's own store ignores them.
fn oci_layout(name: &str, config: &[u8], sizes: &[u64]) -> io::Result<Vec<(&'static str, Value)>> {
    let digest = |bytes: &[u8]| format!("sha256:{}", HEXLOWER.encode(&Sha256::digest(bytes)));
    let layers = layer_digests(config)?.into_iter().zip(sizes).map(|(digest, size)| {
        json!({ "mediaType": "application/vnd.oci.image.layer.v1.tar", "digest": digest, "size": size })
    });
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST_TYPE,
        "config": {
            "mediaType": "application/vnd.oci.image.config.v1+json",
            "digest": digest(config),
            "size": config.len(),
        },
        "layers": Vec::from_iter(layers),
    });
    let text = manifest.to_string();
    let descriptor = json!({
        "mediaType": OCI_MANIFEST_TYPE,
        "digest": digest(text.as_bytes()),
        "size": text.len(),
        "annotations": { "io.containerd.image.name": format!("docker.io/{name}") },
    });
    Ok(vec![
        ("image.json", manifest),
        ("index.json", json!({ "schemaVersion": 2, "manifests": [descriptor] })),
        ("oci-layout", json!({ "imageLayoutVersion": "1.0.0" })),
    ])
}

fn append<W: Write>(
    writer: &mut W,
    path: &str,
    size: u64,
    write: impl FnOnce(&mut W) -> io::Result<()>,
) -> io::Result<()> {
    let mut header = tar::Header::new_gnu();
    header.set_path(path)?;
    header.set_size(size);
    header.set_mode(0o600);
    header.set_cksum();
    writer.write_all(header.as_bytes())?;
    write(writer)?;
    pad(writer, size.next_multiple_of(BLOCK_BYTES) - size)
}

fn pad(writer: &mut impl Write, bytes: u64) -> io::Result<()> {
    io::copy(&mut io::repeat(0).take(bytes), writer).map(drop)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn short_archive_names_the_layers_that_it_lacks() {
        let tree = tempfile::tempdir().unwrap();
        std::fs::create_dir(tree.path().join("image")).unwrap();
        let config = r#"{"rootfs":{"diff_ids":["sha256:old","sha256:new"]}}"#;
        std::fs::write(config_file(tree.path()), config).unwrap();
        for [headers, contents] in [0, 1].map(|number| layer_files(tree.path(), number)) {
            std::fs::write(headers, [0; 1024]).and(std::fs::write(contents, "")).unwrap();
        }
        let files = |skipped_layers| {
            let mut bytes = Vec::new();
            write("baton/shop:1", tree.path(), skipped_layers, &mut bytes).unwrap();
            let mut archive = tar::Archive::new(bytes.as_slice());
            BTreeMap::from_iter(archive.entries().unwrap().flatten().map(|entry| {
                let path = entry.path().unwrap().display().to_string();
                (path, io::read_to_string(entry).unwrap())
            }))
        };
        assert!(files(0).keys().eq(["0.tar", "1.tar", "config.json", "manifest.json"]));
        let short = files(1);
        assert!(!short.contains_key("0.tar") && short.contains_key("1.tar"));
        assert!(short["image.json"].contains("sha256:old"));
        let digest = HEXLOWER.encode(&Sha256::digest(&short["image.json"]));
        assert!(short["index.json"].contains(&digest));
    }
}
