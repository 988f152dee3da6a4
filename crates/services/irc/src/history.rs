//! The IRCv3 commands for past messages: `CHATHISTORY`, `MARKREAD` and `REDACT`.

use super::client::Client;
use super::limits::HISTORY_MAX;
use super::page::Page;
use super::request::Request;
use super::service::{HistoryRequest, Part, Place, Rules, Service};
use crate::caps::Cap;
use crate::wire::{Line, Reply, parse_time, time_of};

impl Client {
    pub(super) fn history_command(&mut self, line: &Line<'_>, rules: &Rules) {
        if rules.without.contains(&Cap::ChatHistory) {
            return self.numeric(rules, 421, &["CHATHISTORY"], "Unknown command");
        }
        let subcommand = line.params.first().copied().unwrap_or_default().to_ascii_uppercase();
        match request(&subcommand, line.params.get(1..).unwrap_or_default()) {
            Ok(Request::History(mut wanted)) => {
                self.page = Some(Page::widen(&mut wanted));
                let events = self.caps.has(Cap::EventPlayback);
                self.requests.push_back(Request::History(HistoryRequest { events, ..wanted }));
            }
            Ok(request) => self.requests.push_back(request),
            Err((code, text)) => {
                let about = if subcommand.is_empty() { "*" } else { &subcommand };
                self.fail(rules, "CHATHISTORY", code, &[about], text);
            }
        }
    }

    pub(super) fn mark_read(&mut self, line: &Line<'_>, service: &dyn Service) {
        let rules = service.rules();
        if rules.without.contains(&Cap::ReadMarker) {
            return self.numeric(rules, 421, &["MARKREAD"], "Unknown command");
        }
        let Some(&target) = line.params.first() else {
            return self.fail(rules, "MARKREAD", "NEED_MORE_PARAMS", &[], "Missing parameters");
        };
        match line.params.get(1) {
            None => {
                let upto = service.read_upto(self.conn, target);
                self.show_read(rules, target, upto);
            }
            Some(mark) => match mark.strip_prefix("timestamp=").and_then(parse_time) {
                Some(upto_ms) => {
                    self.requests.push_back(Request::Read { target: target.to_owned(), upto_ms });
                }
                None => self.fail(rules, "MARKREAD", "INVALID_PARAMS", &[target, mark], "Invalid timestamp"),
            },
        }
    }

    pub(super) fn show_read(&mut self, rules: &Rules, target: &str, upto_ms: Option<u64>) {
        let upto = upto_ms.map_or("*".to_owned(), |upto| format!("timestamp={}", time_of(upto)));
        self.send(Reply::new(&rules.server, "MARKREAD").param(target).param(&upto));
    }

    pub(super) fn redact(&mut self, line: &Line<'_>, rules: &Rules) {
        if rules.without.contains(&Cap::MessageRedaction) {
            return self.numeric(rules, 421, &["REDACT"], "Unknown command");
        }
        let (Some(target), Some(id)) = (line.params.first(), line.params.get(1)) else {
            return self.needs_more(rules, "REDACT");
        };
        let why = line.params.get(2).map(|why| (*why).to_owned());
        self.requests.push_back(Request::Redact { target: (*target).to_owned(), id: (*id).to_owned(), why });
    }
}

type Failure = (&'static str, &'static str);

const MISSING: Failure = ("NEED_MORE_PARAMS", "Missing parameters");

/// Parses a `CHATHISTORY` subcommand.
fn request(subcommand: &str, words: &[&str]) -> Result<Request, Failure> {
    let word = |number: usize| words.get(number).copied().ok_or(MISSING);
    let limit = |number: usize| -> Result<usize, Failure> {
        let limit =
            word(number)?.parse::<usize>().map_err(|_| ("INVALID_PARAMS", "The limit is not a number"))?;
        Ok(limit.min(HISTORY_MAX))
    };
    if subcommand == "TARGETS" {
        let time = |number| match place(word(number)?)? {
            Place::Time(at) => Ok(at),
            Place::Id(_) => Err(("INVALID_PARAMS", "Expected two timestamps")),
        };
        let (one, other, limit) = (time(0)?, time(1)?, limit(2)?);
        return Ok(Request::Targets { after_ms: one.min(other), before_ms: one.max(other), limit });
    }
    let (part, limit) = match subcommand {
        "LATEST" if word(1)? == "*" => (Part::Latest(None), limit(2)?),
        "LATEST" => (Part::Latest(Some(place(word(1)?)?)), limit(2)?),
        "BEFORE" => (Part::Before(place(word(1)?)?), limit(2)?),
        "AFTER" => (Part::After(place(word(1)?)?), limit(2)?),
        "AROUND" => (Part::Around(place(word(1)?)?), limit(2)?),
        "BETWEEN" => (Part::Between(place(word(1)?)?, place(word(2)?)?), limit(3)?),
        _ => return Err(("INVALID_PARAMS", "Unknown subcommand")),
    };
    Ok(Request::History(HistoryRequest { target: word(0)?.to_owned(), part, limit, events: false }))
}

/// Parses a message reference: `msgid=...` or `timestamp=...`.
fn place(word: &str) -> Result<Place, Failure> {
    if let Some(id) = word.strip_prefix("msgid=") {
        return Ok(Place::Id(id.to_owned()));
    }
    let time = word.strip_prefix("timestamp=").and_then(parse_time);
    time.map(Place::Time).ok_or(("INVALID_PARAMS", "Expected msgid= or timestamp="))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn chathistory_subcommands_are_parsed() {
        let part = |subcommand: &str, words: &[&str]| match request(subcommand, words) {
            Ok(Request::History(HistoryRequest { part, limit, .. })) => Ok((part, limit)),
            Ok(other) => panic!("{other:?}"),
            Err((code, _)) => Err(code),
        };
        assert_eq!(part("LATEST", &["#a", "*", "5"]), Ok((Part::Latest(None), 5)));
        let id = Place::Id("x".into());
        assert_eq!(part("AROUND", &["#a", "msgid=x", "1000"]), Ok((Part::Around(id), HISTORY_MAX)));
        assert_eq!(part("BEFORE", &["#a", "x", "5"]), Err("INVALID_PARAMS"));
        assert_eq!(part("BEFORE", &["#a"]), Err("NEED_MORE_PARAMS"));
        assert_eq!(part("", &[]), Err("INVALID_PARAMS"));
    }
}
