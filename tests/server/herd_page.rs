//! Tests Herd's web page as two friends use it.

use std::process::Stdio;

use crate::server::chat_page::{press, see, submit};
use crate::support::browser::browser;
use crate::support::{Run, connect, free_ports, localhost, ovid, temp_dir};

#[test]
fn a_newcomer_founds_a_private_group_invites_a_friend_and_sees_the_delivery() {
    let Some(mut page) = browser() else { return };
    let (folder, links, pages) = (temp_dir(), free_ports(2).0, free_ports(2).1);
    let start = |number: u16, nick: &str| {
        let [link, first, http] =
            [links + number, links, pages + number].map(|port| localhost(port).to_string());
        let mut command =
            ovid(&["herd", "serve", "--nick", nick, "--listen", &link, "--http", &http, "--irc", "none"]);
        command.arg("--data").arg(folder.path().join(nick)).stdout(Stdio::null());
        let node = command.args(if number == 0 { vec![] } else { vec!["--join", &first] }).start();
        connect(localhost(pages + number));
        node
    };
    let address = |number: u16| format!("http://{}/", localhost(pages + number));

    let _ann = start(0, "ann");
    page.open_address(&address(0));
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

    let bob = start(1, "bob");
    see(&mut page, "#node.good", "connected");
    page.open_address(&address(1));
    see(&mut page, "#own", "bob");
    submit(&mut page, "#open-name", invitation.as_str().expect("text"));
    see(&mut page, "#members", "founder");
    see(&mut page, "#access", "Private");

    page.open_address(&address(0));
    press(&mut page, "#conversations a[href$=family]");
    see(&mut page, "#members", "bob");
    submit(&mut page, "#text", "one");
    see(&mut page, "#messages .delivery", "Delivered");
    drop(bob);
    submit(&mut page, "#text", "two");
    see(&mut page, "#messages li:last-child .delivery:not(.delivered)", " ");
    let _bob = start(1, "bob");
    see(&mut page, "#messages li:last-child .delivery", "Delivered");
    assert_eq!(page.problems(), Vec::<serde_json::Value>::new());
}
