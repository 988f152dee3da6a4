//! Exports one user's data from running servers.

use ovid_server::reactor::Trust;

use super::output::Output;
use super::session::Session;
use super::{ExportArgs, finish, head, password};
use crate::export::{ConversationLine, Kind, Line, MemberLine, MessageLine, UserLine};
use crate::proto::{conversations, message};

/// Logs in as the user `name` and exports everything that the user can see.
pub(super) fn export(server: &str, name: &str, args: &ExportArgs) -> anyhow::Result<()> {
    let mut out = Output::open(args.output.as_deref(), args.force)?;
    let trust = args.ca.as_deref().map(Trust::load).transpose()?;
    let mut session = Session::log_in(server, name, password::ask(name)?, trust)?;
    let profile = session.profile()?;
    let (email, blocked) = (profile.email, session.blocked()?);
    out.line(&head(session.cluster.as_deref(), Some(name)))?;
    out.line(&Line::User(UserLine {
        id: None,
        name: name.to_owned(),
        email,
        home: None,
        banned: false,
        blocked,
    }))?;
    let mut notes = Vec::new();
    for entry in &profile.conversations {
        out.line(&Line::Conversation(conversation_line(name, entry)))?;
        if entry.r#type() == message::Type::Group && entry.cluster.is_none() && entry.members.is_empty() {
            notes.push(format!(
                "the members of {} are left out, because {name}'s groups have too many",
                entry.name
            ));
        }
        let take = |message| out.line(&Line::Message(MessageLine::of(entry.conversation, message)));
        if !session.messages(entry, take)? {
            notes.push(format!(
                "{name} left {} during the export, so only the messages fetched before that are included",
                entry.name
            ));
        }
    }
    finish(out, args, &notes)
}

/// Builds the export line that describes one of `user`'s conversations.
fn conversation_line(user: &str, entry: &conversations::Entry) -> ConversationLine {
    let is_group = entry.r#type() == message::Type::Group;
    let others = entry.members.iter().filter(|member| *member != user).cloned();
    let member = |name: String| MemberLine { read: (name == user).then_some(entry.read), first: None, name };
    let mut people = vec![user.to_owned(), entry.name.clone()];
    people.dedup();
    let line = ConversationLine {
        id: entry.conversation,
        kind: if is_group { Kind::Group } else { Kind::Direct },
        name: is_group.then(|| entry.name.clone()),
        maker: entry.members.first().cloned(),
        people: if is_group { Vec::new() } else { people },
        cluster: entry.cluster.clone(),
        members: std::iter::once(user.to_owned()).chain(others).map(member).collect(),
    };
    line.seen_by(user)
}
