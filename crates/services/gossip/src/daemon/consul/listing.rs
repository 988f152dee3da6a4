//! The catalog's lists that can span all nodes. A long one is written in slices, from a copy of the
//! directory.

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::{HttpRequest, HttpResponse};
use ovid_log::replicated::LeaderContact;
use ovid_service::Slice;

use super::catalog::{list, names_and_tags, select};
use super::responses::{Check, FlatService, HealthEntry, Node};
use super::with_headers;
use crate::daemon::directory::{Directory, Instance};
use crate::daemon::model::Member;

pub(in crate::daemon) struct Listing {
    directory: Directory,
    request: HttpRequest,
    kind: Kind,
    items: std::vec::IntoIter<Item>,
    json: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) enum Kind {
    Nodes,
    Names,
    Services,
    Health,
    ServiceChecks,
    Checks,
}

/// A service or a check. Without an id, the node itself or its liveness check.
pub(super) struct Item {
    pub(super) node: String,
    pub(super) id: Option<String>,
    /// For [`Kind::Names`], the service's name as the catalog spells it.
    pub(super) name: String,
}

impl Listing {
    /// If the request is for a long list, returns a listing and the response that will carry its result.
    pub(in crate::daemon) fn start(
        directory: &Directory,
        contact: LeaderContact,
        request: &HttpRequest,
    ) -> Option<(Self, HttpResponse)> {
        let segments = request.segments();
        let path = segments.strip_prefix(&["v1"])?;
        let (kind, items) =
            select(directory, request, path)?.ok().filter(|(_, items)| items.len() > STEP_ITEMS)?;
        let listing = Self {
            directory: directory.excerpt(),
            request: request.clone(),
            kind,
            items: items.into_iter(),
            json: vec![b'['],
        };
        Some((listing, with_headers(HttpResponse::json(&()), directory, contact, request, path)))
    }

    /// Does one slice, and returns the body after the last one.
    pub(in crate::daemon) fn advance(&mut self) -> Result<Option<Bytes>, HttpResponse> {
        let mut slice = Slice::TURN;
        while !slice.is_spent() {
            let items: Vec<Item> = self.items.by_ref().take(STEP_ITEMS).collect();
            if items.is_empty() {
                self.json.push(b']');
                return Ok(Some(self.kind.finish(std::mem::take(&mut self.json).into())));
            }
            let part = self.kind.render(&self.directory, &self.request, &items)?.body;
            let [b'[', entries @ .., b']'] = part.trim_ascii() else {
                unreachable!("a list is a JSON array")
            };
            if self.json.len() > 1 && !entries.is_empty() {
                self.json.push(b',');
            }
            self.json.extend_from_slice(entries);
            slice.spend(entries.len().max(items.len() * ITEM_BYTES));
        }
        Ok(None)
    }
}

impl Kind {
    /// Turns the rendered entries into the body of the response.
    pub(super) fn finish(self, json: Bytes) -> Bytes {
        let Self::Names = self else { return json };
        let mut names = SortedMap::<String, SortedSet<String>>::new();
        for (name, tags) in serde_json::from_slice::<Vec<(String, Vec<String>)>>(&json).expect("just written")
        {
            names.entry(name).or_default().extend(tags);
        }
        HttpResponse::json(&names).body
    }

    pub(super) fn render(
        self,
        directory: &Directory,
        request: &HttpRequest,
        items: &[Item],
    ) -> Result<HttpResponse, HttpResponse> {
        let nodes = items.iter().filter_map(|item| Some((directory.node(&item.node)?, item.id.as_deref())));
        let instances = items.iter().filter_map(|item| item.instance(directory));
        match self {
            Self::Nodes => list(request, nodes.map(|(node, _)| Node::of(directory, node))),
            Self::Names => names_and_tags(directory, request, items),
            Self::Services => list(request, instances.map(|found| FlatService::of(directory, found))),
            Self::Health => list(request, instances.map(|found| HealthEntry::of(directory, found))),
            Self::ServiceChecks => {
                let checks = instances.flat_map(|found| {
                    let checks = found.checks().filter(|check| !check.service.is_empty());
                    checks.map(move |check| Check::of(directory, found.member, check))
                });
                list(request, checks)
            }
            Self::Checks => {
                let checks = nodes.filter_map(|(node, id)| {
                    let check = match id {
                        Some(id) => directory.check(&node.name, id)?,
                        None => directory.liveness_of(node)?,
                    };
                    Some(Check::of(directory, node, check))
                });
                list(request, checks)
            }
        }
    }
}

impl Item {
    pub(super) fn new(node: &Member, id: Option<&str>) -> Self {
        Self { node: node.name.clone(), id: id.map(str::to_owned), name: String::new() }
    }

    pub(super) fn instance<'a>(&self, directory: &'a Directory) -> Option<Instance<'a>> {
        directory.service(&self.node, self.id.as_ref()?)
    }
}

const STEP_ITEMS: usize = 256;
/// What an entry costs even if a filter drops it.
const ITEM_BYTES: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::consul::{Local, read};
    use crate::daemon::directory::sample::{directory, service};

    #[test]
    fn a_long_list_takes_several_turns_and_shows_no_later_change() {
        let mut directory = directory();
        for id in 0..2500 {
            directory.set_service("a", &id.to_string(), Some(service("many")));
        }
        let request = HttpRequest::new("GET", "/v1/health/service/many");
        let whole = read(&directory, Local::default(), &request);
        let (mut listing, response) = Listing::start(&directory, LeaderContact::CURRENT, &request).unwrap();
        assert!((0..2).all(|_| listing.advance() == Ok(None)));
        directory.set_service("a", "999", None);
        let body = (0..100).find_map(|_| listing.advance().unwrap()).unwrap();
        assert!(body == whole.body.trim_ascii() && response.headers == whole.headers);
    }
}
