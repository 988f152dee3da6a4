//! Runs correct nodes, and nodes with one injected bug each to prove that the checkers can fail.

use std::collections::BTreeSet;

use ovid_agent::sorted::SortedSet;
use ovid_agent::time::Time;
use ovid_agent::{Commands, Input, NetworkEvent, NoMessage, Outbox, Request, Taken};
use ovid_sim::tiers;

use super::*;
use crate::groups::node::NodeEvent;
use crate::sim::journal::Secret;
use crate::sim::machines::MachineEvent;

#[test]
fn correct_nodes_pass_all_checkers_under_all_faults() {
    // Five seeds are regression tests. With seed 127, a follower rejects a reply's predecessor and must keep
    // waiting for it. With seed 922, a restarted node must not show a message again. With seed 9, a message
    // that was written with a wrong clock must not be called held. With seeds 519 and 523, a wrong clock
    // must not make a node repeat or reorder messages.
    for seed in tiers::sample([1, 2, 9, 127, 519, 523, 922]) {
        let plan = Plan { seed, ..HerdScenario.default_plan() };
        assert_eq!(HerdScenario.run(&plan, None).violation, None, "{plan:?}");
    }
}

/// The injected bug, named after what the node fails to do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailsTo {
    /// Forgets everything on restart.
    Store,
    /// Swaps two consecutive messages.
    KeepTheOrder,
    /// After 30 s, ignores all data that arrives over connections.
    Listen,
    /// Sends direct messages to a public group.
    KeepSecrets,
    /// Sends private group messages to a public group.
    KeepToMembers,
    /// Sends private group messages to removed users.
    ShutOut,
    /// Undoes a moderator's removals when the moderator is dismissed.
    KeepRemovals,
    /// Follows the public group when its user has an invitation to a private group of that name.
    UseInvitations,
    /// Sends receipts for messages that it never shows.
    ShowMessages,
    /// Ignores requests for direct conversations.
    FollowCalls,
    /// After 30 s, ignores all timeouts. Only every second node has this bug.
    StayAwake,
    /// Deletes its mail at the relays when its user leaves a group.
    KeepMail,
}

struct Broken {
    herd: Herd,
    fails_to: FailsTo,
    peer: Peer,
    has_started: bool,
    is_asleep: bool,
}

impl HasHerd for Broken {
    fn herd(&self) -> &Herd {
        &self.herd
    }
}

impl Broken {
    fn new(herd: Herd, peer: Peer, journal: &Journal, fails_to: FailsTo) -> Self {
        let mut herd = watched(herd, peer, journal);
        if fails_to == FailsTo::KeepTheOrder {
            let (journal, mut first) = (Arc::clone(journal), None);
            herd.watch(move |event| {
                let event = Entry::Event(peer, event.clone());
                let is_message = matches!(event, Entry::Event(_, NodeEvent::Message { .. }));
                if is_message && first.is_none() {
                    first = Some(event);
                } else {
                    add(&journal, event);
                    first.take().into_iter().for_each(|event| add(&journal, event));
                }
            });
        }
        if fails_to == FailsTo::ShowMessages {
            herd.watch(|_| {});
        }
        Self { herd, fails_to, peer, has_started: false, is_asleep: false }
    }

    fn removed_from(&self, label: &str) -> Vec<PersonId> {
        let node = self.herd.node();
        let group = node.find_group(label).ok().and_then(|id| node.group(id));
        let people = (0..6).map(|person| Identity::of_seed(seed_of(person)).id());
        people.filter(|id| group.is_some_and(|group| group.follower().policy().is_removed(*id))).collect()
    }

    /// Passes a command to the node on behalf of the injected bug.
    fn command(&mut self, now: Time, line: &str, request: Request, out: &mut Outbox<NoMessage>) {
        let (line, taken) = (format!("{line}\n"), Taken::default());
        let commands = Commands::new(line.as_bytes(), true, request, &taken);
        self.herd.handle(now, Input::Commands { commands }, out);
    }
}

impl Agent for Broken {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        let is_late = now > Time::since_start(Duration::from_secs(30));
        match (self.fails_to, input) {
            (FailsTo::Store, Input::Committed { .. }) if !self.has_started => {}
            (FailsTo::Listen, Input::Outside(NetworkEvent::Bytes { .. } | NetworkEvent::Frames { .. }))
                if is_late => {}
            (FailsTo::StayAwake, Input::Timeout) if is_late && self.peer.0 % 2 == 1 => self.is_asleep = true,
            (FailsTo::KeepSecrets, Input::Commands { mut commands }) => {
                let line = String::from_utf8_lossy(commands.take().expect("one line")).into_owned();
                let text = line.strip_prefix("to ").and_then(|rest| rest.split_once(' '));
                let line = text.map_or(line.clone(), |(_, text)| format!("say mercury {text}"));
                self.command(now, &line, commands.will_answer(), out);
            }
            (
                FailsTo::KeepToMembers | FailsTo::KeepRemovals | FailsTo::UseInvitations,
                Input::Commands { mut commands },
            ) => {
                let line = String::from_utf8_lossy(commands.take().expect("one line")).into_owned();
                let line = match self.fails_to {
                    FailsTo::KeepToMembers => line.replace("say den ", "say mercury "),
                    FailsTo::UseInvitations => line.replace("follow den", "follow public den"),
                    _ if line.starts_with("dismiss ") => format!("{} revert", line.trim_end()),
                    _ => line,
                };
                self.command(now, &line, commands.will_answer(), out);
            }
            (FailsTo::ShutOut, Input::Commands { mut commands }) => {
                let line = String::from_utf8_lossy(commands.take().expect("one line")).into_owned();
                let text = line.strip_prefix("say den ").unwrap_or_default();
                for (number, person) in (0..).zip(self.removed_from("den")).filter(|_| !text.is_empty()) {
                    let request = Request { session: Session(u64::MAX - 1), number };
                    self.command(now, &format!("to {person} {text}"), request, out);
                }
                self.command(now, &line, commands.will_answer(), out);
            }
            (FailsTo::KeepMail, Input::Commands { commands }) => {
                let is_leaving = commands.peek().is_some_and(|line| line.starts_with(b"leave "));
                self.herd.handle(now, Input::Commands { commands }, out);
                if is_leaving {
                    self.herd.withdraw_mail(now);
                }
            }
            (FailsTo::FollowCalls, Input::Start) => {
                self.herd.handle(now, Input::Start, out);
                for person in 0..6 {
                    let key = Identity::of_seed(seed_of(person)).id();
                    let request = Request { session: Session(u64::MAX), number: u64::from(person) };
                    self.command(now, &format!("ignore {key}"), request, out);
                }
            }
            (_, input) => {
                self.has_started |= matches!(input, Input::Start);
                self.herd.handle(now, input, out);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.herd.deadline().filter(|_| !self.is_asleep)
    }
}

/// For each of four seeds, the checker that catches the bug, if any does. The runs are executed lazily.
fn caught(host: Host<Broken>, faults: &[Fault]) -> impl Iterator<Item = &'static str> {
    let violations = (1..=4).filter_map(move |seed| {
        let faults = faults.iter().copied().collect();
        let plan = Plan { seed, faults, steps: 200, ..HerdScenario.default_plan() };
        run_service(&mut People::new(&plan, host), &plan, None).violation
    });
    violations.map(|violation| violation.checker)
}

#[test]
fn a_node_that_forgets_what_it_has_stored_is_caught() {
    let mut caught =
        caught(|herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::Store), &[Fault::Crash]);
    assert!(caught.any(|checker| ["once", "kept"].contains(&checker)));
}

#[test]
fn a_node_that_shows_messages_out_of_order_is_caught() {
    let mut caught =
        caught(|herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::KeepTheOrder), &[]);
    assert_eq!(caught.next(), Some("order"));
}

#[test]
fn a_node_that_ignores_incoming_data_is_caught() {
    let mut caught = caught(|herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::Listen), &[]);
    assert_eq!(caught.next(), Some("kept"));
}

#[test]
fn a_node_that_leaks_direct_messages_is_caught() {
    let mut caught =
        caught(|herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::KeepSecrets), &[]);
    assert_eq!(caught.next(), Some("for whom"));
}

#[test]
fn a_node_that_leaks_private_group_messages_is_caught() {
    for fails_to in [FailsTo::KeepToMembers, FailsTo::ShutOut] {
        let host: Host<Broken> = match fails_to {
            FailsTo::ShutOut => |herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::ShutOut),
            _ => |herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::KeepToMembers),
        };
        assert_eq!(caught(host, &[]).next(), Some("members"), "{fails_to:?}");
    }
}

/// Sends a command, runs for 10 s and returns the response.
fn done(world: &mut World<Herd>, peer: u32, line: &str) -> String {
    world.command(Peer(peer), Session(0), line);
    let end = world.now() + Duration::from_secs(10);
    world.run_until(end);
    let answer = world.happened().answers.last().map(|answer| serde_json::from_str(&answer.line));
    let Some(Ok(Answer::Done(text))) = answer else { panic!("{line:?} fails") };
    world.forget_happened();
    text
}

/// Ben is removed from a private group and readmitted. Since the nodes behave correctly, the test provokes
/// violations by giving the checker a false record of the removals.
#[test]
fn the_members_checker_detects_too_much_and_too_little_access() {
    let plan = Plan { servers: 2, faults: BTreeSet::new(), ..HerdScenario.default_plan() };
    let mut people = People::new(&plan, watched);
    let mut world = World::new(people.settings(&plan));
    people.build(&mut world, &plan);
    let (ann, ben) = (people.ids[0], people.ids[1]);
    done(&mut world, 0, "found private den");
    let invitation = done(&mut world, 0, "invite den");
    done(&mut world, 1, &format!("follow {invitation}"));
    for line in ["say den before".to_owned(), format!("remove den {ben}"), "say den meanwhile".to_owned()] {
        done(&mut world, 0, &line);
    }
    done(&mut world, 0, &format!("readmit den {ben}"));
    let invitation = done(&mut world, 0, "invite den");
    done(&mut world, 1, &format!("follow {invitation}"));

    let group =
        world.agent(Peer(0)).and_then(|herd| herd.node().find_group("den").ok()).expect("it is there");
    let check = |removed: [&[PersonId]; 2]| {
        let journal = Journal::default();
        for (text, removed) in ["before", "meanwhile"].into_iter().zip(removed) {
            let (text, removed) = (text.to_owned(), Some(removed.iter().copied().collect()));
            let members = SortedSet::from([ben]);
            add(&journal, Entry::Secret(Secret { text, group, author: ann, members, removed }));
        }
        let mut checker = Members::new(journal, people.ids.clone());
        checker.check(&world).and_then(|()| checker.settled(&world)).err().unwrap_or_default()
    };
    assert_eq!(check([&[], &[ben]]), "");
    let too_little = check([&[], &[]]);
    assert!(too_little.starts_with("node 1 cannot read") && too_little.contains("meanwhile"), "{too_little}");
    assert!(check([&[ben], &[ben]]).ends_with("after its removal or departure"));
}

#[test]
fn a_node_that_ignores_conversation_requests_is_caught() {
    let mut caught =
        caught(|herd, peer, journal| Broken::new(herd, peer, journal, FailsTo::FollowCalls), &[]);
    assert_eq!(caught.next(), Some("called"));
}

#[test]
fn nodes_that_stop_announcing_their_presence_are_caught() {
    let script = [&[(0, "follow mercury"), (1, "follow mercury")][..], &[(0, "status"); 40]].concat();
    assert_eq!(scripted(watched, &script), None);
    let host = |herd, peer, journal: &Journal| Broken::new(herd, peer, journal, FailsTo::StayAwake);
    assert_eq!(scripted(host, &script), Some("agree"));
}

/// Runs a script on three nodes, with 3 s between commands, and returns the first checker that fails. In a
/// command, `INVITATION` stands for the latest invitation. `OFFLINE` and `ONLINE` cut and restore a node's
/// links.
fn scripted<A: HasHerd + 'static>(host: Host<A>, script: &[(u32, &str)]) -> Option<&'static str> {
    let plan = Plan { servers: 3, faults: BTreeSet::new(), ..HerdScenario.default_plan() };
    let mut people = People::new(&plan, host);
    let mut world = World::new(people.settings(&plan));
    people.build(&mut world, &plan);
    let mut checkers = people.checkers();
    for (step, (peer, line)) in (0..).zip(script) {
        let line = line.replace("INVITATION", people.invitations.last().map_or("", String::as_str));
        match &*line {
            "OFFLINE" => people.handle_machine(&mut world, Peer(*peer), MachineEvent::Offline),
            "ONLINE" => people.handle_machine(&mut world, Peer(*peer), MachineEvent::Online),
            line => people.run(&mut world, Peer(*peer), step, line),
        }
        world.forget_happened();
        world.run_until(world.now() + Duration::from_secs(3));
        if let Some(failed) = checkers.iter_mut().find_map(|it| it.check(&world).err().map(|_| it.name())) {
            return Some(failed);
        }
        world.forget_happened();
    }
    checkers.iter_mut().find_map(|checker| checker.settled(&world).err().map(|_| checker.name()))
}

const DEN_OF_THREE: [(u32, &str); 4] =
    [(0, "found private den"), (0, "invite den"), (1, "follow INVITATION"), (2, "follow INVITATION")];

#[test]
fn a_node_that_undoes_the_removals_of_a_dismissed_moderator_is_caught() {
    let moderation = [(0, "moderator den n1"), (1, "remove den n2"), (0, "dismiss den n1")];
    let script = [&DEN_OF_THREE[..], &moderation].concat();
    assert_eq!(scripted(watched, &script), None);
    let host = |herd, peer, journal: &Journal| Broken::new(herd, peer, journal, FailsTo::KeepRemovals);
    assert_eq!(scripted(host, &script), Some("revoked"));
}

#[test]
fn a_node_that_follows_a_public_group_despite_an_invitation_is_caught() {
    let say = format!("say den {}", Privacy::group_text(1));
    let script = [
        (0, "follow mercury"),
        (1, "follow mercury"),
        (0, "found private den"),
        (0, "invite den"),
        (0, "to n1 INVITATION"),
        (1, "follow den"),
        (1, say.as_str()),
    ];
    assert_eq!(scripted(watched, &script), None);
    let host = |herd, peer, journal: &Journal| Broken::new(herd, peer, journal, FailsTo::UseInvitations);
    assert_eq!(scripted(host, &script), Some("for whom"));
}

#[test]
fn a_node_that_confirms_messages_without_showing_them_is_caught() {
    let script = [&DEN_OF_THREE[..], &[(1, "to n2 hello")]].concat();
    let host = |herd, peer, journal: &Journal| Broken::new(herd, peer, journal, FailsTo::ShowMessages);
    assert_eq!(scripted(host, &script), Some("delivered"));
}

#[test]
fn a_node_that_withdraws_a_held_message_or_a_removal_is_caught() {
    let den = [(1, "found private den"), (1, "invite den"), (2, "follow INVITATION"), (2, "to n1 question")];
    let remove = format!("remove den {}", Identity::of_seed(seed_of(0)).id());
    for (write, leave) in [("to n2 answer", "leave n2"), (&remove, "leave den")] {
        // Stay offline until the connections have timed out, or they would deliver the mail later.
        let (before, after) = ([(2, "OFFLINE")], [(1, write), (1, "status"), (1, leave), (2, "ONLINE")]);
        let wait = [(0, "status"); 15];
        let script = [&den[..], &before, &wait, &after, &wait].concat();
        assert_eq!(scripted(watched, &script), None, "{write}");
        let host = |herd, peer, journal: &Journal| Broken::new(herd, peer, journal, FailsTo::KeepMail);
        assert_eq!(scripted(host, &script), Some("held"), "{write}");
    }
}
