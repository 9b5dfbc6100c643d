//! The setup of aria2, with which the benchmarks compare baton.

use std::net::Ipv4Addr;

/// Port on which each aria2 listens.
const PEER_PORT: u16 = 6881;

/// Returns a tracker's response that lists all peers (BEP 23). A web server can serve it as a file.
pub fn tracker_response(peers: impl Iterator<Item = Ipv4Addr>) -> Vec<u8> {
    let peers = peers.flat_map(|peer| peer.octets().into_iter().chain(PEER_PORT.to_be_bytes()));
    let peers = Vec::from_iter(peers);
    [format!("d8:intervali2e5:peers{}:", peers.len()).as_bytes(), &peers, b"e"].concat()
}

/// Returns the options with which aria2 shares the file `torrent` without a limit.
pub fn aria2_options(tracker: Ipv4Addr) -> String {
    format!(
        "--no-conf --no-proxy={tracker} --listen-port={PEER_PORT} --enable-dht=false --seed-ratio=0 --file-allocation=none \
         --bt-max-peers=0 --bt-request-peer-speed-limit=1000M --bt-tracker-interval=2 --torrent-file=torrent"
    )
}
