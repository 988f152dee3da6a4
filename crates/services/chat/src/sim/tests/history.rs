//! Checks that paging and searching return every message once, over HTTP, IRC and the chat's own protocol.
//!
//! A user sends messages with idempotency keys while servers crash and wall clocks jump, and resends them
//! through other servers. Snapshots leave some of the messages on disk and others in memory.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{HttpRequest, Peer};
use ovid_sim::{Delay, Plan, Scenario, Service, World, tiers};
use serde_json::{Value, json};

use super::super::sharded::{ShardedChat, ShardedScenario};
use super::super::{Chat, MessengerScenario, Node, SERVERS, Setting, UNIX_MS, WRONG_BY_MS};
use super::clients::{Irc, Native, Web};
use crate::proto::route::Payload;
use crate::proto::{History, MessagesRequest, Route, SearchRequest};

/// The conversations of the sender, ann. Bob gets most of the messages.
const RECIPIENTS: [&str; 4] = ["bob", "bob", "bob", "eve"];
const MESSAGES: usize = 240;

/// One reply: its texts in the order of paging, and where the next reply starts if there is more.
struct Page {
    texts: Vec<String>,
    next: Option<String>,
}

/// Follows the replies of `read` to the end. Only the last reply may be short, and it must not be empty.
fn all_pages(what: &str, limit: usize, mut read: impl FnMut(Option<&str>) -> Page) -> Vec<String> {
    let (mut all, mut next) = (Vec::new(), None);
    loop {
        let page = read(next.as_deref());
        let is_right =
            if page.next.is_some() { limit..=limit } else { 1..=limit }.contains(&page.texts.len());
        assert!(is_right, "{what}: {} of {limit} messages after {}", page.texts.len(), all.len());
        all.extend(page.texts);
        assert!(all.len() <= MESSAGES, "{what} repeats messages");
        let Some(cursor) = page.next else { return all };
        next = Some(cursor);
    }
}

/// Reads a page over HTTP. `side` is `before`, which pages from the newest message, or `after`.
fn web_history(world: &mut World<Node>, web: &Web, (side, from): (&str, Option<&str>), limit: usize) -> Page {
    let target = format!("/v1/people/bob/messages?limit={limit}&{side}={}", from.unwrap_or_default());
    let mut reply = web.get(world, &target);
    let messages = reply["messages"].as_array_mut().expect("messages");
    if side == "before" {
        messages.reverse();
    }
    let last = messages.last().map(|message| text(&message["id"]));
    Page { texts: texts(&reply), next: last.filter(|_| reply["more"] != false) }
}

fn web_search(world: &mut World<Node>, web: &Web, cursor: Option<&str>, limit: usize) -> Page {
    let reply =
        web.get(world, &format!("/v1/search?q=tea&limit={limit}&cursor={}", cursor.unwrap_or_default()));
    Page { texts: texts(&reply), next: reply["cursor"].as_str().map(str::to_owned) }
}

fn text(value: &Value) -> String {
    value.as_str().expect("a text").to_owned()
}

fn texts(reply: &Value) -> Vec<String> {
    reply["messages"].as_array().expect("messages").iter().map(|message| text(&message["text"])).collect()
}

fn irc_history(world: &mut World<Node>, irc: &Irc, before: Option<&str>, limit: usize) -> Page {
    let part = before.map_or("LATEST bob *".to_owned(), |id| format!("BEFORE bob msgid={id}"));
    let lines = irc.ask(world, &format!("CHATHISTORY {part} {limit}"), "BATCH -");
    let messages: Vec<&String> = lines.iter().filter(|line| line.contains("batch=")).collect();
    let is_end = lines.iter().any(|line| line.contains("draft/chathistory-end"));
    let oldest = messages
        .first()
        .and_then(|line| line.split([';', ' ', '@']).find_map(|it| it.strip_prefix("msgid=")));
    Page {
        texts: messages
            .iter()
            .rev()
            .map(|line| line.rsplit_once(" :").expect("a text").1.to_owned())
            .collect(),
        next: oldest.filter(|_| !is_end).map(str::to_owned),
    }
}

fn named(id: &str) -> Payload {
    Payload::MessagesRequest(MessagesRequest { id: id.to_owned(), ..MessagesRequest::default() })
}

fn native_history(world: &mut World<Node>, native: &Native, before: Option<&str>, limit: usize) -> Page {
    let before = before.map(|number| number.parse().expect("a number"));
    let history = Some(History { before, limit: limit.try_into().ok(), ..History::default() });
    let reply = native.ask(world, Route { payload: Some(named("bob")), history, ..Route::default() });
    let Some(Payload::MessagesResponse(response)) = reply.payload else { panic!("{reply:?}") };
    let end = reply.history_end.expect("a reply says whether there is more");
    let texts = response.messages.into_iter().rev().map(|message| message.payload).collect();
    Page { texts, next: end.more.then(|| end.before().to_string()) }
}

fn native_search(world: &mut World<Node>, native: &Native, cursor: Option<&str>, limit: usize) -> Page {
    let search =
        Some(SearchRequest { words: "tea".into(), conversation: None, limit: limit.try_into().ok() });
    let reply = native.ask(world, Route { payload: cursor.map(named), search, ..Route::default() });
    let Some(Payload::MessagesResponse(response)) = reply.payload else { panic!("{reply:?}") };
    let end = reply.history_end.expect("a reply says whether there is more");
    let next = end.more.then(|| response.id().to_owned());
    Page { texts: response.messages.into_iter().map(|message| message.payload).collect(), next }
}

fn any_server(rng: &mut Rng) -> Peer {
    Peer(u32::try_from(rng.below(SERVERS.into())).expect("the count is small"))
}

/// Sends the messages, and returns each with its recipient, newest first. `jump` sets a wall clock.
fn write<S: Service<Agent = Node>>(
    (chat, world): (&mut S, &mut World<Node>),
    rng: &mut Rng,
    jump: impl Fn(&S, Peer, u64),
) -> Vec<(&'static str, String)> {
    let mut web = Web::enter(world, any_server(rng), "ann");
    let mut sent = Vec::new();
    for number in 0..MESSAGES {
        let (to, text) = (RECIPIENTS[rng.index(RECIPIENTS.len())], format!("tea {number}"));
        let post = HttpRequest::new("POST", &format!("/v1/people/{to}/messages"))
            .with_json(&json!({ "text": text, "id": format!("key {number}") }));
        if rng.below(40) == 0 {
            let by_ms = [0, WRONG_BY_MS[rng.index(WRONG_BY_MS.len())]][rng.index(2)];
            jump(chat, web.server, UNIX_MS.wrapping_add_signed(by_ms));
        }
        if rng.below(30) == 0 {
            // The server crashes before, during or after the commit, and the client does not learn which.
            web.send(world, post.clone());
            world.run_until(world.now() + Duration::from_millis(rng.below(20)));
            world.crash(web.server);
            let agent = chat.make(web.server, world.seed_for(web.server));
            world.restart(web.server, agent);
            web = Web::enter(world, any_server(rng), "ann");
        }
        let is_posted = (0..10).any(|_| {
            let request = web.send(world, post.clone());
            let reply = Web::response(world, request);
            if reply.is_none() {
                web = Web::enter(world, any_server(rng), "ann");
            }
            reply.is_some()
        });
        assert!(is_posted, "{text} is not accepted");
        sent.insert(0, (to, text));
    }
    sent
}

fn check<S: Service<Agent = Node>>(chat: &mut S, plan: &Plan, jump: impl Fn(&S, Peer, u64)) {
    let (world, rng) = (&mut World::new(chat.settings(plan)), &mut Rng::new(plan.seed));
    chat.build(world, plan);
    world.set_delays(Delay::uniform_ms(1, 4), Delay::uniform_ms(0, 3));
    world.run_until(world.now() + Duration::from_secs(3));
    for name in ["bob", "eve"] {
        Web::enter(world, any_server(rng), name);
    }
    let sent = write((chat, world), rng, jump);
    world.run_until(world.now() + Duration::from_secs(3));
    let to_bob: Vec<String> =
        sent.iter().filter(|(to, _)| *to == "bob").map(|(_, text)| text.clone()).collect();

    let web = Web::enter(world, any_server(rng), "ann");
    let irc = Irc::enter(world, any_server(rng), "ann");
    let native = Native::enter(world, any_server(rng), "ann");
    for limit in [100, 50, 10 + rng.index(30)] {
        let what = |name: &str| format!("seed {}, {name}", plan.seed);
        let pages = all_pages(&what("HTTP"), limit, |from| web_history(world, &web, ("before", from), limit));
        assert_eq!(pages, to_bob, "{}", what("HTTP"));
        let pages = all_pages(&what("IRC"), limit, |from| irc_history(world, &irc, from, limit));
        assert_eq!(pages, to_bob, "{}", what("IRC"));
        let pages = all_pages(&what("native"), limit, |from| native_history(world, &native, from, limit));
        assert_eq!(pages, to_bob, "{}", what("native"));

        let newest = text(&web.get(world, "/v1/people/bob/messages?limit=1")["messages"][0]["id"]);
        let start = format!("{}-0", newest.split_once('-').expect("an id").0);
        let after = |from: Option<&str>| web_history(world, &web, ("after", from.or(Some(&start))), limit);
        assert!(
            all_pages(&what("HTTP forwards"), limit, after).iter().rev().eq(&to_bob),
            "{}",
            what("forwards")
        );

        let by_web = all_pages(&what("HTTP search"), limit, |from| web_search(world, &web, from, limit));
        let found = all_pages(&what("search"), limit, |from| native_search(world, &native, from, limit));
        assert_eq!((&by_web, found.len()), (&found, MESSAGES), "{}", what("search"));
        for recipient in ["bob", "eve"] {
            let own: Vec<&String> =
                sent.iter().filter(|(to, _)| *to == recipient).map(|(_, text)| text).collect();
            assert!(found.iter().filter(|text| own.contains(text)).eq(own.clone()), "{}", what("search"));
        }
    }
}

/// Serves all protocols, and takes snapshots often.
fn prepare(chat: &mut Chat) {
    chat.users.clear();
    chat.setting.gateways = true;
    chat.setting.options.compact_bytes = chat.setting.options.compact_bytes.min(5_000);
}

#[test]
fn paging_and_searching_return_every_message_once() {
    for seed in 1..=tiers::size(4, 40) {
        let plan = Plan { seed, ..MessengerScenario.default_plan() };
        let setting = Setting { clusters: 1, lost: None, quirks: false, ..Setting::of(&plan) };
        let mut chat = Chat::new(&plan, setting, |messenger| messenger);
        prepare(&mut chat);
        check(&mut chat, &plan, |chat, server, ms| chat.calendars[server.index()].set(Time::ZERO, ms));
    }
}

#[test]
fn paging_and_searching_return_every_message_once_with_shards() {
    for seed in 1..=tiers::size(2, 20) {
        let plan = Plan { seed, ..ShardedScenario.default_plan() };
        let mut chat = ShardedChat::new(&plan);
        chat.begins_with = 3;
        prepare(&mut chat.chat);
        check(&mut chat, &plan, |it, server, ms| it.chat.calendars[server.index()].set(Time::ZERO, ms));
    }
}
