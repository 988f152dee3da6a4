//! The commands that the master sends to a server of the chat room lab.

use ovid_agent::wire::is_utf8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Command<'a> {
    /// Replies with the message log.
    Get,
    /// Adds this UTF-8 message to all logs. Has no reply.
    Broadcast(&'a [u8]),
}

/// Why a line is not a valid chat room command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CommandError {
    /// Not a chat room command. Another part of the server may recognize it.
    Unknown,
    /// `broadcast` without a message or with invalid UTF-8. The command is dropped silently, because the
    /// lab's master would mistake an error for the reply to its next command.
    Broadcast(&'static str),
}

impl<'a> Command<'a> {
    /// Parses one line without its newline.
    pub(super) fn parse(line: &'a [u8]) -> Result<Self, CommandError> {
        let line = line.trim_ascii_start();
        if let Some(rest) = line.strip_prefix(b"broadcast") {
            return match rest {
                [] | [b' '] => Err(CommandError::Broadcast("no message")),
                [b' ', message @ ..] if is_utf8(message) => Ok(Self::Broadcast(message)),
                [b' ', ..] => Err(CommandError::Broadcast("not UTF-8")),
                [first, ..] if !first.is_ascii_whitespace() => Err(CommandError::Unknown),
                rest if rest.trim_ascii().is_empty() => Err(CommandError::Broadcast("no message")),
                _ => Err(CommandError::Broadcast("no space after the command")),
            };
        }
        if line.trim_ascii_end() == b"get" { Ok(Self::Get) } else { Err(CommandError::Unknown) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_every_byte_after_the_first_space() {
        assert_eq!(Command::parse(b" broadcast  a b \r"), Ok(Command::Broadcast(b" a b \r")));
        assert_eq!(Command::parse(b" get\r"), Ok(Command::Get));
    }

    #[test]
    fn invalid_broadcasts_are_distinguished_from_unknown_commands() {
        let bad = |line: &[u8]| matches!(Command::parse(line), Err(CommandError::Broadcast(_)));
        assert!(bad(b"broadcast") && bad(b"broadcast ") && bad(b"broadcast\r") && bad(b"broadcast\tx"));
        assert!(bad(b"broadcast \xff"));
        for line in [&b"broadcasts x"[..], b"alive", b"", b"get x"] {
            assert_eq!(Command::parse(line), Err(CommandError::Unknown));
        }
    }
}
