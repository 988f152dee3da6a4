//! Tests the backup of a chat with real servers and a real store.

use serde_json::json;

use super::client::{Client, Received, texts};
use super::nodes::Nodes;
use crate::server::backups::moment;
use crate::server::backups::seaweed::Seaweed;
use crate::support::{Run, ovid, wait_until};

pub(crate) fn a_chat_is_restored_to_a_point_in_time(store: &Seaweed) {
    let mut nodes = Nodes::new("east", 3);
    nodes.set_more(json!({"backup": "s3://backups"}));
    nodes.variables = store.variables();
    nodes.start_all();
    let folder = nodes.data(0).ancestors().nth(2).expect("the folder of the nodes file").to_owned();
    let ovid =
        |words: &str| ovid(&[]).args(words.split(' ')).current_dir(&folder).envs(store.variables()).run();
    drop(Client::log_in(&nodes.at(1), "bob", &[]));
    let mut ann = Client::log_in(&nodes.at(0), "ann", &[]);
    wait_until("there is a backup", || ovid("backup list nodes.conf").is_ok());
    ann.post_all("bob", 1..=3);
    // A server that becomes the leader later timestamps each message with the time at which it learned of the
    // commit. Logging in to every server ensures that all have learned of it before `at`.
    for number in 0..3 {
        Client::log_in(&nodes.at(number), "bob", &[]);
    }
    let at = moment();
    ann.post_all("bob", 4..=6);
    let verify = format!("backup verify nodes.conf --at {at}");
    wait_until("it has that moment", || {
        let output = ovid(&verify);
        output.is_ok() && output.stdout.starts_with("east: ")
    });

    (0..3).for_each(|number| nodes.kill(number));
    std::fs::remove_dir_all(folder.join("data")).expect("removed");
    ovid(&format!("backup restore nodes.conf --data data --at {at}")).ok();
    nodes.start_all();
    Client::log_in(&nodes.at(2), "ann", &[]).post_all("bob", [4]);
    let (mut bob, mut received) = (Client::log_in(&nodes.at(2), "bob", &[]), Received::default());
    bob.receive_upto(&mut received, 4);
    assert_eq!(received.texts(), texts(1..=4));
    assert_eq!(bob.unread(), 4);
}

#[test]
fn a_copy_of_a_chat_finds_the_backup_under_the_group_tag_or_a_given_name() {
    let mut original = Nodes::new("east", 1);
    let backups = original.write().with_file_name("backups");
    original.set_more(json!({"backup": {"to": backups, "every_ms": 50}}));
    original.start_all();
    drop(Client::log_in(&original.at(0), "bob", &[]));
    wait_until("there is a backup", || ovid(&["backup", "list"]).arg(original.write()).run().is_ok());
    Client::log_in(&original.at(0), "ann", &[]).post_all("bob", 1..=3);
    let at = moment();
    Client::log_in(&original.at(0), "ann", &[]).post_all("bob", [4]);
    for (tag, flags) in [("east", &[][..]), ("copy", &["--log", "east"][..])] {
        let mut copy = Nodes::new(tag, 1);
        let run = |verb: &[&str]| {
            let mut command = ovid(&["backup"]);
            command.args(verb).arg(copy.write()).arg("--from").arg(&backups).args(flags);
            command.current_dir(copy.write().with_file_name("")).run()
        };
        wait_until("the backup has the messages", || {
            let output = run(&["verify", "--at", &at.to_string()]);
            output.is_ok() && output.stdout.starts_with("east: ")
        });
        run(&["restore", "--data", "data", "--at", &at.to_string()]).ok();
        copy.start_all();
        let mut received = Received::default();
        Client::log_in(&copy.at(0), "bob", &[]).receive_upto(&mut received, 3);
        assert_eq!(received.texts(), texts(1..=3));
    }
}
