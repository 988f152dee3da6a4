//! A sharded chat: one chat on several replicated logs.
//!
//! **Problem.** A conversation's messages should pass through, and be stored in, only one shard's log.
//! Clients still see a single chat with the same guarantees.
//!
//! **State.** Each shard is a replicated log with its members ([`Member`]). The first shard is also the
//! *directory*: it is the authority on users, names, conversations and membership, which all depend on each
//! other. Every other shard holds a *copy* of the directory's entry for each of its conversations, together
//! with their messages and read marks. Clients connect to a [`ShardFront`], which stores nothing. It is an
//! ordinary [`Messenger`](super::Messenger) running on a *view*: the merged state of all shards, without the
//! messages.
//!
//! **Messages.** The `ShardFront`s (*fronts*) send requests and members reply ([`wire`]); shards never talk
//! to each other. A front proposes records, fetches applied records, and reads messages. Any front that sees
//! a copy lagging behind the directory updates it.
//!
//! **Invariants.**
//! - A change to a group is acknowledged only once the group's copy has it.
//! - A client instance's message numbers are consumed in order, each in one shard. Before a front sends a
//!   message to a different shard than the previous one, it waits for the outcome of all earlier messages
//!   ([`router`]).
//! - A retransmitted message goes to the same shard. If the recipient's name has a new owner, the front waits
//!   until the old conversation is closed in its shard, and so learns whether the message was accepted there.
//! - A log-in waits until the view has everything that any shard had committed before it.
//! - The directory's leader chooses one front to write the archive. The database fences off any other writer.
//! - The number of shards grows only after all new shards have responded to a front.

mod feed;
mod front;
mod member;
mod restore;
mod router;
mod wire;

pub use self::front::ShardFront;
pub use self::member::Member;
pub use self::wire::ShardMessage;
