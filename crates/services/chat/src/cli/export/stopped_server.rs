//! Exports a chat from the data folder of a stopped server.

use std::path::PathBuf;

use anyhow::Context;
use ovid_irc::wire::time_of;

use super::folder::StoppedChat;
use super::output::Output;
use super::{ExportArgs, finish, head};
use crate::export::{ConversationLine, Line, MessageLine, UserLine};
use crate::service::{ConversationId, ReadRequest, Sequence, State, Stored, UserId};

/// Exports the whole chat, or one user's data, from the folders of stopped servers.
pub(super) fn export(folders: &[PathBuf], args: &ExportArgs) -> anyhow::Result<()> {
    let mut out = Output::open(args.output.as_deref(), args.force)?;
    let mut chat = StoppedChat::open(folders)?;
    let only = match &args.user {
        None => None,
        Some(name) => Some(chat.state.find_user(name).with_context(|| format!("there is no user {name:?}"))?),
    };
    let cluster = chat.state.key().map(|key| key.identity().0);
    out.line(&head(cluster.as_ref().map(|cluster| &cluster[..]), args.user.as_deref()))?;
    let users = chat.state.all_users().map(|(id, _)| id).filter(|id| only.is_none_or(|only| only == *id));
    for line in users.filter_map(|id| UserLine::of(&chat.state, id)) {
        out.line(&Line::User(line))?;
    }
    let conversations: Vec<ConversationId> = match only {
        None => chat.state.all_conversations().collect(),
        Some(user) => chat.state.conversations_of(user).collect(),
    };
    let mut lost = 0;
    for id in conversations {
        lost += export_conversation(&mut chat, id, only, &mut out)?;
    }
    if lost > 0 {
        let log = "run `ovid log verify` to see what is damaged; other servers may still have these messages";
        chat.notes.push(format!("{lost} messages cannot be read: {log}"));
    }
    finish(out, args, &chat.notes)
}

/// Writes a conversation and the messages visible to the user `only`, or to any member if `only` is `None`.
/// Returns the number of unreadable messages.
fn export_conversation(
    chat: &mut StoppedChat,
    id: ConversationId,
    only: Option<UserId>,
    out: &mut Output,
) -> anyhow::Result<u64> {
    let Some(conversation) = chat.state.conversation(id) else { return Ok(0) };
    // Messages sent before the earliest current member joined are visible to nobody.
    let since = |user: &UserId| conversation.since(*user).unwrap_or_default();
    let Some(reader) = only.or(conversation.members().min_by_key(since)) else { return Ok(0) };
    let first = conversation.first().max(Sequence(since(&reader).0 + 1));
    let last = conversation.last();
    let line = ConversationLine::of(&chat.state, id, conversation, first);
    let line = match only.and_then(|user| chat.state.user(user)) {
        Some(user) => line.seen_by(&user.name),
        None => line,
    };
    out.line(&Line::Conversation(line))?;
    let mut request = ReadRequest { from: first, ..ReadRequest::all(reader, id) };
    let mut written = 0;
    loop {
        let read = chat.read(&request)?;
        for message in &read.messages {
            out.line(&Line::Message(message_line(&chat.state, id, message)))?;
            written += 1;
        }
        let Some(next) = read.next else { break };
        request.from = next;
    }
    Ok((last.0 + 1).saturating_sub(first.0).saturating_sub(written))
}

fn message_line(state: &State, id: ConversationId, message: &Stored) -> MessageLine {
    // `there` is set for an author in another cluster. Such an author has no local account, so a failed
    // lookup does not mean that they were deleted.
    let deleted = message.there.is_none() && state.user(message.sender).is_none();
    MessageLine {
        conversation: id.0,
        number: message.sequence.0,
        time: time_of(message.time_ms),
        from: message.sender_name.to_string(),
        deleted,
        client_time: Some(message.timestamp.clone()).filter(|time| !time.is_empty()),
        // The chat accepts only UTF-8 text, so nothing is lost.
        text: String::from_utf8_lossy(&message.payload).into_owned(),
    }
}
