//! The agent that serves the clients of a sharded chat. It wraps a [`Messenger`] and takes the place of that
//! messenger's log: it forwards proposals, barriers and reads to the shards, and keeps the messenger's state
//! up to date.
//!
//! The module `service::shards` explains the terms *front*, *view*, *directory* and *copy*.
//!
//! **Routes.** `1/<shard>.<rank>` leads to one member of a shard; both numbers start at 1. All other routes
//! lead to other fronts, with which this one exchanges presence.

use std::collections::VecDeque;
use std::time::Duration;

use log::{info, warn};
use ovid_agent::health::Vitals;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Epoch, Input, Mistake, Outbox, Output, Peer, Port, Refusal, Setup, WireError,
    log_throttle,
};
use ovid_log::front::parse_route;

use super::feed::{Feed, Stage};
use super::member::ARCHIVER_LEASE;
use super::router::Router;
use super::wire::{Reply, ShardMessage};
use crate::service::archive::Archive;
use crate::service::change::{ACCESS_LEVEL, FEATURE_LEVEL};
use crate::service::front::{Front, TOO_FEW_SHARDS, Turn};
use crate::service::operator::Operator;
use crate::service::{Command, Messenger, MessengerMessage, Record, ShardCommand, State};

/// The agent `messenger/front`.
#[derive(Debug)]
pub(crate) struct ShardFront {
    chat: Messenger,
    /// The outputs of `chat`.
    outputs: Outbox<MessengerMessage>,
    life: u64,
    /// One feed for each shard known from the configuration or the directory.
    feeds: Vec<Feed>,
    /// The configured number of shards. `divided` is the highest number of shards that the directory has
    /// reported.
    configured: usize,
    divided: usize,
    /// Whether the view includes all shards, so that clients can be served.
    is_loaded: bool,
    /// Whether the directory, a copy, or the member in use for a shard has changed since the router was last
    /// notified.
    has_changed: bool,
    router: Router,
    /// The latest probe round. `barriers` holds each pending barrier as the round that it waits for and its
    /// token.
    round: u64,
    barriers: VecDeque<(u64, u64)>,
    tick_at: Time,
    /// The time at which this front's lease to write the archive expires. The directory's leader grants the
    /// lease.
    archives_until: Time,
    /// The shards that had no responsive member at the last tick, numbered from 1.
    silent: Vec<usize>,
    loads: u64,
    warnings: u64,
}

impl Configure for ShardFront {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        for (name, what) in UNSUPPORTED {
            if setup.attr::<serde_json::Value>(name)?.is_some_and(|value| value != false) {
                let what =
                    format!("a chat with several shards cannot {what}; remove this attribute or \"shards\"");
                return Err(Mistake::in_attr(name, what));
            }
        }
        let mut chat = Messenger::new(setup)?;
        chat.front.feature_level = 1;
        let mut outputs = Outbox::new(false);
        chat.front.begin_restore(&mut outputs, Time::ZERO);
        let mut front = Self {
            life: chat.front.life(),
            chat,
            outputs,
            feeds: Vec::new(),
            configured: 0,
            divided: 0,
            is_loaded: false,
            has_changed: false,
            router: Router::default(),
            round: 0,
            barriers: VecDeque::new(),
            tick_at: Time::ZERO,
            archives_until: Time::ZERO,
            silent: Vec::new(),
            loads: 0,
            warnings: 0,
        };
        setup.need_route("1/1.1")?;
        front.reroute(setup.all_routes());
        Ok(front)
    }
}

impl Agent for ShardFront {
    type Msg = MessengerMessage;

    fn handle(&mut self, now: Time, input: Input<'_, MessengerMessage>, out: &mut Outbox<MessengerMessage>) {
        match input {
            Input::Rerouted { routes } => self.reroute(routes),
            Input::LinkUp { peer, .. } => {
                out.send(peer, MessengerMessage::Shard(ShardMessage::Hello { answer: false }));
                self.tick_at = self.tick_at.min(now + TICK_AFTER_LINK);
            }
            Input::Message { from, message: MessengerMessage::Shard(message), .. } => {
                self.on_message(now, from, message, out);
            }
            Input::Commands { commands } if !self.is_loaded && Operator::handles(&commands) => {
                commands.obey(out, |_, _| {
                    Some("error busy the server is catching up with the shards".to_owned())
                });
            }
            input => {
                match input {
                    Input::Timeout if self.tick_at <= now => self.tick(now, out),
                    Input::LinkDown { peer, .. } => {
                        if let Some(shard) = self.feeds.iter_mut().position(|feed| feed.link_down(peer)) {
                            self.choose_member(now, shard, out);
                        }
                    }
                    _ => {}
                }
                self.chat.handle(now, input, &mut self.outputs);
            }
        }
        self.carry_out(now, out);
        self.follow(now, out);
        self.serve(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        Some(self.chat.deadline().map_or(self.tick_at, |at| at.min(self.tick_at)))
    }

    fn halted(&self) -> Option<&str> {
        self.chat.halted()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.chat.vitals(vitals);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let mut counters = self.chat.front.counters();
        counters.extend(self.chat.interfaces.counters());
        counters.extend(self.chat.archive_counters());
        counters.extend([("shards", self.divided as u64), ("views_loaded", self.loads)]);
        counters
    }

    fn about(&self) -> Option<String> {
        let (configured, divided) = (self.configured, self.divided);
        if configured < divided {
            return Some(format!("{TOO_FEW_SHARDS}: it needs \"shards\": {divided}"));
        }
        let mut parts = vec![self.chat.about()?];
        parts.extend((!self.is_loaded).then(|| "is catching up with the shards".to_owned()));
        parts.extend(self.silent.iter().map(|shard| format!("shard {shard} does not answer")));
        Some(parts.join(", "))
    }
}

impl ShardFront {
    fn reroute(&mut self, routes: &[String]) {
        self.feeds.iter_mut().for_each(|feed| feed.routes.clear());
        self.configured = 0;
        for route in routes {
            let Some((Port(1), shard, member)) = parse_route(route) else { continue };
            self.configured = self.configured.max(shard + 1);
            self.add_feeds(shard + 1);
            self.feeds[shard].routes.insert(member as usize + 1, route.clone());
        }
        self.tick_at = Time::ZERO;
    }

    fn add_feeds(&mut self, shards: usize) {
        let life = self.life;
        self.feeds.extend((self.feeds.len()..shards).map(|shard| Feed::new(life, shard)));
    }

    /// The number of shards that the view needs. Initially the view knows only the directory.
    fn shards(&self) -> usize {
        self.chat.state.shards().unwrap_or(1)
    }

    fn tick(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        self.tick_at = now + if self.is_loaded { TICK } else { TICK_LOADING };
        // Keep sending this front's level even after the chat has reached the highest one. Otherwise a
        // restarted member would assume that this front runs an older version.
        self.feeds.iter().for_each(|feed| feed.ask_level(out));
        self.probe(out);
        self.with_front(now, out, Front::expire_reads);
        self.follow_archiver(now);
        let Messenger { front, state, archive, .. } = &mut self.chat;
        let archive_awaits = |token| archive.as_ref().is_some_and(|archive| archive.awaits(token));
        state.discard_rows();
        self.router.tick(now, state, |conn| front.peer(conn).is_some());
        self.barriers.retain(|(_, token)| front.awaits_barrier(*token) || archive_awaits(*token));
        for feed in &mut self.feeds {
            feed.tick(now, |token| front.awaits_read(token) || archive_awaits(token));
        }
        front.set_lacks_shards(self.configured < self.divided);
        self.has_changed = true;
        for shard in 0..self.feeds.len() {
            self.choose_member(now, shard, out);
        }
        self.silent = (1..=self.configured).filter(|shard| !self.feeds[shard - 1].answers(now)).collect();
        if self.configured > self.divided && self.silent.is_empty() {
            self.feeds[0].propose_own(ShardCommand::Divide { shards: self.configured }, out);
        }
        if self.configured < self.divided && log_throttle::should_log(&mut self.warnings) {
            warn!("messenger: {TOO_FEW_SHARDS} shards={} configured={}", self.divided, self.configured);
        }
    }

    /// Starts or stops writing the archive. A view that lacks some shards must not be archived, because the
    /// archive would then delete those shards' data from the database.
    fn follow_archiver(&mut self, now: Time) {
        let should = self.is_loaded && now < self.archives_until;
        if let Some(archive) = self.chat.archive.as_mut().filter(|archive| archive.is_leading() != should) {
            archive.leads(now, should, &mut self.chat.state);
        }
    }

    fn probe(&mut self, out: &mut Outbox<MessengerMessage>) {
        self.round += 1;
        self.feeds.iter().for_each(|feed| feed.probe(self.round, out));
    }

    /// Selects the member to use for a shard, and requests from it the data that the view needs.
    fn choose_member(&mut self, now: Time, shard: usize, out: &mut Outbox<MessengerMessage>) {
        if self.feeds[shard].choose(now, self.router.is_idle(shard)) {
            self.router.member_lost(now, shard);
            self.has_changed = true;
        }
        if shard < self.shards() {
            self.feeds[shard].ask(out);
        }
    }

    fn on_message(
        &mut self,
        now: Time,
        from: Peer,
        message: ShardMessage,
        out: &mut Outbox<MessengerMessage>,
    ) {
        match message {
            ShardMessage::Hello { answer } => {
                if !answer {
                    out.send(from, MessengerMessage::Shard(ShardMessage::Hello { answer: true }));
                }
                self.chat.handle(
                    now,
                    Input::LinkUp { peer: from, epoch: Epoch::default() },
                    &mut self.outputs,
                );
            }
            ShardMessage::Reply { life, shard, reply } if life == self.life && shard < self.feeds.len() => {
                if let Err(WireError(why)) = self.on_reply(now, (from, shard), reply, out)
                    && log_throttle::should_log(&mut self.warnings)
                {
                    warn!("messenger: cannot follow shard={} why=\"{why}\"", shard + 1);
                }
            }
            ShardMessage::Reply { .. } | ShardMessage::Request { .. } => {}
        }
    }

    fn on_reply(
        &mut self,
        now: Time,
        (member, shard): (Peer, usize),
        reply: Reply,
        out: &mut Outbox<MessengerMessage>,
    ) -> Result<(), WireError> {
        let feed = &mut self.feeds[shard];
        match reply {
            Reply::Probed { round, rank, position, shards, archives } => {
                self.divided = self.divided.max(shards);
                feed.on_probed(now, (member, rank), round, position);
                if !feed.has_member() {
                    self.choose_member(now, shard, out);
                }
                if let Some(archives) = archives {
                    self.archives_until = if archives { now + ARCHIVER_LEASE } else { now };
                    self.follow_archiver(now);
                }
            }
            Reply::Level { level } => _ = feed.levels.insert(member, level),
            Reply::Busy { number } => self.router.finish(number, Err(Refusal::Busy)),
            Reply::Full { number } => {
                self.chat.front.refused_for_space = self.chat.front.refused_for_space.max(Some(number));
            }
            Reply::Records { after, records } => {
                if let Err(error) = feed.on_records(after, &records) {
                    let what = format_args!("a record of shard {} ({error})", shard + 1);
                    self.chat.halted = Some(ovid_agent::unknown_data::error(what));
                }
            }
            Reply::Gone { after } if feed.needs(after) => {
                info!("messenger: too far behind, clients have to log in again shard={}", shard + 1);
                self.drop_view(now, out);
            }
            Reply::Gone { .. } => {}
            Reply::Summary { attempt, offset, bytes, is_last } => {
                feed.on_summary(now, (attempt, offset), (&bytes, is_last), out)?;
            }
            Reply::Read { token, messages } => {
                feed.end_read(token);
                match self.chat.archive.as_mut().filter(|archive| archive.awaits(token)) {
                    Some(archive) => archive.on_read(now, messages, &mut self.chat.state, &mut self.outputs),
                    None => {
                        self.with_front(now, out, |front, turn| front.on_read(turn, token, |_, _| messages));
                    }
                }
            }
        }
        let level = &mut self.chat.front.feature_level;
        if *level < FEATURE_LEVEL {
            // Up to `ACCESS_LEVEL`, only the directory's log holds records above level 1.
            let others = self.feeds[1..].iter().map(|feed| feed.level().max(ACCESS_LEVEL));
            *level = others.fold(self.feeds[0].level(), u8::min).max(*level);
        }
        Ok(())
    }

    /// Closes all client connections and rebuilds the view from new summaries.
    fn drop_view(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        self.chat.front.begin_restore(&mut self.outputs, now);
        (self.chat.state, self.router, self.is_loaded) = (State::new(), Router::default(), false);
        self.barriers.clear();
        self.follow_archiver(now);
        self.feeds.iter_mut().for_each(|feed| feed.reload(now));
        self.feeds[0].ask(out);
        self.chat.handle(now, Input::Timeout, &mut self.outputs);
    }

    /// Applies the received summaries and records to the view, except those that are waiting for another
    /// shard.
    fn follow(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        while let Some(shard) = (0..self.shards()).find(|shard| self.can_follow(*shard)) {
            if let Stage::Loaded(state, _) = std::mem::replace(&mut self.feeds[shard].stage, Stage::Following)
            {
                self.add_summary(shard, *state, out);
            }
            while self.can_follow(shard) {
                self.apply_next(now, shard, out);
            }
            self.feeds[shard].ask(out);
        }
        if !self.is_loaded && self.feeds[..self.shards()].iter().all(Feed::is_following) {
            (self.is_loaded, self.has_changed) = (true, true);
            self.loads += 1;
            self.with_front(now, out, |front, turn| front.finish_restore(turn.out));
        }
    }

    fn can_follow(&self, shard: usize) -> bool {
        let (feed, view) = (&self.feeds[shard], &self.chat.state);
        match (&feed.stage, feed.inbox.front().and_then(|(record, _)| record.change.command())) {
            (Stage::Loaded(_, version), _)
            | (_, Some(Command::Shard(ShardCommand::Copy { version, .. }))) => {
                !view.lacks_directory(*version)
            }
            // An `After` record waits until the view has reached a position in another shard. It does not
            // wait during loading, because the other shard's summary may itself be waiting for later
            // directory records, which would deadlock. This is safe, because no client is connected then.
            (_, Some(Command::Shard(ShardCommand::After { shard, position }))) if self.is_loaded => {
                self.feeds.get(*shard).is_none_or(|other| other.position >= *position)
            }
            _ => !feed.inbox.is_empty(),
        }
    }

    fn add_summary(&mut self, shard: usize, state: State, out: &mut Outbox<MessengerMessage>) {
        self.feeds[shard].position = state.position();
        if shard > 0 {
            return self.chat.state.merge(shard, &state);
        }
        self.chat.state = state.into_view();
        self.add_feeds(self.shards());
        self.feeds[1..self.shards()].iter().for_each(|feed| feed.ask(out));
    }

    fn apply_next(&mut self, now: Time, shard: usize, out: &mut Outbox<MessengerMessage>) {
        let (shards, feed) = (self.shards(), &mut self.feeds[shard]);
        let Some((Record { life, number, at_ms, change }, receipt)) = feed.inbox.pop_front() else {
            return;
        };
        feed.position += 1;
        let command = change.command();
        if let Some(Command::Shard(ShardCommand::Copy { conversation, .. })) = command {
            feed.copying.remove(conversation);
        }
        self.has_changed |=
            !matches!(command, Some(Command::Shard(ShardCommand::Post(_)) | Command::Read { .. }));
        let (invitation, logout) = (self.chat.state.new_invitation(&change), change.logout());
        let outcome = self.chat.state.follow(shard, at_ms, change, receipt);
        if let Some(archive) = &mut self.chat.archive {
            archive.followed(now, &outcome);
        }
        // New shards are followed from their first record on, so that no session misses a message.
        for new in shards..self.shards() {
            self.add_feeds(new + 1);
            self.feeds[new].stage = Stage::Following;
            self.feeds[new].ask(out);
        }
        self.chat.operator.settle((life, number), Ok(&outcome), &mut self.outputs);
        let is_answered = life == self.life && self.router.applied(&self.chat.state, number, &outcome);
        // If the client must not be answered yet, pass the number 0, which matches no proposal.
        let proposal = (life, if is_answered { number } else { 0 });
        self.with_front(now, out, |front, turn| {
            front.applied(turn, proposal, &outcome);
            if let Some(invitation) = invitation {
                front.invited(turn, invitation);
            }
            if let Some(user) = logout {
                front.logged_out(turn, user);
            }
        });
    }

    /// Completes barriers and sends proposals, copy updates and reads, until nothing is left.
    fn serve(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        if !self.is_loaded {
            return;
        }
        let (shards, life) = (self.shards(), self.life);
        if std::mem::take(&mut self.has_changed) {
            self.router.unblock(&self.chat.state);
            self.feeds.iter_mut().for_each(|feed| feed.update_copies(&self.chat.state, out));
        }
        let reached = self.feeds[..shards].iter_mut().map(Feed::round_reached).min().unwrap_or_default();
        while let Some(&(_, token)) = self.barriers.front().filter(|(round, _)| *round <= reached) {
            self.barriers.pop_front();
            self.chat.handle(now, Input::Barrier { token }, &mut self.outputs);
            self.carry_out(now, out);
        }
        loop {
            self.router.dispatch(&self.chat.state, &self.feeds, out);
            let Some((number, result)) = self.router.results.pop_front() else { break };
            self.with_front(now, out, |front, turn| match result {
                Ok(outcome) => front.decided(turn, number, &outcome),
                Err(why) => drop(front.not_committed(turn, (life, number), &why)),
            });
        }
        if self.barriers.front().is_some_and(|(round, _)| *round > self.round) {
            self.probe(out);
        }
        self.feeds.iter_mut().for_each(|feed| feed.send_reads(now, out));
    }

    /// Calls the client-facing part (`Front`) of the inner `Messenger`, then carries out its outputs.
    fn with_front(
        &mut self,
        now: Time,
        out: &mut Outbox<MessengerMessage>,
        call: impl FnOnce(&mut Front, &mut Turn<'_>),
    ) {
        let unix_ms = self.chat.unix_ms(now);
        call(
            &mut self.chat.front,
            &mut Turn { now, unix_ms, state: &self.chat.state, out: &mut self.outputs },
        );
        self.carry_out(now, out);
    }

    /// Carries out the inner `Messenger`'s outputs. This must happen before the view changes, because the
    /// outputs contain ids that were looked up in the current view.
    fn carry_out(&mut self, now: Time, out: &mut Outbox<MessengerMessage>) {
        let Messenger { front, state: view, archive, .. } = &mut self.chat;
        for output in self.outputs.drain() {
            match output {
                Output::Propose { record: bytes } => {
                    let record = Record::decode(&bytes).expect("the chat server has just encoded the record");
                    if record.life != self.life {
                        // The router need not track the `Operator`'s proposals, because its callers resend a
                        // command that gets no response.
                        self.feeds[0].propose(&record, out);
                        continue;
                    }
                    if let Some(conn) = front.proposer(record.number) {
                        self.router.add(now, view, conn, record, bytes.len());
                        continue;
                    }
                    let marks = if let Some(Command::Read { marks }) = record.change.command() {
                        &marks[..]
                    } else {
                        &[]
                    };
                    let shard = marks.first().map_or(0, |(_, place)| view.shard_of(place.conversation));
                    self.router.add_sent(now, record.number, shard);
                    self.feeds[shard].propose(&record, out);
                }
                Output::Barrier { token } => self.barriers.push_back((self.round + 1, token)),
                output => out.push(output),
            }
        }
        for (token, wanted) in
            front.take_reads().into_iter().chain(archive.as_mut().and_then(Archive::take_read))
        {
            self.feeds[view.shard_of(wanted.conversation)].add_read(token, wanted);
        }
    }
}

/// The attributes that require an unsharded chat, each with the feature that it enables.
const UNSUPPORTED: [(&str, &str); 6] = [
    ("clusters", "connect to other clusters"),
    ("ask", "connect to other clusters"),
    ("cluster_secret", "connect to other clusters"),
    ("discovery", "be found by discovery"),
    ("secret", "be found by discovery"),
    ("quirks", "serve the legacy 2017 client"),
];
const TICK: Duration = Duration::from_millis(500);
const TICK_LOADING: Duration = Duration::from_millis(100);
/// Links to all members hosted by one server come up at almost the same time. This short delay lets one tick
/// handle them all.
const TICK_AFTER_LINK: Duration = Duration::from_millis(10);
