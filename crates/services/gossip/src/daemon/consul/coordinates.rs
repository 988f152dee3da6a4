//! The `/v1/coordinate` endpoints, from which `consul rtt` estimates round-trip times.

use ovid_agent::HttpResponse;
use serde_json::{Value, json};

use super::super::cluster::MemberId;
use super::super::coordinate::Coordinate;
use super::super::directory::Directory;
use super::super::model::Member;
use super::{Local, path_end, refused};

/// The length of Consul's vectors. Clients refuse to compare vectors of different lengths.
const DIMENSIONS: usize = 8;

/// Handles a read under `/v1/coordinate`. Returns `None` if there is no such endpoint.
pub(super) fn answer(
    directory: &Directory,
    local: Local<'_>,
    path: &[&str],
) -> Option<Result<HttpResponse, HttpResponse>> {
    let entry = |member: &Member| json!({ "Node": member.name, "Segment": "", "Coord": of(member, local) });
    Some(match path {
        ["nodes"] => Ok(HttpResponse::json(
            &directory
                .nodes()
                .filter(|node| directory.member(&node.name).is_some())
                .map(entry)
                .collect::<Vec<_>>(),
        )),
        ["node", name @ ..] => directory
            .node(&path_end(name))
            .map(|member| HttpResponse::json(&[entry(member)]))
            .ok_or_else(|| refused(404, format!("there is no member {:?}", path_end(name)))),
        // This lists the servers in a WAN federation.
        ["datacenters"] => Ok(HttpResponse::json(&json!([]))),
        _ => return None,
    })
}

/// A member's coordinate as JSON. Prefers the coordinate from the member's acks, which is more precise than
/// the one that the member publishes through gossip.
pub(super) fn of(member: &Member, local: Local<'_>) -> Value {
    let view = local.cluster.and_then(|cluster| cluster.member(MemberId(member.id)));
    let measured = view.map(|view| view.coordinate).filter(Coordinate::is_measured);
    let (position, height, error) = measured.unwrap_or(member.coordinate).parts();
    let mut vector = position.to_vec();
    vector.resize(DIMENSIONS, 0.0);
    json!({ "Vec": vector, "Error": error, "Adjustment": 0, "Height": height })
}
