//! Cuts a page out of a history, and tells whether there is more.
//!
//! The front ends ask the service for more messages than the client wants. The surplus shows that there is
//! more, so a short page is never mistaken for the last one.

use super::service::{Event, HistoryRequest, Part, Place, Stamp};

/// A page has at most this much text, unless its only message is longer. A service may cut a history by size
/// only after it has exceeded this size.
pub const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// The page that a client has asked for.
#[derive(Clone, Debug)]
pub(crate) struct Page {
    part: Part,
    limit: usize,
}

impl Page {
    /// Notes what the client wants, and widens its request.
    pub(crate) fn widen(request: &mut HistoryRequest) -> Self {
        let page = Self { part: request.part.clone(), limit: request.limit };
        request.limit = match request.part {
            // Ids do not reveal the direction, so it would be unknown which end the surplus is at.
            Part::Between(..) => page.limit,
            Part::Around(_) => 2 * (page.limit + 1),
            _ => page.limit + 1,
        };
        page
    }

    /// The page's share of the service's reply, and whether there is more. For [`Part::Between`], a full page
    /// counts as having more.
    pub(crate) fn select<'e>(&self, items: &'e [Event]) -> (&'e [Event], bool) {
        let anchor = match &self.part {
            Part::Latest(_) | Part::Before(_) => items.len(),
            Part::After(_) => 0,
            Part::Around(place) => items.iter().position(|item| is_at(item, place)).unwrap_or(items.len()),
            Part::Between(..) => {
                let bytes: usize = items.iter().map(text_bytes).sum();
                return (items, items.len() >= self.limit || bytes > PAGE_BYTES_MAX);
            }
        };
        // Grow the page from the anchor, on both sides in turn.
        let (mut start, mut end, mut bytes) = (anchor, anchor, 0);
        while end - start < self.limit.min(items.len()) {
            let grows_forwards = start == 0 || (end < items.len() && end - anchor <= anchor - start);
            bytes += text_bytes(&items[if grows_forwards { end } else { start - 1 }]);
            if bytes > PAGE_BYTES_MAX && start < end {
                break;
            }
            (start, end) = if grows_forwards { (start, end + 1) } else { (start - 1, end) };
        }
        (&items[start..end], end - start < items.len())
    }
}

fn text_bytes(item: &Event) -> usize {
    if let Event::Said(said) = item { said.text.len() } else { 0 }
}

pub(crate) fn stamp_of(item: &Event) -> Option<&Stamp> {
    match item {
        Event::Said(said) => Some(&said.stamp),
        Event::Joined { stamp, .. } | Event::Parted { stamp, .. } | Event::Topic { stamp, .. } => Some(stamp),
        _ => None,
    }
}

/// Whether an item has this id, or this time or a later one. Herd also accepts an id without its last part.
fn is_at(item: &Event, place: &Place) -> bool {
    stamp_of(item).is_some_and(|stamp| match place {
        Place::Id(id) => {
            let rest = stamp.id.as_deref().and_then(|own| own.strip_prefix(id.as_str()));
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('-'))
        }
        Place::Time(time_ms) => stamp.time_ms >= *time_ms,
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::Person;

    #[test]
    fn a_page_surrounds_a_message_that_is_named_by_an_abbreviated_id() {
        let name: Arc<str> = "ann".into();
        let who = Arc::new(Person {
            nick: Arc::clone(&name),
            username: Arc::clone(&name),
            host: Arc::clone(&name),
            realname: Arc::clone(&name),
            account: None,
            away: None,
            is_bot: false,
            is_online: true,
            since_ms: 0,
            active_ms: 0,
        });
        let items = ["a-10-x", "a-11-x", "a-1-x", "a-2-x", "a-3-x"].map(|id| Event::Joined {
            who: Arc::clone(&who),
            channel: Arc::clone(&name),
            stamp: Stamp { id: Some(id.into()), time_ms: 0 },
        });
        let (page, has_more) = Page { part: Part::Around(Place::Id("a-1".into())), limit: 3 }.select(&items);
        let ids: Vec<&str> = page.iter().filter_map(|item| stamp_of(item)?.id.as_deref()).collect();
        assert_eq!((ids, has_more), (vec!["a-11-x", "a-1-x", "a-2-x"], true));
    }
}
