//! Tests Herd's web page as two friends use it.

use std::process::Stdio;

use tempfile::TempDir;

use crate::server::chat_page::{lose_responses, press, see, see_sent, submit};
use crate::support::browser::{Browser, browser};
use crate::support::{Process, Run, connect, free_ports, localhost, ovid, temp_dir, wait_until};

/// The folders and ports of two nodes. The second joins the first.
struct Friends {
    folder: TempDir,
    links: u16,
    pages: u16,
}

impl Friends {
    fn new() -> Self {
        Self { folder: temp_dir(), links: free_ports(2).0, pages: free_ports(2).1 }
    }

    fn start(&self, number: u16, nick: &str) -> Process {
        let [link, first, http] =
            [self.links + number, self.links, self.pages + number].map(|port| localhost(port).to_string());
        let mut command =
            ovid(&["herd", "serve", "--nick", nick, "--listen", &link, "--http", &http, "--irc", "none"]);
        command.arg("--data").arg(self.folder.path().join(nick)).stdout(Stdio::null());
        let node = command.args(if number == 0 { vec![] } else { vec!["--join", &first] }).start();
        connect(localhost(self.pages + number));
        node
    }

    fn page(&self, number: u16) -> String {
        format!("http://{}/", localhost(self.pages + number))
    }

    /// Runs a subcommand of `ovid herd` on a node, and returns its output.
    fn run(&self, number: u16, words: &[&str]) -> String {
        let node = localhost(self.pages + number).to_string();
        ovid(&["herd"]).args(words).env("OVID_HERD", node).run().ok()
    }
}

#[test]
fn a_newcomer_founds_a_private_group_invites_a_friend_and_sees_the_delivery() {
    let Some(mut page) = browser() else { return };
    let friends = Friends::new();
    let ann = friends.start(0, "ann");
    page.open_address(&friends.page(0));
    see(&mut page, "#guide", "ovid herd --join");
    see(&mut page, "#node", "not connected");
    submit(&mut page, "#open-name", "#town");
    see(&mut page, "#access", "Public");
    press(&mut page, "#new-group");
    submit(&mut page, "#found-name", "family");
    see(&mut page, "#access", "Private");
    press(&mut page, "#new-invitation");
    see(&mut page, "#copy", "Copy");
    let invitation = page.evaluate("document.querySelector('#invitation-text').value");

    let bob = friends.start(1, "bob");
    see(&mut page, "#node.good", "connected");
    page.open_address(&friends.page(1));
    see(&mut page, "#own", "bob");
    submit(&mut page, "#open-name", invitation.as_str().expect("text"));
    see(&mut page, "#members", "founder");
    see(&mut page, "#access", "Private");

    page.open_address(&friends.page(0));
    press(&mut page, "#conversations a[href$=family]");
    see(&mut page, "#members", "bob");
    submit(&mut page, "#text", "one");
    see(&mut page, "#messages .delivery", "Delivered");
    drop(bob);
    submit(&mut page, "#text", "two");
    see(&mut page, "#messages li:last-child .delivery:not(.delivered)", " ");
    let _bob = friends.start(1, "bob");
    see(&mut page, "#messages li:last-child .delivery", "Delivered");
    assert_eq!(page.problems(), Vec::<serde_json::Value>::new());

    // A restarted node does not know the message's id, so the page must not send it again.
    lose_responses(&mut page);
    submit(&mut page, "#text", "three");
    see(&mut page, ".unconfirmed", "no connection");
    submit(&mut page, "#text", "four");
    drop(ann);
    see(&mut page, "#remark", "The chat is unreachable");
    page.evaluate("fetch = direct");
    let mut restarted = None;
    page.load_after(|_| restarted = Some(friends.start(0, "ann")));
    see_sent(&mut page, &["one", "two", "three", "four"]);
}

#[test]
fn a_founder_removes_a_member_while_disconnected_readmits_her_and_leaves() {
    let Some(mut page) = browser() else { return };
    let friends = Friends::new();
    let (eve, _ann) = (friends.start(0, "eve"), friends.start(1, "ann"));
    friends.run(1, &["found", "--private", "tea"]);
    page.open_address(&friends.page(1));
    press(&mut page, "#conversations a[href$=tea]");
    press(&mut page, "#new-invitation");
    see(&mut page, "#copy", "Copy");
    let invitation = page.evaluate("document.querySelector('#invitation-text').value");
    friends.run(0, &["follow", invitation.as_str().expect("text")]);
    see(&mut page, "#members", "eve");

    drop(eve);
    see(&mut page, "#node", "not connected");
    press(&mut page, "#members button[title='Remove eve']");
    press(&mut page, "#remark button");
    see(&mut page, "#remark", "the other members do not know of this yet");
    wait_until("eve and the closed invitation are gone", || {
        !page.text("#members").contains("eve")
            && page.evaluate("document.querySelector('#invitation').hidden") == true
    });

    let _eve = friends.start(0, "eve");
    submit(&mut page, "#invite-name", "eve");
    see(&mut page, "#remark", "You have invited eve");
    see(&mut page, "#members", "eve");
    submit(&mut page, "#text", "welcome back");
    wait_until("eve reads the group again", || friends.run(0, &["log", "tea"]).contains("welcome back"));

    press(&mut page, "#leave");
    see(&mut page, "#remark", "new invitation");
    press(&mut page, "#remark button");
    wait_until("the node has left the group", || !friends.run(1, &["groups"]).contains("tea"));
    wait_until("the page drops the group", || !page.text("#conversations").contains("tea"));
}

#[test]
fn the_page_shows_no_membership_that_has_ended() {
    let Some(mut page) = browser() else { return };
    let friends = Friends::new();
    let (_ann, eve) = (friends.start(0, "ann"), friends.start(1, "eve"));
    let [_, cake, _] = ["tea", "cake", "jam"].map(|group| {
        friends.run(0, &["found", "--private", group]);
        let invitation = friends.run(0, &["invite", group]).trim().to_owned();
        if group != "cake" {
            friends.run(1, &["follow", &invitation]);
            wait_until("eve has joined", || friends.run(0, &["members", group]).contains("eve"));
        }
        invitation
    });
    let is_gone = |page: &mut Browser, group: &str| {
        wait_until("the page drops the group", || {
            ["#conversations", "#others", "#name"].iter().all(|pane| !page.text(pane).contains(group))
        });
    };

    // Eve is removed while her node is down, and opens the page only after her node has heard of it.
    drop(eve);
    friends.run(0, &["tell", "remove", "tea", "eve"]);
    friends.run(0, &["tell", "remove", "cake", "eve"]);
    friends.run(0, &["tell", "readmit", "cake", "eve"]);
    let _eve = friends.start(1, "eve");
    wait_until("eve's node knows", || friends.run(1, &["tell", "about", "tea"]).contains("removed"));
    page.open_address(&format!("{}#%23tea", friends.page(1)));
    see(&mut page, "#remark", "ann has removed you from #tea");
    see(&mut page, "#conversations", "jam");
    is_gone(&mut page, "tea");

    // The removal has closed this invitation.
    submit(&mut page, "#open-name", &cake);
    see(&mut page, "#remark", "Your invitation to #cake is closed");
    is_gone(&mut page, "cake");
    assert!(friends.run(1, &["tell", "about", "cake"]).contains("Your invitation is closed"));
    submit(&mut page, "#open-name", friends.run(0, &["invite", "cake"]).trim());
    see(&mut page, "#name", "cake");
    see(&mut page, "#members", "founder");

    page.open_address(&friends.page(0));
    press(&mut page, "#conversations a[href$=jam]");
    see(&mut page, "#members", "eve");
    friends.run(1, &["leave", "jam"]);
    wait_until("the page drops the leaver", || !page.text("#members").contains("eve"));
    assert!(!friends.run(0, &["members", "jam"]).contains("eve"));
}
