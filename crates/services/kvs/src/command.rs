//! Parses the text commands that users and programs send to a client.

use super::message::Operation;

pub(super) const HELP: &str = "commands: put <key> <value>, get <key>, delete <key>, help";

/// Parses one line. For `help` or an invalid command, returns the reply text as the error.
pub(super) fn parse(line: &str) -> Result<Operation, Refused> {
    // Strip the carriage return of a CRLF line ending.
    let line = line.trim_start().trim_end_matches('\r');
    let (verb, rest) = split(line);
    let operation = match verb {
        // The value is everything after the first space that follows the key, including further spaces.
        "put" => match rest.split_once(char::is_whitespace) {
            None | Some(("", _) | (_, "")) => {
                return Err(invalid("put needs a key and a value: put <key> <value>"));
            }
            Some((key, value)) => Operation::Put { key: key.to_owned(), value: value.to_owned() },
        },
        "get" => Operation::Get { key: only_key(verb, rest)? },
        "delete" => Operation::Delete { key: only_key(verb, rest)? },
        "help" => return Err(Refused(HELP.to_owned())),
        "" => return Err(invalid(&format!("an empty command; {HELP}"))),
        // Not "unknown command": other agents reply `error unknown` when a write may have taken effect.
        other => return Err(invalid(&format!("no such command {other:?}; {HELP}"))),
    };
    operation.check().map_err(|why| invalid(&why))?;
    Ok(operation)
}

/// A reply that the client generates without contacting a store: the help text or a parse error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Refused(pub(super) String);

fn invalid(why: &str) -> Refused {
    Refused(format!("error {why}"))
}

fn only_key(verb: &str, rest: &str) -> Result<String, Refused> {
    match split(rest.trim_end()) {
        ("", _) => Err(invalid(&format!("{verb} needs a key: {verb} <key>"))),
        (key, "") => Ok(key.to_owned()),
        (_, more) => Err(invalid(&format!("{verb} takes one key; unexpected {more:?}"))),
    }
}

/// Splits off the first word, and trims leading whitespace from the rest.
fn split(text: &str) -> (&str, &str) {
    let (word, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
    (word, rest.trim_start())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn error(line: &str) -> String {
        parse(line).expect_err("the line is not an operation").0
    }

    #[test]
    fn a_key_is_one_word_and_a_value_is_the_rest_of_the_line() {
        let put = |value: &str| Ok(Operation::Put { key: "k".into(), value: value.into() });
        assert_eq!(parse(" put  k a  b\r"), put("a  b"));
        assert_eq!(parse("put k  a b  "), put(" a b  "));
        assert_eq!(parse("get k"), Ok(Operation::Get { key: "k".into() }));
        assert_eq!(parse("delete k"), Ok(Operation::Delete { key: "k".into() }));
        assert_eq!(error("help"), HELP);
    }

    #[test]
    fn errors_say_what_to_type_instead() {
        assert_eq!(error("put k "), "error put needs a key and a value: put <key> <value>");
        assert_eq!(error("put k"), "error put needs a key and a value: put <key> <value>");
        assert_eq!(error("get"), "error get needs a key: get <key>");
        assert_eq!(error("get a b"), "error get takes one key; unexpected \"b\"");
        assert_eq!(error("fetch k"), format!("error no such command \"fetch\"; {HELP}"));
        let long = "k".repeat(257);
        assert_eq!(error(&format!("get {long}")), "error a key must have at most 256 bytes, not 257");
        let long = "v".repeat(64 * 1024 + 1);
        assert_eq!(error(&format!("put k {long}")), "error a value must have at most 65536 bytes, not 65537");
    }

    proptest! {
        #[test]
        fn parsing_any_line_does_not_panic(line: String) {
            if let Ok(operation) = parse(&line) {
                prop_assert_eq!(operation.check(), Ok(()));
                prop_assert_eq!(parse(&operation.to_string()), Ok(operation));
            }
        }
    }
}
