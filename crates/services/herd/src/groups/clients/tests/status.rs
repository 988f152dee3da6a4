//! Tests what IRC clients learn about groups, connections and messages.

use ovid_agent::{Conn, Peer};

use super::Lab;

impl Lab {
    /// The `msgid` of each message that a client received since the last call.
    fn ids(&mut self, conn: Conn) -> Vec<String> {
        let lines = std::mem::take(self.received.get_mut(&conn).expect("a client"));
        let ids = lines.iter().filter_map(|line| line.split_once("msgid=")?.1.split([';', ' ']).next());
        ids.map(str::to_owned).collect()
    }

    /// The notices about delivery that a client received since the last call.
    fn deliveries(&mut self, conn: Conn) -> Vec<String> {
        let lines = self.lines(conn);
        lines.iter().filter_map(|line| Some(line.split_once(":Your messages to ")?.1.to_owned())).collect()
    }

    /// Founds a private group on node 0, and returns the IRC command that joins it.
    fn found_tea(&mut self) -> String {
        self.command(0, "found private tea");
        let answer: serde_json::Value = serde_json::from_str(&self.command(0, "invite tea")).expect("JSON");
        format!("JOIN #tea {}", answer["done"].as_str().expect("an invitation"))
    }

    fn restart(&mut self, node: u32) {
        let agent = self.make(Peer(node));
        self.world.restart(Peer(node), agent);
    }
}

#[test]
fn first_messages_of_two_conversations_have_different_ids_and_are_confirmed_separately() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    lab.say(ann, "PRIVMSG #mercury :to all\nPRIVMSG bob :to you");
    lab.run(60_000);
    let ids = lab.ids(bob);
    assert!(ids.len() == 2 && ids[0] != ids[1], "{ids:?}");
    lab.say(bob, &format!("CHATHISTORY AROUND #mercury msgid={} 2", ids[0]));
    assert_eq!(lab.ids(bob), ids[..1]);
    let lines = lab.ask(bob, &format!("CHATHISTORY AROUND #mercury msgid={} 2", ids[1]));
    assert!(lines[0].contains("no such message"), "{lines:?}");
    let (printed, _) = ids[0].rsplit_once('-').expect("a suffix");
    assert!(lab.command(1, "log mercury").contains(printed));
    lab.say(bob, &format!("CHATHISTORY AROUND #mercury msgid={printed} 2"));
    assert_eq!(lab.ids(bob), ids[..1], "the id that commands print is accepted too");
    lab.close(bob);
    let bob = lab.client(1, "bob");
    assert_eq!(lab.messages(bob), [""; 0]);
}

#[test]
fn a_client_learns_who_can_read_a_channel_when_it_joins() {
    let mut lab = Lab::new(1);
    let ann = lab.client(0, "ann");
    let lines = lab.ask(ann, "JOIN #town\nPRIVMSG herd :found private tea").concat();
    let other = lab.client(0, "ann");
    for lines in [lines, lab.lines(other).concat()] {
        assert!(lines.contains(" NOTICE #town :town is public"), "{lines}");
        assert!(lines.contains(" NOTICE #tea :tea is private"), "{lines}");
    }
}

#[test]
fn a_client_learns_when_its_node_loses_and_regains_its_connection() {
    let mut lab = Lab::new(2);
    let bob = lab.client(1, "bob");
    let mut states = vec![lab.lines(bob).pop()];
    lab.world.crash(Peer(0));
    lab.run(100_000);
    states.push(lab.lines(bob).pop());
    lab.restart(0);
    lab.run(60_000);
    states.push(lab.lines(bob).pop());
    let is_connected = |line: &Option<String>| line.as_ref().map(|line| !line.contains("not connected"));
    assert_eq!(
        states.iter().map(is_connected).collect::<Vec<_>>(),
        [true, false, true].map(Some),
        "{states:?}"
    );
}

#[test]
fn a_client_learns_that_a_message_is_waiting_then_held_then_delivered() {
    let mut lab = Lab::new(3);
    let (ann, bob) = (lab.client(1, "ann"), lab.client(2, "bob"));
    for client in [ann, bob] {
        lab.say(client, "JOIN #mercury");
    }
    lab.run(5_000);
    lab.say(ann, "PRIVMSG bob :one");
    lab.run(10_000);
    assert_eq!(lab.deliveries(ann), [""; 0], "a prompt delivery needs no notice");
    lab.world.crash(Peer(0));
    lab.world.crash(Peer(2));
    lab.say(ann, "PRIVMSG bob :two\nPRIVMSG bob :three");
    lab.run(5_000);
    assert_eq!(lab.deliveries(ann), ["bob: waiting"]);
    lab.world.crash(Peer(1));
    lab.restart(1);
    lab.run(5_000);
    let ann = lab.client(1, "ann");
    assert_eq!(lab.deliveries(ann), ["bob: waiting"], "also after a restart, and in a new client");
    for (node, notice) in [(0, "bob: held by a relay"), (2, "bob: delivered")] {
        lab.restart(node);
        lab.run(60_000);
        assert_eq!(lab.deliveries(ann), [notice]);
    }
}

#[test]
fn neither_a_message_nor_an_invitation_goes_to_a_stranger_with_a_friends_nickname() {
    let (mut lab, ann, stranger) = Lab::in_mercury();
    let (friend, join) = (lab.client(2, "bob"), lab.found_tea());
    lab.say(friend, &join);
    lab.run(5_000);
    for line in ["PRIVMSG bob :secret", "INVITE bob #tea"] {
        assert!(lab.ask(ann, line).concat().contains("several users are called bob"), "{line}");
    }
    assert_eq!(lab.messages(stranger), [""; 0]);
}

#[test]
fn the_holder_of_a_closed_invitation_appears_only_once_admitted() {
    let (mut lab, ann, bob) = Lab::in_mercury();
    let join = lab.found_tea();
    lab.command(0, "close tea");
    lab.say(bob, &join);
    lab.run(5_000);
    lab.say(ann, "NAMES #tea");
    let lines = lab.lines(ann).concat();
    assert!(lines.contains("~ann") && !lines.contains("bob"), "{lines}");
    lab.say(ann, "INVITE bob #tea");
    lab.run(5_000);
    lab.say(bob, "JOIN #tea");
    let lines = lab.lines(ann);
    assert!(lines.iter().any(|line| line.contains("bob") && line.contains("JOIN #tea")), "{lines:?}");
}
