//! A sharded chat: one chat on several replicated logs.
//!
//! **Problem.** A conversation's messages should pass through, and be stored in, only one shard's log.
//! Clients must still see a single chat with the same guarantees as an unsharded one.
//!
//! **State.** Each shard is a replicated log, whose replicas are called *members* ([`Member`]). The first
//! shard is also the *directory*: it is the authority on users, names, conversations and group membership,
//! which all depend on each other. Every other shard holds a *copy* of the directory's entry for each
//! conversation assigned to that shard, together with the conversation's messages and read marks. Clients
//! connect to a *front* ([`ShardFront`]), which stores nothing. It is an ordinary
//! [`Messenger`](super::Messenger) running on a *view*: the merged state of all shards, without the messages.
//!
//! **Messages.** Fronts send requests and members reply ([`wire`]); shards never talk to each other. A front
//! proposes records, fetches applied records, and reads messages. Any front that sees a copy lagging behind
//! the directory updates that copy.
//!
//! **Invariants.**
//! - A change to a group is acknowledged only once the group's copy has it.
//! - A client instance's message numbers are consumed in order, each in one shard. If a message goes to a
//!   different shard than the previous message, the front first waits for the outcome of all earlier messages
//!   ([`router`]).
//! - A retransmitted message goes to the same shard as the original. If the recipient's name has meanwhile
//!   passed to a new user, the front waits until the old conversation is closed in its shard, and so learns
//!   whether the original was accepted there.
//! - A log-in waits until the view has everything that any shard had committed when the log-in arrived.
//! - The directory's leader chooses one front to write the archive. The database fences off any other writer.
//! - A front proposes records of feature level 2 only if the directory's log and all fronts support them,
//!   and those of level 3 only if the other shards' logs do too.
//! - The number of shards grows only after all new shards have responded to a front.

mod feed;
mod front;
mod member;
mod restore;
mod router;
mod wire;

pub(crate) use self::front::ShardFront;
pub(crate) use self::member::Member;
pub(crate) use self::wire::ShardMessage;
