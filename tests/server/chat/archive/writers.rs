//! Runs archive writers in simulated time against a real database. A seed determines when their transactions
//! arrive and which replies are lost. `ARCHIVE_SEEDS` sets the number of seeds.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use data_encoding::HEXLOWER;
use ovid::agent::{Agent, Attrs, Configure, Done, Index, Input, Outbox, Output, Row, Setup, Work};
use ovid::rng::Rng;
use ovid::time::Time;
use ovid_chat::service::{
    ClusterKey, Command, ConversationId, Effect, Kind, Messenger, MessengerMessage, Outcome, Place, Record,
    Sequence, State, Stored, Target, UserId,
};
use ovid_server::reactor::SqlConnection;
use serde_json::json;

use super::database::Postgres;

struct Chat {
    tag: String,
    url: String,
    rng: Rng,
    log: Vec<Vec<u8>>,
    /// The expected final contents of the archive.
    state: State,
    messages: BTreeMap<(ConversationId, Sequence), Stored>,
    /// The last server is the leader. The others are deposed leaders that do not know it, and receive no more
    /// records.
    servers: Vec<Server>,
    connection: SqlConnection,
}

struct Server {
    messenger: Messenger,
    now: Time,
    rows: BTreeMap<Bytes, Row>,
    requests: Vec<Output<MessengerMessage>>,
}

impl Server {
    fn input(&mut self, input: Input<'_, MessengerMessage>) {
        let mut out = Outbox::new(false);
        self.messenger.handle(self.now, input, &mut out);
        self.requests.extend(out.drain());
    }

    fn pass(&mut self, ms: u64) {
        self.now = self.now + Duration::from_millis(ms);
        if self.messenger.deadline().is_some_and(|at| at <= self.now) {
            self.input(Input::Timeout);
        }
    }

    fn write_rows(&mut self) {
        self.rows.extend(self.messenger.take_rows().into_iter().map(|row| (row.key.clone(), row)));
        self.rows.retain(|_, row| row.value.is_some());
    }
}

impl Chat {
    fn new(postgres: &Postgres, seed: u8) -> Self {
        let mut chat = Self {
            tag: format!("seed-{seed}"),
            url: postgres.url(),
            rng: Rng::new(seed.into()),
            log: Vec::new(),
            state: State::new(),
            messages: BTreeMap::new(),
            servers: Vec::new(),
            connection: SqlConnection::default(),
        };
        chat.commit(Command::Key { key: ClusterKey::new([seed; 32]) });
        (0..3).for_each(|_| chat.register());
        chat
    }

    fn elect(&mut self) {
        let attrs = json!({"clients": "127.0.0.1:1", "group_tag": self.tag, "archive": self.url});
        let attrs: Attrs = serde_json::from_value(attrs).expect("an object");
        let messenger = Messenger::configure(&mut Setup::new("chat", &attrs, &[], 1)).expect("right");
        let mut server =
            Server { messenger, now: Time::from_nanos(0), rows: BTreeMap::new(), requests: Vec::new() };
        for (index, record) in (1..).map(Index).zip(&self.log) {
            server.input(Input::Committed { index, record });
        }
        server.write_rows();
        server.input(Input::Leads { leads: true });
        self.servers.push(server);
    }

    fn commit(&mut self, command: Command) {
        let number = self.log.len() as u64 + 1;
        let at_ms = 1_700_000_000_000 + number * 1000 + self.rng.below(1000);
        let record = Record::new(0, number, at_ms, command.clone()).encode();
        if let Outcome::Done(effects) = self.state.apply(at_ms, command)
            && let [Effect::Posted { conversation, message }] = &effects[..]
        {
            self.messages.insert((*conversation, message.sequence), message.clone());
        }
        if let Some(leader) = self.servers.last_mut() {
            leader.input(Input::Committed { index: Index(number), record: &record });
        }
        self.log.push(record);
    }

    fn register(&mut self) {
        let name = format!("user-{}", self.log.len());
        self.commit(Command::Register { name, email: Some("a\0@b".into()), hash: "hash".into() });
    }

    fn post(&mut self, from: UserId, to: Target, count: u64) {
        for _ in 0..count {
            let payloads: [&[u8]; 5] =
                [b"", b"a\0b", b"\xff\xc3", b"'); \\u0000 \"\n", "Grüße 🍵".as_bytes()];
            let payload = self.pick(&payloads).unwrap_or_default().into();
            self.commit(Command::Post { from, to, client: None, timestamp: "\0".into(), payload });
        }
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> Option<T> {
        self.rng.pick(all).copied()
    }

    fn act(&mut self) {
        let users: Vec<_> = self.state.all_users().map(|(id, _)| id).collect();
        let (Some(by), Some(user)) = (self.pick(&users), self.pick(&users)) else { return self.register() };
        let own: Vec<_> = self.state.conversations_of(by).collect();
        let group = self.pick(&own).unwrap_or(ConversationId(0));
        let end = Place { conversation: group, sequence: Sequence(u64::MAX) };
        match self.rng.below(24) {
            0 => self.register(),
            1 if users.len() > 3 => self.commit(Command::Unregister { user }),
            2 | 3 => self.commit(Command::CreateGroup { by, name: format!("group-{}", self.log.len()) }),
            4 => self.commit(Command::DeleteGroup { group, by }),
            5..=9 => self.commit(Command::AddMember { group, by, user }),
            10 | 11 => self.commit(Command::RemoveMember { group, by, user }),
            12..=15 => self.commit(Command::Read { marks: vec![(by, end)] }),
            16 => self.post(by, Target::Group(group), 70),
            17..=20 => self.post(by, Target::Group(group), 1),
            _ => self.post(by, Target::User(user), 1),
        }
    }

    /// Executes a server's newest request. Older requests, which the server has abandoned, arrive late.
    fn step(&mut self, index: usize, loses_answer: bool) {
        let leads = index + 1 == self.servers.len();
        let server = &mut self.servers[index];
        match server.requests.pop() {
            Some(Output::Compute { token, work: Work::Sql(transaction) }) => {
                let done = match self.connection.run(&transaction) {
                    Ok(_) if loses_answer => Done::Failed("lost".into()),
                    Ok(rows) => Done::Selected(rows),
                    Err(error) => {
                        let error = format!("{error:#}");
                        let expected = ["another server", "was emptied", "\"ovid_chat\" does not exist"];
                        assert!(expected.iter().any(|part| error.contains(part)), "{}: {error}", self.tag);
                        Done::Failed(error)
                    }
                };
                server.input(Input::Computed { token, done });
            }
            Some(Output::Barrier { token }) if leads => server.input(Input::Barrier { token }),
            Some(Output::Look(scan)) => {
                let rows = server.rows.range(scan.from.clone()..scan.until.clone());
                let looked =
                    scan.gather(rows.map(|(_, row)| Ok::<_, ()>(row.clone()))).expect("nothing fails");
                server.input(Input::Looked { looked });
            }
            _ => server.pass(500),
        }
    }

    /// Lets the leader catch up, runs the deposed leaders, and then compares the database with the chat.
    fn check(&mut self, postgres: &mut Postgres) {
        let leader = self.servers.len() - 1;
        self.commit(Command::Read { marks: Vec::new() });
        let has_caught_up = (0..5000).any(|_| {
            self.step(leader, false);
            // The status reports the lag as of the last input. After this input, any pending change is at
            // least 1 ms old.
            self.servers[leader].pass(1);
            self.servers[leader].input(Input::Timeout);
            self.servers[leader].messenger.about().is_some_and(|about| about.ends_with(" is 0 ms behind"))
        });
        assert!(has_caught_up, "{}: {:?}", self.tag, self.servers[leader].messenger.about());
        (0..leader * 8).for_each(|turn| self.step(turn % leader, false));
        self.servers.drain(..leader);

        let mut compare = |select: &str, expected: Vec<String>| {
            let log = format!("SELECT id FROM logs WHERE tag = '{}' AND retired_at IS NULL", self.tag);
            let found = postgres.rows(&format!("SELECT {select} WHERE log = ({log}) ORDER BY 1, 2"));
            assert_eq!(found, expected, "{}: {select}", self.tag);
        };
        let state = &self.state;
        compare(
            "id, name FROM users",
            state.all_users().map(|(id, user)| format!("{}|{}", id.0, user.name)).collect(),
        );
        let (mut conversations, mut members) = (Vec::new(), Vec::new());
        for id in state.all_conversations() {
            let conversation = state.conversation(id).expect("it is listed");
            conversations.push(match conversation.kind() {
                Kind::Group { name, maker } => format!("{}|group|{name}|{}", id.0, maker.0),
                Kind::Former { name, .. } => format!("{}|direct|{name}|", id.0),
                _ => format!("{}|direct||", id.0),
            });
            for user in conversation.members() {
                let (since, mark) = conversation.since(user).zip(state.mark(user, id)).expect("a member");
                members.push(format!("{}|{}|{}|{}", id.0, user.0, since.0 + 1, mark.0));
            }
        }
        compare("id, kind, name, maker FROM conversations", conversations);
        compare("conversation, user_id, first_message, read_upto FROM members", members);
        let messages = self.messages.iter().filter(|((id, _), _)| state.conversation(*id).is_some());
        let messages = messages.map(|((id, number), Stored { time_ms, sender_name, payload, .. })| {
            format!("{}|{}|{time_ms}|{sender_name}|\\x{}", id.0, number.0, HEXLOWER.encode(payload))
        });
        let columns =
            "(extract(epoch FROM time) * 1000)::bigint, sender, coalesce(raw, convert_to(text, 'UTF8'))";
        compare(&format!("conversation, number, {columns} FROM messages"), messages.collect());
    }
}

#[test]
fn the_archive_equals_the_chat_whatever_happens_to_its_writers() {
    let Some(mut postgres) = Postgres::new() else { return };
    let seeds = std::env::var("ARCHIVE_SEEDS").map_or(2, |seeds| seeds.parse().expect("at most 255"));
    for seed in 0..seeds {
        let mut chat = Chat::new(&postgres, seed);
        chat.elect();
        for turn in 0..=400 {
            if turn % 50 == 0 {
                chat.check(&mut postgres);
            }
            let server = chat.rng.index(chat.servers.len());
            match chat.rng.below(100) {
                0..=1 => chat.elect(),
                2 => chat.servers[server].pass(60_000),
                3 => chat.step(server, true),
                4 => {
                    let table = chat.pick(&["messages", "members", "users", "logs CASCADE"]).expect("some");
                    postgres.rows(&format!("TRUNCATE {table}"));
                }
                5..=15 => chat.servers[server].write_rows(),
                16..=55 => chat.step(server, false),
                _ => chat.act(),
            }
        }
        assert_eq!(postgres.rows("SELECT tag FROM logs WHERE retired_at IS NOT NULL"), [""; 0]);
    }
}

#[test]
fn a_large_chat_is_copied_in_parts_and_a_restored_chat_destroys_nothing() {
    let Some(mut postgres) = Postgres::new() else { return };
    let (by, group) = (UserId(1), ConversationId(1));
    let mut chat = Chat::new(&postgres, 0);
    chat.commit(Command::CreateGroup { by, name: "tea".into() });
    chat.post(by, Target::Group(group), 10_100);
    for user in (4..600).map(UserId) {
        chat.register();
        chat.post(user, Target::User(user), 1);
    }
    chat.elect();
    chat.check(&mut postgres);
    chat.servers.clear();
    chat.commit(Command::DeleteGroup { group, by });
    (4..590).for_each(|user| chat.commit(Command::Unregister { user: UserId(user) }));
    chat.elect();
    chat.check(&mut postgres);
    postgres.rows("DROP SCHEMA ovid_chat CASCADE");
    chat.check(&mut postgres);

    // The restored chat first has fewer records than the archive. Later it has more, and reuses old sequence
    // numbers for different messages.
    for (seed, messages) in [(1, 2), (2, 20)] {
        for (from, messages) in [(by, 5), (UserId(2), messages)] {
            let mut chat = Chat { rng: Rng::new(from.0), ..Chat::new(&postgres, seed) };
            chat.post(from, Target::User(UserId(3)), messages);
            chat.elect();
            chat.check(&mut postgres);
        }
    }
    let retired = "SELECT count(*) FROM messages JOIN logs ON log = id WHERE retired_at IS NOT NULL";
    assert_eq!(postgres.rows(retired), ["10"]);
}
