//! Streams of frames.

use super::Seeds;
use annulet_protocol::frame::{Header, Kind, PART_BYTES_MAX, TARGET_BYTES_MAX};

pub(super) fn add(seeds: &mut Seeds) {
    use Kind::{Cancel, Close, Get, Ops, Ping, Pong, Reply};
    for (name, frames) in [
        (
            "from_a_client",
            &[(Ops, 5), (Get, 8), (Cancel, 0), (Ping, 0)][..],
        ),
        (
            "from_a_node",
            &[(Reply, 5), (Pong, 0), (Reply, 0), (Close, 0)],
        ),
        ("huge_request", &[(Ops, u32::MAX)]),
        ("long_target", &[(Get, TARGET_BYTES_MAX as u32 + 1)]),
        ("long_part", &[(Reply, PART_BYTES_MAX as u32 + 1)]),
        ("ping_with_payload", &[(Ping, 1)]),
    ] {
        let mut bytes = Vec::new();
        for (id, &(kind, length)) in (1..).zip(frames) {
            let mut header = Header::new(kind, id);
            header.length = length;
            if kind == Reply {
                header.status = 200;
                header.rest = length;
            }
            header.encode(&mut bytes);
            bytes.extend(b"/healthz".iter().take(length as usize));
        }
        seeds.add("frames", name, bytes);
    }
}
