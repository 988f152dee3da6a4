use proptest::prelude::*;

use super::key::COPIES_MAX;
use super::*;
use crate::groups::group::{GroupSecret, Invitation};
use crate::groups::message::{Kind, TEXT_BYTES_MAX};
use crate::groups::policy::PolicyChange;

const NOW: u64 = 1_000_000_000;

/// A user's node and its view of the group.
#[derive(Clone)]
struct Node {
    me: Identity,
    policy: GroupPolicy,
    ring: Keyring,
    /// A counter that replaces random bytes.
    drawn: u64,
}

/// The history that all followers share.
type History = Vec<(PersonId, Bytes)>;

impl Node {
    fn new(number: u8, group: &GroupRef) -> Self {
        let me = Identity::of_seed([number; 32]);
        let (policy, ring) = (GroupPolicy::new(group.clone()), Keyring::new(group.clone()));
        Self { me, policy, ring, drawn: u64::from(number) << 32 }
    }

    fn fresh(drawn: &mut u64) -> [u8; 32] {
        *drawn += 1;
        [drawn.to_be_bytes(); 4].concat().try_into().expect("32 bytes")
    }

    /// Writes a text and returns the number of key messages that preceded it.
    fn write(&mut self, text: &str, history: &mut History) -> usize {
        let content = Content { kind: Kind::Text, nick: "ann".to_owned(), text: text.to_owned() };
        let drawn = &mut self.drawn;
        let sealed = self.ring.seal(&self.me, &self.policy, &content, &mut || Self::fresh(drawn));
        let Sealed { keys, body } = sealed.expect("a member");
        let count = keys.len();
        history.extend(keys.into_iter().chain([body]).map(|body| (self.me.id(), body)));
        count
    }

    /// The texts that this user can read.
    fn read(&mut self, history: &History) -> Vec<String> {
        let opened = history.iter().map(|(author, body)| self.ring.open(&self.me, *author, body));
        let texts = opened.filter_map(|opened| match opened {
            Opened::Content(content) => Some(content.text),
            _ => None,
        });
        texts.collect()
    }

    /// Requests all keys from `other` and returns the number of new keys received.
    fn ask(&mut self, other: &mut Self) -> usize {
        let request =
            self.ring.request(&self.me, &[], Self::fresh(&mut self.drawn)).expect("a private group");
        let drawn = &mut other.drawn;
        let answers = other.ring.answer(&other.policy, &request, &mut || Self::fresh(drawn));
        answers.iter().map(|answer| self.ring.take_answer(&self.me, answer).len()).sum()
    }

    fn change_policy(&mut self, change: PolicyChange) {
        let settings = self.policy.set(&self.me, NOW, change).expect("allowed");
        self.policy.merge(settings, NOW);
    }

    fn remove(&mut self, other: &Self) {
        self.change_policy(PolicyChange::Removed { person: other.me.id(), yes: true });
    }

    fn hear_from(&mut self, other: &Self) {
        self.policy.merge(other.policy.settings().cloned().collect::<Vec<_>>(), NOW);
    }
}

fn group() -> GroupRef {
    let founder = Identity::of_seed([1; 32]).id();
    GroupRef::private("mercury", founder, GroupSecret([9; 32])).expect("a name")
}

/// A group that Ann has founded and the others have joined by invitation.
fn nodes<const COUNT: usize>() -> [Node; COUNT] {
    let mut nodes: [Node; COUNT] =
        std::array::from_fn(|index| Node::new(u8::try_from(index + 1).expect("few"), &group()));
    let entry = nodes[0].policy.introduce(&nodes[0].me, NOW, "ann", None).expect("the founder");
    nodes[0].policy.accept(entry, NOW).expect("genuine");
    let invitation = invite(&mut nodes[0], 50);
    let (ann, others) = nodes.split_first_mut().expect("ann");
    for node in &mut *others {
        join(node, ann, &invitation);
    }
    for node in others {
        node.hear_from(ann);
    }
    nodes
}

fn invite(node: &mut Node, seed: u8) -> Invitation {
    let seed = GroupSecret([seed; 32]);
    node.change_policy(PolicyChange::Invitation { key: Identity::of_seed(seed.0).id(), is_open: true });
    Invitation::new(&group(), seed, Vec::new()).expect("a private group")
}

fn join(newcomer: &mut Node, other: &mut Node, invitation: &Invitation) {
    newcomer.hear_from(other);
    let entry = newcomer.policy.introduce(&newcomer.me, NOW, "new", Some(invitation)).expect("open");
    newcomer.policy.accept(entry, NOW).expect("genuine");
    other.hear_from(newcomer);
}

#[test]
fn members_read_what_members_write_and_nobody_else_does() {
    let ([mut ann, mut ben], mut history) = (nodes(), History::new());
    assert_eq!(ann.write("hello", &mut history), 1);
    assert_eq!(ben.read(&history), ["hello"]);
    assert_eq!(ben.write("hello ann", &mut history), 0, "ben reuses ann's key");
    assert_eq!(ann.read(&history), ["hello", "hello ann"]);

    // Eve is not a member, but follows the group and even knows its salt.
    let mut eve = Node::new(7, &group());
    eve.hear_from(&ann);
    assert_eq!(eve.read(&history), [""; 0]);
    assert_eq!(eve.ask(&mut ann), 0);
    let content = Content { kind: Kind::Text, nick: "eve".to_owned(), text: "let me in".to_owned() };
    let refused = eve.ring.seal(&eve.me, &eve.policy, &content, &mut || [0; 32]);
    assert_eq!(refused, Err(SealError::Outsider));
}

#[test]
fn a_removed_member_cannot_read_new_messages() {
    let ([mut ann, mut ben, mut eve], mut history) = (nodes(), History::new());
    ann.write("eve is here", &mut history);
    assert_eq!(eve.read(&history), ["eve is here"]);
    ann.remove(&eve);
    // Ben does not know about the removal yet.
    ben.read(&history);
    assert_eq!(ben.write("is she?", &mut history), 0);
    ben.hear_from(&ann);
    assert_eq!(ben.write("she was", &mut history), 1);
    assert_eq!(ann.write("yes", &mut history), 1, "ann has not read ben's key yet");
    assert_eq!(ann.read(&history), ["eve is here", "is she?", "she was", "yes"]);
    assert_eq!(eve.read(&history), ["eve is here", "is she?"]);
    // No follower gives Eve the key, whether or not it knows about the removal.
    assert_eq!(eve.ask(&mut ben), 0);
    let mut dan = nodes::<4>()[3].clone();
    dan.ring = ben.ring.clone();
    assert!(dan.policy.members().contains_key(&eve.me.id()));
    assert_eq!(eve.ask(&mut dan), 0);
}

#[test]
fn a_key_created_by_a_removed_user_is_not_used() {
    let ([mut ann, mut ben, mut eve], mut history) = (nodes(), History::new());
    ann.remove(&eve);
    ben.hear_from(&ann);
    // Eve's modified client creates a key for the current epoch, with copies for all members.
    let key = GroupKey::new(group().id(), &eve.me, ann.policy.epoch().clone(), [66; 32]);
    let bodies = eve.ring.bodies_of(&key, &ann.policy, &mut || [67; 32]);
    eve.ring.keep(key);
    history.extend(bodies.into_iter().map(|body| (eve.me.id(), body)));
    ben.read(&history);
    assert_eq!((ben.ring.keys.len(), ben.write("secret", &mut history)), (1, 1));
    assert_eq!((eve.read(&history), ann.read(&history)), (vec![], vec!["secret".to_owned()]));
}

#[test]
fn two_moderators_remove_two_users_concurrently() {
    let ([mut ann, mut ben, mut eve, mut dan], mut history) = (nodes(), History::new());
    ann.change_policy(PolicyChange::Moderator { person: ben.me.id(), yes: true });
    ben.hear_from(&ann);
    ann.remove(&eve);
    ben.remove(&dan);
    ann.write("without eve", &mut history);
    ben.write("without dan", &mut history);
    assert_eq!(
        (eve.read(&history), dan.read(&history)),
        (vec!["without dan".to_owned()], vec!["without eve".to_owned()])
    );

    ann.hear_from(&ben);
    ben.hear_from(&ann);
    let before = history.len();
    ann.write("without both", &mut history);
    ben.read(&history);
    assert_eq!(ben.write("yes", &mut history), 0, "both have the same policy, so one key is enough");
    let history = history.split_off(before);
    assert_eq!((eve.read(&history), dan.read(&history)), (vec![], vec![]));
    assert_eq!(ann.read(&history), ["without both", "yes"]);
}

#[test]
fn a_newcomer_reads_the_history() {
    let ([mut ann, mut ben, eve], mut history) = (nodes(), History::new());
    ann.write("one", &mut history);
    ann.remove(&eve);
    ann.write("two", &mut history);
    ben.hear_from(&ann);
    ben.read(&history);
    let invitation = invite(&mut ann, 51);
    let mut fay = Node::new(8, &group());
    join(&mut fay, &mut ann, &invitation);
    let (author, body) = history.last().expect("a text");
    assert!(matches!(fay.ring.open(&fay.me, *author, body), Opened::Missing(_)));
    ben.hear_from(&ann);
    assert_eq!(fay.ask(&mut ben), 2, "any follower can supply the keys");
    assert_eq!(fay.read(&history), ["one", "two"]);
    assert_eq!(fay.write("three", &mut history), 0);
    assert_eq!(ben.read(&history), ["one", "two", "three"]);
}

#[test]
fn a_readmitted_user_cannot_read_messages_from_their_absence() {
    let ([mut ann, mut ben], mut history) = (nodes(), History::new());
    ann.write("with ben", &mut history);
    ann.remove(&ben);
    ann.write("without ben", &mut history);
    let (box_key, nick) = (ben.me.box_key(), "ben".to_owned());
    ann.change_policy(PolicyChange::Member { person: ben.me.id(), box_key, nick, ticket: None });
    ann.write("with ben again", &mut history);
    ben.hear_from(&ann);
    ben.ask(&mut ann);
    assert_eq!(ben.read(&history), ["with ben", "with ben again"]);
}

#[test]
fn forged_bodies_and_answers_change_nothing() {
    let ([mut ann, mut ben, eve], mut history) = (nodes(), History::new());
    ann.write("hello", &mut history);
    let [(_, key), (_, text)] = history.as_slice() else { panic!("a key and a text") };
    let mut ring = ben.ring.clone();
    assert_eq!(
        ring.open(&ben.me, eve.me.id(), key),
        Opened::Missing(ann.ring.keys[0].id),
        "eve passes off ann's key as her own"
    );
    ring.open(&ben.me, ann.me.id(), key);
    assert_eq!(ring.open(&ben.me, eve.me.id(), text), Opened::Damaged, "eve repeats ann's text as hers");

    // A key that falsely names Ann as its creator.
    let mut forged = GroupKey::new(group().id(), &eve.me, ann.policy.epoch().clone(), [66; 32]);
    forged.creator = ann.me.id();
    let mut liar = eve.clone();
    liar.ring.keep(forged);
    assert_eq!(ben.ask(&mut liar), 0);
    // A request that impersonates another user.
    let request = eve.ring.request(&eve.me, &[], [1; 32]).expect("a private group");
    let mut bytes = Envelope::of(&group()).expect("private").open(&request).expect("sealed").to_vec();
    bytes[..32].copy_from_slice(&ben.me.id().0);
    let request = Envelope::of(&group()).expect("private").seal(&bytes, [2; 32]);
    assert!(ann.ring.answer(&ann.policy, &request, &mut || [3; 32]).is_empty());
}

#[test]
fn a_large_group_gets_its_key_in_several_messages() {
    let [mut ann] = nodes();
    let explicit_memberships = (0..COPIES_MAX).flat_map(|number| {
        let member = Identity::of_seed([number.to_be_bytes(); 4].concat().try_into().expect("32 bytes"));
        let (person, box_key, nick) = (member.id(), member.box_key(), String::new());
        let change = PolicyChange::Member { person, box_key, nick, ticket: None };
        ann.policy.set(&ann.me, NOW, change).expect("room")
    });
    let explicit_memberships: Vec<_> = explicit_memberships.collect();
    ann.policy.merge(explicit_memberships, NOW);
    let (mut history, text) = (History::new(), "a".repeat(TEXT_BYTES_MAX));
    assert_eq!(ann.write(&text, &mut history), 2);
    assert!(history.iter().all(|(_, body)| body.len() <= BODY_BYTES_MAX));
}

#[test]
fn keys_are_kept_as_long_as_the_history_needs_them() {
    let ([mut ann, ben, eve], mut history) = (nodes(), History::new());
    ann.write("one", &mut history);
    ann.remove(&ben);
    ann.write("two", &mut history);
    ann.remove(&eve);
    ann.write("three", &mut history);
    let restored: Keyring = Reader::copying(&ann.ring.encoded()).read_all().expect("valid");
    assert_eq!(restored, ann.ring);
    ann.ring.keep_used(&ann.policy, history[2..4].iter().map(|(_, body)| body));
    assert_eq!(ann.ring.keys.len(), 2);
    assert_eq!(ann.read(&history[2..].to_vec()), ["two", "three"]);
}

#[test]
fn a_direct_conversation_needs_no_policy() {
    let [ann, ben] = [1, 2].map(|byte| Identity::of_seed([byte; 32]));
    let group = GroupRef::direct(&ann, ben.id(), ben.box_key()).expect("a key");
    let [mut ann, mut ben, mut eve] = [1, 2, 3].map(|number| Node::new(number, &group));
    let mut history = History::new();
    ann.write("hello", &mut history);
    ben.write("hello ann", &mut history);
    assert_eq!(
        (ann.read(&history), ben.read(&history)),
        (vec!["hello".into(), "hello ann".into()], ann.read(&history))
    );
    let content = Content { kind: Kind::Text, nick: "eve".to_owned(), text: "me, too".to_owned() };
    assert_eq!(eve.ring.seal(&eve.me, &eve.policy, &content, &mut || [0; 32]), Err(SealError::Outsider));
}

#[test]
fn open_groups_are_not_encrypted() {
    let [mut ann, mut ben] = [1, 2].map(|number| Node::new(number, &"mercury".parse().expect("a name")));
    let mut history = History::new();
    assert_eq!(ann.write("hello", &mut history), 0);
    assert_eq!(ben.read(&history), ["hello"]);
    assert_eq!(Content::read(&history[0].1).expect("plain").text, "hello");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// For any sequence of writes and removals, a user can read exactly the messages whose authors considered
    /// that user a member.
    #[test]
    fn members_read_everything_and_removed_users_read_nothing_new(steps in prop::collection::vec((0..5_usize, 0..8_u8), 1..20)) {
        let (mut nodes, mut history) = (nodes::<5>(), History::new());
        let mut readable = vec![Vec::new(); 5];
        for (number, (at, kind)) in steps.into_iter().enumerate() {
            let ann = nodes[0].clone();
            if kind == 0 && at > 0 {
                nodes[0].remove(&nodes[at].clone());
            } else if kind < 4 {
                nodes[at].hear_from(&ann);
                nodes[at].read(&history);
            } else if nodes[at].policy.role(nodes[at].me.id()) != Role::Outsider {
                let text = number.to_string();
                nodes[at].write(&text, &mut history);
                for reader in 0..5 {
                    if nodes[at].policy.role(nodes[reader].me.id()) != Role::Outsider {
                        readable[reader].push(text.clone());
                    }
                }
            }
        }
        for (node, readable) in nodes.iter_mut().zip(readable) {
            prop_assert_eq!(node.read(&history), readable);
        }
    }

    #[test]
    fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>, kind in 0..3_u8) {
        let [mut ann] = nodes();
        let author = ann.me.id();
        let body: Bytes = [vec![kind], bytes.clone()].concat().into();
        prop_assert!(!matches!(ann.ring.open(&ann.me, author, &body), Opened::Content(_)));
        let sealed = Envelope::of(&group()).expect("private").seal(&bytes, [1; 32]);
        let body: Bytes = [vec![1], sealed.to_vec()].concat().into();
        ann.ring.open(&ann.me, author, &body);
        prop_assert!(ann.ring.answer(&ann.policy, &sealed, &mut || [0; 32]).is_empty());
        prop_assert!(ann.ring.take_answer(&ann.me, &bytes).is_empty());
    }
}
