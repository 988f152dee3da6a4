//! Tests of access control in a sharded chat.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use ovid_agent::codec::Encoded as _;

use super::super::super::test_cluster::{PASSWORD, access, group_change, invitations_of, registration};
use super::*;
use crate::proto::{BLOCKED, Login};
use crate::service::{AccessCommand, CodeHash, Registration, UserId};

fn admin(host: &mut Host, front: u32, command: &AccessCommand) -> String {
    host.command(front, &format!("admin apply {}", BASE64_STANDARD.encode(command.encoded())))
        .unwrap_or_default()
}

#[test]
fn bans_and_the_registration_mode_hold_at_running_and_new_fronts() {
    let (mut host, [_, bob, cyd]) = chat("{}");
    assert_eq!(
        admin(&mut host, NEAR, &AccessCommand::Ban { user: UserId(2), is_banned: true }),
        "ok applied"
    );
    assert_eq!(
        admin(&mut host, FAR, &AccessCommand::SetRegistration { mode: Some(Registration::Closed) }),
        "ok applied"
    );
    assert_eq!([bob, cyd].map(|(_, conn)| host.closed.contains(&conn)), [true, false]);
    host.start_front(NEAR, 3);
    for front in [NEAR, FAR] {
        let client = host.connect(front);
        host.send(client, access("bob", PASSWORD, None));
        host.send(client, registration("dan", None));
        assert_eq!(host.codes(client), [ErrorCode::Forbidden; 2]);
    }
}

#[test]
fn an_invitation_reaches_another_front_and_is_accepted_there() {
    let mut host = Host::with(r#""accounts": {"group_invitations": true}"#);
    let (ann, bob) = (host.register(NEAR, "ann"), host.register(FAR, "bob"));
    host.done(ann, change(Action::Create, ""));
    host.done(ann, change(Action::Adduser, "bob"));
    host.done(ann, post_group("tea", "before"));
    assert_eq!(invitations_of(host.take(bob, 0)), ["tea by ann"]);
    host.start_front(FAR, 3);
    let (bob, _) = host.log_in(FAR, "bob");
    host.done(bob, change(Action::Adduser, ""));
    host.done(ann, post_group("tea", "after"));
    assert_eq!(host.texts(bob), ["after"]);
}

#[test]
fn a_block_refuses_new_messages_but_not_one_that_was_accepted_before() {
    let (mut host, [ann, bob, cyd]) = chat("{}");
    host.done(ann, post("bob", "first", Some(1)));
    let (again, _) = host.log_in(FAR, "ann");
    host.held.insert((ONE, FAR));
    host.done(ann, post("bob", "second", Some(2)));
    for client in [bob, cyd] {
        host.done(client, group_change(Action::Adduser, BLOCKED, "ann"));
    }
    // Retransmit message 2 through the front `FAR`, which does not yet know that it was accepted.
    host.send(again, post("bob", "second", Some(2)));
    host.release();
    host.send(again, post("bob", "third", Some(3)));
    host.send(again, post("cyd", "fourth", Some(4)));
    assert_eq!(host.codes(again), [ErrorCode::None, ErrorCode::Forbidden, ErrorCode::Forbidden]);
    assert_eq!(host.texts(bob), ["first", "second"]);
    host.done(again, post("ann", "fifth", Some(5)));
}

#[test]
fn no_new_kind_of_record_is_proposed_while_a_front_is_not_upgraded() {
    let mut host = Host::new("{}");
    host.old_front = Some(FAR);
    host.start_front(FAR, 3);
    host.start_front(NEAR, 3);
    let before = host.logs[&DIRECTORY].len();
    host.register(NEAR, "ann");
    assert_eq!(host.logs[&DIRECTORY][before], 2, "the format of a level 1 record");
    assert!(admin(&mut host, NEAR, &AccessCommand::Barrier).starts_with("error level"));
    host.old_front = None;
    host.start_front(FAR, 3);
    assert_eq!(admin(&mut host, NEAR, &AccessCommand::Barrier), "ok applied");
}

#[test]
fn a_restarted_front_learns_the_level_from_a_member_that_had_forgotten_the_other_front() {
    let mut host = Host::new("{}");
    host.held.insert((FAR, DIRECTORY));
    host.advance(32_000);
    host.release();
    host.start_front(NEAR, 3);
    host.advance(1000);
    assert_eq!(admin(&mut host, NEAR, &AccessCommand::Barrier), "ok applied");
}

#[test]
fn a_front_that_does_not_know_the_level_admits_nobody_without_using_up_their_code() {
    let mut host = Host::with(r#""accounts": {"registration": "invitation"}"#);
    let code = AccessCommand::AddCode { code: CodeHash::of(b"once"), uses: 1, lifetime_ms: u64::MAX };
    assert_eq!(admin(&mut host, NEAR, &code), "ok applied");
    let register = |host: &mut Host, front, name| {
        let (client, login) = (host.connect(front), Login { token: Some("once".into()), ..Login::default() });
        host.send(client, registration(name, Some(login)));
        host.codes(client)
    };
    host.old_front = Some(FAR);
    host.start_front(FAR, 3);
    assert_eq!(register(&mut host, FAR, "ann"), [ErrorCode::Forbidden]);
    assert_eq!(register(&mut host, NEAR, "ann"), [ErrorCode::None]);
}
