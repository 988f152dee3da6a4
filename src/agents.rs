//! The agents that ovid provides, one folder or file each. Each is a pure state machine that changes only on an input.
//! No socket, clock, thread or file is used in this module.

#[cfg(feature = "full")]
pub mod bayou;
#[cfg(feature = "full")]
pub mod chain;
#[cfg(feature = "full")]
pub mod chat;
pub mod chatroom;
mod codec;
#[cfg(feature = "full")]
pub mod commit;
#[cfg(feature = "full")]
pub mod dht;
#[cfg(feature = "full")]
pub mod dummy;
pub mod front;
#[cfg(feature = "full")]
pub mod gossip;
#[cfg(feature = "full")]
pub mod herd;
#[cfg(feature = "full")]
pub mod herd_original;
#[cfg(feature = "full")]
pub mod irc;
#[cfg(feature = "full")]
pub mod jetstream;
#[cfg(feature = "full")]
pub mod kvs;
#[cfg(feature = "full")]
pub mod ledger;
#[cfg(feature = "full")]
pub mod messenger;
pub mod overlaid;
pub mod overlay;
#[cfg(feature = "full")]
pub mod paxos;
pub mod raft;
pub mod replicated;
pub mod shard;
#[cfg(feature = "full")]
pub mod tty;
#[cfg(feature = "full")]
mod values;
#[cfg(feature = "full")]
pub mod web_chat;

use self::front::{FRONT, Front};
use crate::agent::{Division, ErasedAgent, Mistake, Registry, Setup};

/// The type of a chat's servers, and those of the agents of a chat with shards, which people do not write.
pub(crate) const CHAT: &str = "messenger";
pub(crate) const CHAT_FRONT: &str = "messenger/front";
pub(crate) const CHAT_SHARD: &str = "messenger/shard";

/// Whether agents of these types can go on with each other's logs. The log of a chat becomes that of its first shard.
#[cfg(feature = "full")]
pub(crate) fn have_same_records(one: &str, other: &str) -> bool {
    one == other || [one, other].iter().all(|kind| [CHAT, CHAT_SHARD].contains(kind))
}

impl Registry {
    /// Makes an agent of the type `name`. Beside the registered types there is `<type>/front` for each type that can be divided.
    pub(crate) fn make_any(
        &self,
        name: &str,
        setup: &mut Setup<'_>,
    ) -> Option<Result<Box<dyn ErasedAgent>, Mistake>> {
        match self.front_of(name) {
            Some(division) => Some(Front::configure(setup, division).map(<dyn ErasedAgent>::of)),
            None => match self.division(name).filter(|_| setup.is_shard()) {
                Some(division) => Some((division.make)(setup)),
                None => self.make(name, setup).or_else(|| Self::parts().make(name, setup)),
            },
        }
    }

    /// Whether there is a type `name`, or it is that of a front.
    pub(crate) fn knows_any(&self, name: &str) -> bool {
        self.knows(name) || self.front_of(name).is_some() || Self::parts().knows(name)
    }

    /// The types that only the agents of services have.
    fn parts() -> Self {
        let parts = Self::empty();
        #[cfg(feature = "full")]
        let parts = parts
            .with::<messenger::shards::ShardFront>(CHAT_FRONT)
            .with::<messenger::shards::Member>(CHAT_SHARD);
        parts
    }

    fn front_of(&self, name: &str) -> Option<Division> {
        let kind = name.strip_suffix(FRONT).filter(|_| !self.knows(name))?;
        self.division(kind)
    }

    /// The built-in types of agents, one line each.
    #[cfg(not(feature = "full"))]
    pub fn builtin() -> Self {
        Self::empty()
    }

    /// The built-in types of agents, one line each.
    #[cfg(feature = "full")]
    pub fn builtin() -> Self {
        Self::empty()
            .with::<bayou::Server>("bayou")
            .with::<bayou::client::Client>("bayou-client")
            .with::<chain::Chain>("chain")
            .with::<chat::Chat>("talk-demo")
            .with_former_name("chat", "talk-demo")
            .with::<commit::Commit>("commit")
            .with::<dummy::Dummy>("dummy")
            .with::<gossip::Gossip>("gossip")
            .with::<herd::Herd>("herd")
            .with::<herd_original::HerdManager>("herd-manager")
            .with::<irc::IrcServer>("irc")
            .with::<kvs::Client>("client")
            .with::<kvs::Kvs>("kvs")
            .with::<ledger::Ledger>("ledger")
            .with::<messenger::Messenger>("messenger")
            .with::<paxos::Paxos>("paxos")
            .with::<tty::Tty>("tty")
    }
}
