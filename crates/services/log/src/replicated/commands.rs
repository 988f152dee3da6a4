//! The `log` commands, with which an operator inspects a replicated log and changes its members. Each reply
//! is one line: `ok` followed by the result, if there is one, or `error` followed by a one-word error code
//! and a description.

use std::fmt::Write as _;

use ovid_agent::{LogMember, LogStatus};

use super::members::Members;
use super::{Change, ChangeError, MemberId, Status};

const HELP: &str = "log status, log members, log add <id>, log voters <id> <id> ..., log remove <id>, log transfer <id>, \
     log alone <id>";

/// A parsed command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum LogCommand {
    /// Reply immediately with this text.
    Answer(String),
    /// Pass this change to the log.
    Change(Change),
}

/// Whether the first word of a line is `log`.
pub(super) fn is_for_log(line: &[u8]) -> bool {
    line.split(u8::is_ascii_whitespace).find(|word| !word.is_empty()) == Some(b"log")
}

/// Parses a `log` command. `number` is the log's ID, and `level` its feature level. If the command is
/// invalid, `Err` holds the reply to send.
pub(super) fn parse(
    line: &str,
    status: &Status,
    number: Option<u64>,
    level: u8,
    members: &Members,
) -> Result<LogCommand, String> {
    let words: Vec<&str> = line.split_whitespace().skip(1).collect();
    let change = match words[..] {
        [] | ["help"] => return Ok(LogCommand::Answer(format!("ok commands: {HELP}"))),
        ["status"] => return Ok(LogCommand::Answer(format!("ok {}", status_line(status, number, level)))),
        ["members"] => return Ok(LogCommand::Answer(format!("ok {}", member_list(status, members)))),
        ["add", id] => {
            check_known(&[id], status, members)?;
            Change::AddLearner(id.to_owned())
        }
        ["voters", ref ids @ ..] if !ids.is_empty() => {
            check_known(ids, status, members)?;
            Change::SetVoters(ids.iter().map(|id| (*id).to_owned()).collect())
        }
        ["remove", id] => Change::Remove(id.to_owned()),
        ["transfer", id] => Change::Transfer(id.to_owned()),
        ["alone", id] => Change::ContinueAlone(id.to_owned()),
        [verb @ ("add" | "remove" | "transfer" | "alone"), ..] => {
            return Err(format!("error usage expected exactly one server id: log {verb} <id>"));
        }
        ["voters", ..] => {
            return Err("error usage expected the ids of all voters: log voters <id> <id> ...".to_owned());
        }
        [verb, ..] => return Err(format!("error usage unknown command {verb:?}; the commands are {HELP}")),
    };
    Ok(LogCommand::Change(change))
}

/// Checks that each of `ids` names a known server: one that has sent this member a handshake, or one that
/// already belongs to the log.
fn check_known(ids: &[&str], status: &Status, members: &Members) -> Result<(), String> {
    let belongs = |id: &str| {
        let mut all = status.voters.iter().chain(&status.learners);
        members.knows(id) || all.any(|(_, name)| name == id)
    };
    match ids.iter().find(|id| !belongs(id)) {
        None => Ok(()),
        Some(id) => Err(format!(
            "error unknown server {id:?}: the server must be running, and must be listed among the log's members in the configuration"
        )),
    }
}

/// Formats the status as one line of `name=value` pairs. `number` is the log ID.
pub(super) fn status_line(status: &Status, number: Option<u64>, level: u8) -> String {
    let leader = status.leader.map_or("none".to_owned(), |leader| name(status, leader));
    let Status { role, term, first, last, stored, committed, applied, records, kept, .. } = status;
    let mut line = format!(
        "standing={role} term={term} leader={leader} first={first} last={last} stored={stored} committed={committed} \
         applied={applied} records={records} kept={kept} level={level}"
    );
    if let Some(number) = number {
        let _ = write!(line, " log={number:x}");
    }
    if let Some(trouble) = &status.trouble {
        let _ = write!(line, " trouble={trouble:?}");
    }
    line
}

/// Formats the members of the log as one line.
fn member_list(status: &Status, members: &Members) -> String {
    let own = members.own_id();
    let show = |(member, name): &(MemberId, String), vote: &str| {
        let reachability = match *member {
            member if member == own => "here",
            member if members.is_up(member) => "up",
            _ => "down",
        };
        let leads = if status.leader == Some(*member) { ",leader" } else { "" };
        format!("{name}={vote},{reachability}{leads}")
    };
    let voters = status.voters.iter().map(|member| show(member, "voter"));
    let learners = status.learners.iter().map(|member| show(member, "learner"));
    let mut words: Vec<String> = voters.chain(learners).collect();
    if status.changing {
        words.push("(changing)".to_owned());
    }
    words.join(" ")
}

/// Converts the log's internal [`Status`] to the [`LogStatus`] that servers report to operators.
pub(super) fn log_status(status: &Status, members: &Members) -> LogStatus {
    let own = members.own_id();
    let progress = |member: MemberId| match member {
        member if member == own => Some(status.stored.0),
        member => status.progress.iter().find(|(id, _)| *id == member).map(|(_, stored)| stored.0),
    };
    let show = |(member, name): &(MemberId, String), votes: bool| {
        let mut shown = LogMember::default();
        shown.name.clone_from(name);
        shown.votes = votes;
        shown.reachable = *member == own || members.is_up(*member);
        shown.stored = progress(*member);
        shown
    };
    let voters = status.voters.iter().map(|member| show(member, true));
    let learners = status.learners.iter().map(|member| show(member, false));
    let mut shown = LogStatus::default();
    shown.role = status.role.to_string();
    shown.term = status.term.0;
    shown.leader = status.leader.map(|leader| name(status, leader));
    shown.last = status.last.0;
    shown.stored = status.stored.0;
    shown.committed = status.committed.0;
    shown.applied = status.applied.0;
    shown.changing = status.changing;
    shown.members = voters.chain(learners).collect();
    shown.trouble.clone_from(&status.trouble);
    shown
}

/// Lists those of `servers` that are no members of the log, so that the health report can name them.
pub(super) fn add_outsiders(shown: &mut LogStatus, servers: &[MemberId], members: &Members) {
    for (id, name) in servers.iter().filter_map(|id| Some((*id, members.name(*id)?))) {
        if shown.members.iter().all(|member| member.name != name) {
            let mut outsider = LogMember::default();
            name.clone_into(&mut outsider.name);
            outsider.reachable = id == members.own_id() || members.is_up(id);
            shown.members.push(outsider);
        }
    }
}

/// Returns a member's name, or its ID if the name is unknown.
fn name(status: &Status, member: MemberId) -> String {
    let mut all = status.voters.iter().chain(&status.learners);
    all.find(|(id, _)| *id == member).map_or_else(|| member.to_string(), |(_, name)| name.clone())
}

/// Formats the result of a membership change or leadership transfer as a reply.
pub(super) fn outcome(result: &Result<(), ChangeError>) -> String {
    let word = match result {
        Ok(()) => return "ok".to_owned(),
        Err(ChangeError::NoLeader) => "no-leader",
        Err(ChangeError::Busy) => "busy",
        Err(ChangeError::Refused(_)) => "refused",
        Err(ChangeError::TimedOut(_)) => "timed-out",
    };
    let error = result.as_ref().err().map_or_default(ToString::to_string);
    format!("error {word} {error}")
}

#[cfg(test)]
mod tests {
    use ovid_agent::time::Time;
    use ovid_agent::{Index, Peer, Term};

    use super::super::{Identity, MemberRole};
    use super::*;

    fn status() -> Status {
        let member = |name: &str| (MemberId::of(name), name.to_owned());
        Status {
            role: MemberRole::Follower,
            term: Term(3),
            leader: Some(MemberId::of("b")),
            voters: vec![member("a"), member("b"), member("c")],
            learners: vec![member("d")],
            first: Index(1),
            last: Index(9),
            ..Status::default()
        }
    }

    fn members() -> Members {
        let mut members = Members::new(Identity { name: "a".into(), life: 1, greets: None });
        members.on_message(Time::ZERO, Peer(1), MemberId::of("b"), Some(("b".into(), 1)));
        members.on_message(Time::ZERO, Peer(2), MemberId::of("e"), Some(("e".into(), 1)));
        members
    }

    fn answer(line: &str) -> String {
        match parse(line, &status(), None, 1, &members()) {
            Ok(LogCommand::Answer(text)) | Err(text) => text,
            Ok(LogCommand::Change(change)) => panic!("expected an immediate reply, but got {change:?}"),
        }
    }

    #[test]
    fn only_lines_whose_first_word_is_log_are_for_the_log() {
        assert!([&b"log"[..], b"log status", b" log\tmembers \r"].iter().all(|line| is_for_log(line)));
        assert!([&b""[..], b"logs", b"put log x", b"log\xff"].iter().all(|line| !is_for_log(line)));
    }

    #[test]
    fn status_and_members_are_shown_as_name_value_pairs() {
        assert_eq!(
            answer("log status"),
            "ok standing=follower term=3 leader=b first=1 last=9 stored=0 committed=0 applied=0 records=0 kept=0 level=1"
        );
        assert_eq!(answer("log members"), "ok a=voter,here b=voter,up,leader c=voter,down d=learner,down");
        let stranger = Status { leader: Some(MemberId(10)), trouble: Some("no \"room\"".into()), ..status() };
        let line = status_line(&stranger, Some(0x2a), 1);
        assert!(line.contains(" leader=a "), "expected the leader's ID: {line}");
        assert!(line.ends_with(r#" log=2a trouble="no \"room\"""#), "{line}");
    }

    #[test]
    fn only_a_leader_knows_the_progress_of_other_members() {
        let shown = log_status(&Status { stored: Index(8), ..status() }, &members());
        let of = |shown: &LogStatus| -> Vec<_> {
            let member =
                |member: &LogMember| (member.name.clone(), member.votes, member.reachable, member.stored);
            shown.members.iter().map(member).collect()
        };
        let expected = [
            ("a", true, true, Some(8)),
            ("b", true, true, None),
            ("c", true, false, None),
            ("d", false, false, None),
        ];
        assert_eq!(
            of(&shown),
            expected.map(|(name, votes, up, stored)| (name.to_owned(), votes, up, stored))
        );
        assert_eq!((shown.leader.as_deref(), shown.term, shown.last), (Some("b"), 3, 9));
        let progress = vec![(MemberId::of("b"), Index(9)), (MemberId::of("c"), Index(2))];
        let leader = log_status(&Status { progress, ..status() }, &members());
        assert_eq!(
            of(&leader).into_iter().map(|member| member.3).collect::<Vec<_>>(),
            [Some(0), Some(9), Some(2), None]
        );
    }

    #[test]
    fn change_commands_are_parsed_and_only_known_servers_can_be_added() {
        let change = |line: &str| parse(line, &status(), None, 1, &members());
        assert_eq!(change("log add e"), Ok(LogCommand::Change(Change::AddLearner("e".into()))));
        let voters = Change::SetVoters(vec!["a".into(), "e".into()]);
        assert_eq!(change("log  voters a e"), Ok(LogCommand::Change(voters)));
        assert_eq!(change("log remove x"), Ok(LogCommand::Change(Change::Remove("x".into()))));
        assert_eq!(change("log transfer b"), Ok(LogCommand::Change(Change::Transfer("b".into()))));
        assert!(
            answer("log voters a x").starts_with("error unknown server \"x\": the server must be running")
        );
        assert_eq!(answer("log add"), "error usage expected exactly one server id: log add <id>");
        assert!(answer("log voters").starts_with("error usage expected the ids of all voters"));
        assert!(
            answer("log delete")
                .starts_with("error usage unknown command \"delete\"; the commands are log status")
        );
        assert!(answer("log").starts_with("ok commands: log status"));
    }

    #[test]
    fn a_failed_change_has_an_error_code_and_a_description() {
        assert_eq!(outcome(&Ok(())), "ok");
        assert_eq!(
            outcome(&Err(ChangeError::NoLeader)),
            "error no-leader the log currently has no leader: try again"
        );
        assert_eq!(outcome(&Err(ChangeError::Refused("no".into()))), "error refused no");
    }
}
