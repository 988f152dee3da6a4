//! Channel modes and user modes in the in-memory IRC server.

use std::sync::Arc;

use ovid_agent::Conn;

use super::{Channel, Network, Status};
use crate::service::{Event, Events, ModeChange, Moment};
use crate::wire::fold;

/// The list modes (bans, ban exceptions and invite exceptions), each with two numeric reply codes: one for a
/// list entry and one for the end of the list.
const LISTS: [(char, u16, u16); 3] = [('b', 367, 368), ('e', 348, 349), ('I', 346, 347)];
const LIST_MAX: usize = 100;
const KEY_BYTES_MAX: usize = 32;

impl Network {
    pub(super) fn change_modes(
        &mut self,
        at: Moment,
        client: Conn,
        name: &str,
        changes: Vec<ModeChange>,
        events: &mut Events,
    ) {
        let Some(by) = self.person(client) else { return };
        // Viewing a list needs no privileges.
        let (shown, changes): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| {
            change.value.is_none() && LISTS.iter().any(|(letter, ..)| *letter == change.letter)
        });
        if let Some(channel) = self.channels.get(&fold(name)) {
            for change in shown {
                channel.show_list(change.letter, events);
            }
        }
        if changes.is_empty() || self.channel_if_operator(client, name, events).is_none() {
            return;
        }
        let mut done: Vec<ModeChange> = Vec::new();
        for change in changes {
            let member = change.value.as_deref().map(|nick| (self.conn_of(nick), nick.to_owned()));
            let Some(channel) = self.channels.get_mut(&fold(name)) else { return };
            let accepted = match change.letter {
                'o' | 'v' => channel.change_member(&change, member, events),
                'b' | 'e' | 'I' => channel.change_list(change, &by.nick, at.unix_ms),
                'k' | 'l' => channel.change_value(change, events),
                _ => channel.change_flag(change),
            };
            done.extend(accepted);
        }
        let Some(channel) = self.channels.get(&fold(name)).filter(|_| !done.is_empty()) else { return };
        let event = Event::Modes { by, target: Arc::clone(&channel.name), changes: words(&done) };
        events.send(channel.members.keys().copied().collect::<Vec<_>>(), event);
    }

    pub(super) fn change_user_modes(&mut self, client: Conn, changes: &[ModeChange], events: &mut Events) {
        let mut done = Vec::new();
        for change in changes {
            let Some(user) = self.users.get_mut(&client) else { return };
            let is_set = match change.letter {
                'B' => std::mem::replace(&mut Arc::make_mut(&mut user.person).is_bot, change.set),
                _ => std::mem::replace(&mut user.is_invisible, change.set),
            };
            if is_set != change.set {
                done.push(change.clone());
            }
        }
        if let Some(by) = self.person(client).filter(|_| !done.is_empty()) {
            let event = Event::Modes { target: Arc::clone(&by.nick), by, changes: words(&done) };
            events.reply(event);
        }
    }
}

impl Channel {
    fn show_list(&self, letter: char, events: &mut Events) {
        let Some((_, code, end)) = LISTS.iter().find(|(list, ..)| *list == letter) else { return };
        for (mask, by, at_ms) in self.lists.get(&letter).into_iter().flatten() {
            let about = [&*self.name, mask, by, &(at_ms / 1000).to_string()].map(str::to_owned).to_vec();
            events.reply(Event::Numeric { code: *code, about, text: String::new() });
        }
        events.numeric(*end, &[&self.name], "End of the list");
    }

    fn change_member(
        &mut self,
        change: &ModeChange,
        member: Option<(Option<Conn>, String)>,
        events: &mut Events,
    ) -> Option<ModeChange> {
        let (conn, nick) = member?;
        let Some(conn) = conn else {
            events.numeric(401, &[&nick], "No such nick");
            return None;
        };
        let Some(Status { operator, voice }) = self.members.get_mut(&conn) else {
            events.numeric(441, &[&nick, &self.name], "They aren't on that channel");
            return None;
        };
        let right = if change.letter == 'o' { operator } else { voice };
        (std::mem::replace(right, change.set) != change.set).then(|| change.clone())
    }

    fn change_list(&mut self, change: ModeChange, by: &Arc<str>, at_ms: u64) -> Option<ModeChange> {
        let mask = change.value.as_deref().filter(|mask| !mask.is_empty() && !mask.contains(' '))?;
        let list = self.lists.entry(change.letter).or_default();
        let place = list.iter().position(|(known, ..)| known.eq_ignore_ascii_case(mask));
        match (change.set, place) {
            (true, None) if list.len() < LIST_MAX => list.push((mask.to_owned(), Arc::clone(by), at_ms)),
            (false, Some(place)) => drop(list.remove(place)),
            _ => return None,
        }
        Some(change)
    }

    /// Changes the channel key (`k`) or the member limit (`l`).
    fn change_value(&mut self, change: ModeChange, events: &mut Events) -> Option<ModeChange> {
        if !change.set {
            let was_set =
                if change.letter == 'k' { self.key.take().is_some() } else { self.limit.take().is_some() };
            return was_set.then_some(ModeChange { value: None, ..change });
        }
        let value = change.value.clone()?;
        let limit = value.parse::<usize>().ok().filter(|limit| *limit > 0);
        let is_key = (1..=KEY_BYTES_MAX).contains(&value.len()) && !value.contains([' ', ',', ':']);
        match change.letter {
            'k' if is_key => self.key = Some(value),
            'l' if limit.is_some() => self.limit = limit,
            letter => {
                events.numeric(696, &[&self.name, &letter.to_string(), "*"], "Invalid value for this mode");
                return None;
            }
        }
        Some(change)
    }

    fn change_flag(&mut self, change: ModeChange) -> Option<ModeChange> {
        let has_changed =
            if change.set { self.flags.insert(change.letter) } else { self.flags.remove(&change.letter) };
        has_changed.then_some(change)
    }
}

/// Formats changes as `MODE` parameters, such as `+o-v ann bob`.
fn words(changes: &[ModeChange]) -> Vec<String> {
    let (mut letters, mut is_set, mut words) = (String::new(), None, vec![String::new()]);
    for ModeChange { set, letter, value } in changes {
        if is_set != Some(*set) {
            letters.push(if *set { '+' } else { '-' });
            is_set = Some(*set);
        }
        letters.push(*letter);
        words.extend(value.clone());
    }
    words[0] = letters;
    words
}
