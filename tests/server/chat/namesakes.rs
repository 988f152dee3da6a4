//! Tests clusters that have each registered the same name before they were joined.

use ovid_chat::proto::{ErrorCode, user};
use serde_json::json;

use super::client::{Client, Received, post, refusal, texts, user_route};
use super::nodes::Nodes;
use crate::support::{wait_for, wait_until};

#[test]
fn a_message_reaches_only_the_account_that_it_was_written_to() {
    let [mut east, mut west, mut north] = ["east", "west", "north"].map(|tag| Nodes::new(tag, 1));
    let (east_at, west_at, north_at) = (east.at(0), west.at(0), north.at(0));
    east.start(0);
    west.start(0);
    for (at, name) in [(&east_at, "bob"), (&east_at, "cat"), (&west_at, "bob")] {
        Client::log_in(at, name, &[]);
    }
    let mut ann = Client::log_in(&west_at, "ann", &[]);
    ann.post_all("bob", [1]);

    east.kill(0);
    east.set_more(json!({"clusters": {"west": [west_at]}}));
    east.start(0);
    let mut namesake = Client::log_in(&east_at, "bob", &[]);
    // The east subscribes for cat after bob, so her message arrives after any that bob could get.
    let mut cat = Client::log_in(&east_at, "cat", &[]);
    Client::log_in_as_guest(&west_at, "cat");
    ann.post_all("cat", [2]);
    cat.receive_upto(&mut Received::default(), 1);
    assert_eq!(namesake.unread(), 0);

    // A third cluster does not guess which bob is meant, and does not register the name once more.
    north.set_more(json!({"clusters": {"east": [east_at], "west": [west_at]}}));
    north.start(0);
    Client::log_in_as_guest(&north_at, "ann");
    let mut cat = Client::log_in_as_guest(&north_at, "cat");
    let refused = |client: &mut Client, route: &_| {
        wait_for("a definite answer", || {
            let code = refusal(&client.ask(Clone::clone(route)).expect("the server is running"));
            (!matches!(code, Some(ErrorCode::Busy | ErrorCode::Unknown))).then_some(code)
        })
    };
    let register = user_route("bob", user::Action::Register, Vec::new());
    let mut stranger = Client::connect(&north_at).expect("it listens");
    assert_eq!(refused(&mut stranger, &register), Some(ErrorCode::NameTaken));
    assert_eq!(refused(&mut cat, &post("bob", 1)), Some(ErrorCode::NotFound));
    wait_until("the operator is told", || north.log_of(0).contains("write to bob@TAG"));
    cat.post_all("bob@west", [2]);
    assert_eq!(refused(&mut cat, &post("bob@east", 3)), Some(ErrorCode::NotFound));
    let mut received = Received::default();
    Client::log_in(&west_at, "bob", &[]).receive_upto(&mut received, 2);
    assert_eq!(received.texts(), texts([1, 2]));
    assert_eq!(namesake.unread(), 0);
}
