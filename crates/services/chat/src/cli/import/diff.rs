//! Compares an export with the chat, to find what remains to be imported and what conflicts.

use ovid_agent::sorted::SortedMap;

use super::plan::{Conversation, Plan};
use super::reader::Errors;
use crate::service::file_import::{Account, Destination, Finding, Form, SourceKey, Step};

/// The parts of an export that the chat does not have yet.
#[derive(Debug, Default)]
pub(super) struct Missing {
    pub(super) accounts: Vec<Account>,
    /// The conversations that were imported before. Maps each one's ID in the file to the number of its last
    /// imported message.
    pub(super) known: SortedMap<u64, u64>,
}

/// An existing user whose account receives imported conversations because of `--merge`.
struct Merged<'p> {
    name: &'p str,
    conversations: usize,
    /// The number of messages in each of the user's existing conversations, by conversation name. Imported
    /// conversations may be merged into the existing ones.
    messages: SortedMap<String, u64>,
}

impl Missing {
    /// Checks all users and conversations against the chat. Fails if any of them cannot be imported.
    pub(super) fn find(
        plan: &Plan,
        file: &str,
        to: &Destination,
        mut ask: impl FnMut(Vec<Step>) -> anyhow::Result<Vec<Finding>>,
    ) -> anyhow::Result<Self> {
        let (mut missing, mut errors, mut merged) = (Self::default(), Errors::new(file), SortedMap::new());
        let findings = ask(plan.users.iter().map(|user| Step::User(user.account.clone())).collect())?;
        for (user, finding) in plan.users.iter().zip(findings) {
            let (old, new) = (&user.name, &user.account.name);
            match ignoring_own_names(plan, finding) {
                Finding::New => missing.accounts.push(user.account.clone()),
                Finding::Present { conversations, messages } => {
                    missing.accounts.push(user.account.clone());
                    merged.insert(user.account.key, Merged { name: new, conversations, messages });
                }
                Finding::Known { .. } => {}
                Finding::NoUser => {
                    errors.add(user.line, &format!("--merge {old}: the chat has no user {new}"));
                }
                Finding::OtherCase { name } => {
                    errors.add(
                        user.line,
                        &format!("{new} differs from {name} only by case: use --rename {old}=NEW"),
                    );
                }
                Finding::NameTaken | Finding::OtherMembers => {
                    let remedy =
                        format!("use --rename {old}=NEW, or --merge {old} if that is the same person");
                    errors.add(user.line, &format!("the name {new} is taken: {remedy}"));
                }
            }
        }
        let steps = plan.conversations.values().map(|it| Step::Conversation(it.header.clone(), Vec::new()));
        for ((id, conversation), finding) in plan.conversations.iter().zip(ask(steps.collect())?) {
            let error = match ignoring_own_names(plan, finding) {
                Finding::New => check_room(conversation, &mut merged, to).err(),
                Finding::Known { upto, joined } if !conversation.has_rejoined(upto, joined) => {
                    missing.known.insert(*id, upto);
                    None
                }
                Finding::NameTaken | Finding::OtherCase { .. } => {
                    let old = conversation.name.as_deref().unwrap_or_default();
                    Some(format!("the name of this group is taken: use --rename {old}=NEW"))
                }
                _ => Some("this conversation was imported before with different members".to_owned()),
            };
            if let Some(what) = error {
                errors.add(conversation.line, &what);
            }
        }
        errors.into_result().map(|()| missing)
    }
}

/// Ignores a case conflict with another name from the same file. Older chats allowed names that differ only
/// by case, so a file may contain such a pair, and an interrupted import may already have created one of the
/// two.
fn ignoring_own_names(plan: &Plan, finding: Finding) -> Finding {
    match finding {
        Finding::OtherCase { name } if plan.names.contains(&name) => Finding::New,
        finding => finding,
    }
}

/// Checks that a new conversation stays within the chat's limits, counting the conversations and messages
/// that its members already have. Imported messages are appended after the existing ones. So exceeding
/// `history_max` would evict the existing messages first, even though they are more recent.
fn check_room(
    conversation: &Conversation,
    merged: &mut SortedMap<SourceKey, Merged<'_>>,
    to: &Destination,
) -> Result<(), String> {
    let (form, members) = (&conversation.header.form, &conversation.header.members);
    let name = match form {
        Form::Direct => members.last().and_then(|(key, _)| merged.get(key)).map(|other| other.name),
        Form::Foreign { name, .. } => Some(name.as_str()),
        Form::Former { .. } | Form::Group { .. } => None,
    };
    let present = name.and_then(|name| merged.get(&members.first()?.0)?.messages.get(name).copied());
    let all = present.unwrap_or_default() + conversation.messages;
    if present > Some(0) && all > to.history_max {
        return Err(format!(
            "together with the existing messages, this needs history_max to be at least {all}"
        ));
    }
    for (key, _) in members {
        let Some(user) = merged.get_mut(key) else { continue };
        if user.conversations >= to.conversations_max {
            return Err(format!(
                "{} has too many conversations for the chat's limit conversations_max",
                user.name
            ));
        }
        user.conversations += usize::from(present.is_none());
    }
    Ok(())
}
