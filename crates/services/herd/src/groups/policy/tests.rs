use proptest::prelude::*;

use super::*;
use crate::groups::group::{GroupSecret, Invitation};
use crate::groups::person::Identity;

const NOW: u64 = 1_000_000_000;

/// Five users. The first, Ann, is the founder of the groups.
fn people() -> [Identity; 5] {
    [1, 2, 3, 4, 5].map(|byte| Identity::of_seed([byte; 32]))
}

fn founded() -> GroupPolicy {
    GroupPolicy::new(GroupRef::founded("mercury", people()[0].id()).expect("a name"))
}

/// A private group whose only member is its founder.
fn private() -> GroupPolicy {
    let [ann, ..] = people();
    let mut policy =
        GroupPolicy::new(GroupRef::private("mercury", ann.id(), GroupSecret([9; 32])).expect("a name"));
    let setting = policy.introduce(&ann, NOW, "ann", None).expect("the founder");
    assert!(policy.accept(setting, NOW).expect("genuine").is_news);
    policy
}

impl GroupPolicy {
    /// Makes a change and applies it locally.
    fn change_policy(&mut self, me: &Identity, now_ms: u64, change: PolicyChange) -> Vec<Change> {
        let settings = self.set(me, now_ms, change).expect("allowed");
        settings.into_iter().flat_map(|setting| self.accept(setting, now_ms).expect("genuine").list).collect()
    }

    fn invite(&mut self, me: &Identity, seed: u8) -> Invitation {
        let seed = GroupSecret([seed; 32]);
        let key = Identity::of_seed(seed.0).id();
        self.change_policy(me, NOW, PolicyChange::Invitation { key, is_open: true });
        Invitation::new(&self.group, seed, Vec::new()).expect("a private group")
    }

    fn join(&mut self, me: &Identity, nick: &str, invitation: &Invitation) -> Changes {
        let setting = self.introduce(me, NOW, nick, Some(invitation)).expect("an invitation");
        self.accept(setting, NOW).expect("genuine")
    }

    fn nicks(&self) -> Vec<&str> {
        let mut nicks: Vec<_> = self.members().values().map(|member| member.nick.as_str()).collect();
        nicks.sort_unstable();
        nicks
    }

    /// Exchanges the settings of two followers and asserts that they converge.
    fn exchange(&mut self, other: &mut Self) {
        other.merge(self.all_settings().cloned().collect::<Vec<_>>(), NOW);
        self.merge(other.all_settings().cloned().collect::<Vec<_>>(), NOW);
        assert_eq!(self.fingerprint(), other.fingerprint());
        assert_eq!((self.members(), self.epoch()), (other.members(), other.epoch()));
    }
}

fn appoint(person: &Identity) -> PolicyChange {
    PolicyChange::Moderator { person: person.id(), yes: true }
}

fn remove(person: &Identity) -> PolicyChange {
    PolicyChange::Removed { person: person.id(), yes: true }
}

fn topic(text: &str) -> PolicyChange {
    PolicyChange::Topic(text.to_owned())
}

#[test]
fn nobody_moderates_an_open_group() {
    let [ann, ben, ..] = people();
    let mut policy = GroupPolicy::new("mercury".parse().expect("a name"));
    let why = policy.set(&ann, NOW, remove(&ben)).expect_err("an open group").to_string();
    assert_eq!(why, "nobody moderates an open group; create your own with `found`");
    let setting = Setting::new(policy.id, &ann, NOW, topic("mine"));
    assert_eq!(policy.accept(setting, NOW), Err(Refused::Unmoderated));
    assert!(policy.may_write(ben.id(), NOW));
}

#[test]
fn the_founder_appoints_moderators_who_set_everything_else() {
    let [ann, ben, eve, ..] = people();
    let mut policy = founded();
    assert_eq!(policy.set(&ben, NOW, remove(&eve)), Err(PolicyError::Moderator));
    assert_eq!(
        policy.change_policy(&ann, NOW, appoint(&ben)),
        [Change::Moderator { person: ben.id(), yes: true }]
    );
    assert_eq!((policy.role(ann.id()), policy.role(ben.id())), (Role::Founder, Role::Moderator));
    assert_eq!(policy.set(&ben, NOW, appoint(&eve)), Err(PolicyError::Founder));
    assert_eq!(policy.set(&ben, NOW, remove(&ann)), Err(PolicyError::AgainstFounder));
    assert_eq!(policy.change_policy(&ben, NOW, topic("planets")), [Change::Topic("planets".to_owned())]);

    policy.change_policy(&ben, NOW, PolicyChange::Muted { person: eve.id(), until_ms: NOW + 10 });
    assert!(!policy.may_write(eve.id(), NOW) && policy.may_write(eve.id(), NOW + 10));
    assert_eq!(
        policy.change_policy(&ben, NOW, remove(&eve)),
        [Change::Removed { person: eve.id(), yes: true }]
    );
    assert!(policy.is_removed(eve.id()) && !policy.may_write(eve.id(), NOW + 10));
}

#[test]
fn dismissing_a_moderator_undoes_their_settings_except_removals() {
    let [ann, ben, eve, ..] = people();
    let mut policy = founded();
    policy.change_policy(&ann, NOW, topic("planets"));
    policy.change_policy(&ann, NOW, appoint(&ben));
    policy.change_policy(&ben, NOW, topic("ben is great"));
    policy.change_policy(&ben, NOW, remove(&eve));
    assert_eq!(policy.topic(), "ben is great");
    policy.change_policy(&ann, NOW, PolicyChange::Moderator { person: ben.id(), yes: false });
    assert!(policy.topic() == "planets" && policy.is_removed(eve.id()));
    // A false timestamp does not help the dismissed moderator.
    for time_ms in [1, NOW, NOW + AHEAD_MS_MAX] {
        let setting = Setting::new(policy.id, &ben, time_ms, topic("I am back"));
        assert!(!policy.accept(setting, NOW).expect("kept for a while").is_news);
    }
    assert_eq!(policy.topic(), "planets");
}

#[test]
fn forged_and_future_dated_settings_are_rejected() {
    let [ann, eve, ..] = people();
    let mut policy = founded();
    let ahead = Setting::new(policy.id, &ann, NOW + AHEAD_MS_MAX + 60_000, topic("later"));
    let refused = policy.accept(ahead, NOW).expect_err("too early");
    assert_eq!(refused.to_string(), "the timestamp is 6 minutes in the future");

    let elsewhere = Setting::new(GroupId([1; 32]), &ann, NOW, topic("of another group"));
    let by_eve = Setting { author: ann.id(), ..Setting::new(policy.id, &eve, NOW, topic("by ann")) };
    let long = Setting::new(policy.id, &ann, NOW, topic(&"a".repeat(TOPIC_BYTES_MAX + 1)));
    for setting in [elsewhere, by_eve, long] {
        assert_eq!(policy.accept(setting, NOW), Err(Refused::Forged));
    }
    assert_eq!((policy.topic(), policy.settings().count()), ("", 0));
}

#[test]
fn an_old_invitation_lets_nobody_in_after_a_removal() {
    let [ann, ben, eve, dan, _] = people();
    let mut policy = private();
    let invitation = policy.invite(&ann, 50);
    for (person, nick) in [(&ben, "ben"), (&eve, "eve")] {
        let changes = policy.join(person, nick, &invitation);
        assert_eq!(changes.list, [Change::Member { person: person.id(), yes: true }]);
    }
    let changes = policy.change_policy(&ann, NOW, remove(&eve));
    assert_eq!(changes, [Change::Removed { person: eve.id(), yes: true }], "no other user is affected");
    assert_eq!(policy.nicks(), ["ann", "ben"]);

    assert_eq!(policy.introduce(&eve, NOW, "eve", Some(&invitation)), Err(PolicyError::Removed));
    assert_eq!(policy.introduce(&dan, NOW, "eve again", Some(&invitation)), Err(PolicyError::Closed));
    // Eve's modified client skips the checks and backdates the setting.
    let ticket = Some(Ticket::new(policy.id, invitation.seed, dan.id()));
    let (person, box_key, nick) = (dan.id(), dan.box_key(), "dan".to_owned());
    let setting = Setting::new(policy.id, &dan, 1, PolicyChange::Member { person, box_key, nick, ticket });
    assert_eq!(policy.accept(setting, NOW), Ok(Changes::default()));
    assert_eq!(policy.role(dan.id()), Role::Outsider);

    let invitation = policy.invite(&ann, 51);
    policy.join(&dan, "dan", &invitation);
    assert_eq!(policy.nicks(), ["ann", "ben", "dan"]);
}

#[test]
fn followers_converge_if_a_member_rejoins_with_a_closed_invitation() {
    let [ann, ben, ..] = people();
    let mut here = private();
    let closed = here.invite(&ann, 1);
    let key = Identity::of_seed(closed.seed.0).id();
    here.change_policy(&ann, NOW, PolicyChange::Invitation { key, is_open: false });
    let open = here.invite(&ann, 2);
    here.join(&ben, "ben", &open);
    // Ben's node forgot the group when he left. Only one follower receives his new introduction.
    let new = GroupPolicy::new(here.group.clone());
    let again = new.introduce(&ben, NOW + 1, "ben", Some(&closed)).expect("it may be open");
    let mut there = here.clone();
    there.accept(again, NOW).expect("genuine");
    assert_ne!(here.fingerprint(), there.fingerprint());
    here.exchange(&mut there);
}

#[test]
fn a_ticket_is_not_transferable() {
    let [ann, ben, eve, ..] = people();
    let mut policy = private();
    let invitation = policy.invite(&ann, 50);
    let ticket = Some(Ticket::new(policy.id, invitation.seed, ben.id()));
    let (person, box_key, nick) = (eve.id(), eve.box_key(), "ben".to_owned());
    let setting = Setting::new(policy.id, &eve, NOW, PolicyChange::Member { person, box_key, nick, ticket });
    assert_eq!(policy.accept(setting, NOW), Err(Refused::Forged));
}

#[test]
fn members_stay_when_the_moderator_who_invited_them_is_dismissed() {
    let [ann, ben, eve, dan, _] = people();
    let mut policy = private();
    let invitation = policy.invite(&ann, 50);
    policy.join(&ben, "ben", &invitation);
    policy.change_policy(&ann, NOW, appoint(&ben));
    let invitation = policy.invite(&ben, 51);
    policy.join(&eve, "eve", &invitation);
    let (person, box_key, nick) = (dan.id(), dan.box_key(), "dan".to_owned());
    policy.change_policy(&ben, NOW, PolicyChange::Member { person, box_key, nick, ticket: None });

    let changes = policy.change_policy(&ann, NOW, PolicyChange::Moderator { person: ben.id(), yes: false });
    assert_eq!(changes, [Change::Moderator { person: ben.id(), yes: false }]);
    assert_eq!(policy.nicks(), ["ann", "ben", "dan", "eve"]);
    // A member who changes his nickname stays a member.
    let setting = policy.introduce(&ben, NOW + 1, "benedict", None).expect("a member");
    policy.accept(setting, NOW + 1).expect("genuine");
    assert_eq!(policy.nicks(), ["ann", "benedict", "dan", "eve"]);
}

#[test]
fn two_moderators_remove_two_users_concurrently() {
    let [ann, ben, eve, dan, fay] = people();
    let mut at_ann = private();
    let invitation = at_ann.invite(&ann, 50);
    for (person, nick) in [(&ben, "ben"), (&eve, "eve"), (&dan, "dan"), (&fay, "fay")] {
        at_ann.join(person, nick, &invitation);
    }
    at_ann.change_policy(&ann, NOW, appoint(&ben));
    let mut at_ben = at_ann.clone();
    at_ann.change_policy(&ann, NOW, remove(&eve));
    at_ben.change_policy(&ben, NOW, remove(&dan));
    assert_ne!(at_ann.epoch(), at_ben.epoch());
    at_ann.exchange(&mut at_ben);
    assert_eq!(at_ann.nicks(), ["ann", "ben", "fay"]);
}

#[test]
fn a_removed_user_can_be_added_again() {
    let [ann, ben, ..] = people();
    let mut policy = private();
    let invitation = policy.invite(&ann, 50);
    policy.join(&ben, "ben", &invitation);
    policy.change_policy(&ann, NOW, remove(&ben));
    let before = policy.epoch().clone();
    let (person, box_key, nick) = (ben.id(), ben.box_key(), "ben".to_owned());
    policy.change_policy(&ann, NOW, PolicyChange::Member { person, box_key, nick, ticket: None });
    assert_eq!(policy.nicks(), ["ann", "ben"]);
    policy.change_policy(&ann, NOW, remove(&ben));
    assert_ne!(policy.epoch(), &before, "Ben may know a key from the earlier epoch");
}

#[test]
fn a_setting_waits_until_its_author_is_authorized() {
    let [ann, ben, ..] = people();
    let mut source = founded();
    source.change_policy(&ann, NOW, appoint(&ben));
    source.change_policy(&ben, NOW, topic("planets"));
    let settings: Vec<_> = source.settings().cloned().collect();
    let mut policy = founded();
    for (setting, is_news) in settings.into_iter().rev().zip([false, true]) {
        assert_eq!(policy.accept(setting, NOW).expect("genuine").is_news, is_news);
    }
    assert_eq!((policy.topic(), policy.fingerprint()), ("planets", source.fingerprint()));
}

#[test]
fn a_flood_evicts_only_its_authors_settings() {
    let [ann, ben, eve, ..] = people();
    let mut policy = founded();
    policy.change_policy(&ann, NOW, appoint(&ben));
    policy.change_policy(&ann, NOW, topic("planets"));
    let group = policy.id;
    let removals = |author: &Identity, count: u64| -> Vec<_> {
        let person = |number: u64| PersonId([number.to_be_bytes(); 4].concat().try_into().expect("32 bytes"));
        let change = |number| PolicyChange::Removed { person: person(number), yes: true };
        (0..count).map(|number| Setting::new(group, author, NOW - number, change(number))).collect()
    };
    let (by_ben, by_eve) = (removals(&ben, 1_100), removals(&eve, 150));
    let mut other = founded();
    other.merge(by_eve.iter().chain(by_ben.iter().rev()).cloned(), NOW);
    policy.merge(by_ben.into_iter().chain(by_eve), NOW);
    assert_eq!((policy.settings().count(), policy.settings.len()), (1_002, 1_002 + POOL_MAX));
    assert_eq!(policy.topic(), "planets");
    policy.exchange(&mut other);
}

#[test]
fn effective_settings_are_renewed_before_the_limit_evicts_them() {
    let [ann, ben, eve, ..] = people();
    let mut policy = founded();
    policy.change_policy(&ann, NOW, appoint(&eve));
    let group = policy.id;
    let limit = Register::Moderator(ben.id()).limit() as u64;
    let dismissals = (1..limit).map(|number| {
        let person = PersonId([u8::try_from(number).expect("a small limit"); 32]);
        Setting::new(group, &ann, NOW + number, PolicyChange::Moderator { person, yes: false })
    });
    policy.merge(dismissals.collect::<Vec<_>>(), NOW);
    let settings = policy.set(&ann, NOW + 1_000, appoint(&ben)).expect("room");
    assert_eq!(settings.len(), 2, "the oldest setting is renewed, and the new one is added");
    policy.merge(settings, NOW + 1_000);
    assert!([&ben, &eve].map(|person| policy.role(person.id())) == [Role::Moderator; 2]);
    assert_eq!(policy.settings().count() as u64, limit);
}

#[test]
fn only_a_resignation_keeps_a_leaver_from_returning_without_an_invitation() {
    let [ann, ben, ..] = people();
    // Version 0.7 writes only the farewell.
    for is_final in [false, true] {
        let mut policy = private();
        let invitation = policy.invite(&ann, 50);
        policy.join(&ben, "ben", &invitation);
        let mut unaware = policy.clone();
        policy.merge(policy.departure(&ben, NOW + 1).into_iter().skip(usize::from(!is_final)), NOW);
        assert_ne!(policy.epoch().tag, unaware.epoch().tag);
        assert_eq!(policy.epoch().removed, [Mark::of(ben.id())]);
        assert!(!policy.revocations().exceed(&unaware.revocations()), "limited invitations stay open");

        // A moderator who has not heard of the departure re-signs the membership.
        let request = unaware.introduce(&ben, NOW + 3, "ben", None).expect("a member");
        let key = Identity::of_seed([50; 32]).id();
        unaware.change_policy(&ann, NOW + 2, PolicyChange::Invitation { key, is_open: false });
        policy.exchange(&mut unaware);
        assert_eq!(policy.nicks(), ["ann"]);
        assert!(policy.could_write(ben.id(), NOW + 1));
        assert_eq!(policy.could_write(ben.id(), NOW + 2), !is_final);
        policy.accept(request, NOW).expect("genuine");
        assert_eq!(policy.has_left(ben.id()), is_final);
    }
}

/// A random change by a random user at a random follower.
fn step() -> impl Strategy<Value = (usize, usize, usize, u8, u64)> {
    (0..3_usize, 0..5_usize, 0..5_usize, 0..11_u8, 0..4_u64)
}

fn change(person: &Identity, kind: u8) -> PolicyChange {
    let id = person.id();
    match kind {
        0 | 1 => PolicyChange::Moderator { person: id, yes: kind == 0 },
        2 | 3 => PolicyChange::Removed { person: id, yes: kind == 2 },
        4 => PolicyChange::Muted { person: id, until_ms: FOR_GOOD },
        5 => topic(&id.mark()),
        6 | 7 => PolicyChange::Invitation { key: Identity::of_seed([50; 32]).id(), is_open: kind == 6 },
        _ => PolicyChange::Member { person: id, box_key: person.box_key(), nick: id.mark(), ticket: None },
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn followers_converge_on_the_same_policy_in_any_order(
        steps in prop::collection::vec(step(), 1..40),
        order in prop::collection::vec((any::<prop::sample::Index>(), any::<bool>()), 100),
    ) {
        let people = people();
        let mut followers = [private(), private(), private()];
        let invitation = Invitation::new(&followers[0].group, GroupSecret([50; 32]), Vec::new()).expect("private");
        let mut all: Vec<_> = followers[0].settings().cloned().collect();
        for (at, author, person, kind, later) in steps {
            let (policy, author, now) = (&mut followers[at], &people[author], NOW + later);
            let settings = if kind == 9 {
                policy.introduce(author, now, "new", Some(&invitation)).into_iter().collect()
            } else if kind == 10 {
                policy.departure(author, now)
            } else {
                policy.set(author, now, change(&people[person], kind)).unwrap_or_default()
            };
            policy.merge(settings.clone(), now);
            all.extend(settings);
        }
        // Deliver the settings one by one in random order, with some duplicates.
        for (follower, policy) in followers.iter_mut().enumerate() {
            let mut rest = all.clone();
            for (index, twice) in order.iter().cycle().skip(follower * 7) {
                if rest.is_empty() {
                    break;
                }
                let setting = rest.swap_remove(index.index(rest.len()));
                if *twice {
                    rest.push(setting.clone());
                }
                policy.accept(setting, NOW).expect("genuine");
            }
        }
        let [one, other, third] = &followers;
        for policy in [other, third] {
            prop_assert_eq!(one.fingerprint(), policy.fingerprint());
            prop_assert_eq!((one.members(), one.epoch()), (policy.members(), policy.epoch()));
            prop_assert_eq!(one.topic(), policy.topic());
            for person in &people {
                prop_assert_eq!(one.role(person.id()), policy.role(person.id()));
                prop_assert_eq!(one.may_write(person.id(), NOW), policy.may_write(person.id(), NOW));
            }
        }
    }
}
