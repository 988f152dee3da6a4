//! One chat on several logs.
//!
//! **Problem.** The messages of a conversation go through the log of its shard only, and are stored only there. Clients
//! see one chat, with the same guarantees.
//!
//! **State.** Each shard is a log with its members ([`Member`]). The first one is also the *directory*: it decides on
//! users, names, conversations and their members, which all depend on each other. Every other shard has a *copy* of its own
//! conversations, with their messages and read marks. Clients connect to a [`ShardFront`], which stores nothing. It is an
//! ordinary [`Messenger`](super::Messenger) on a *view*: the state of all shards without the messages.
//!
//! **Messages.** Fronts ask and members answer ([`wire`]). Shards do not know each other. A front proposes records,
//! fetches those that were applied, and reads messages. Any front that sees a copy behind the directory updates it.
//!
//! **Invariants.**
//! - A change of a group is acknowledged only when the copy has it.
//! - A client instance's numbers are used up in order, each in one shard. Before a front sends a message to another shard
//!   than the one before, it waits for the outcome of all earlier ones ([`router`]).
//! - A repeated message goes to the same shard. If its receiver's name has a new owner, the front waits until the old
//!   conversation is closed in its shard, and so knows whether the message was accepted there.
//! - A log-in waits until the view has everything that any shard had committed before.
//! - The leader of the directory chooses one front to write the archive. The database refuses any other writer.
//! - The number of shards grows only after all new ones have answered.

mod feed;
mod front;
mod member;
mod restore;
mod router;
mod wire;

pub use self::front::ShardFront;
pub use self::member::Member;
pub use self::wire::ShardMessage;
