//! Tells from the servers' replies whether the test's commands are served.
//!
//! A command that tolerates faults may exit with status 0 although it got no answer. So the replies from
//! before the first fault are compared with those after the last.

use ovid_agent::sorted::SortedSet;
use ovid_cluster::hosts::{self, CHECKER};
use ovid_cluster::{Action, Kind, Step};

use super::label::Label;

#[derive(Default)]
pub(crate) struct Replies {
    /// The first words and all words of the replies of the system while it worked.
    healthy_kinds: SortedSet<String>,
    healthy_words: SortedSet<String>,
    /// The words for a refusal that the commands have sent themselves. In a reply, they are stored data.
    echoed_words: SortedSet<String>,
    /// The healthy replies are collected until a fault has begun, and a command that got a reply has passed.
    has_fault: bool,
    has_whole_request: bool,
    /// The last two, since an error may have a header and a body.
    latest: [Option<Label>; 2],
    /// The kinds of replies since [`Self::listen`].
    kinds: Option<SortedSet<String>>,
}

/// What some commands have got from the servers.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Answer {
    Silence,
    /// Their last reply has a word for a refusal that the working system has not used.
    Refusal(String),
    /// The working system has sent none of these kinds. The text is that of the last.
    Unfamiliar(SortedSet<String>, String),
    Service,
}

impl Replies {
    pub(super) fn is_listening(&self) -> bool {
        self.kinds.is_some()
    }

    pub(super) fn observe(&mut self, step: &Step<'_>) {
        match step.action {
            Action::Fault(fault) => self.has_fault |= fault.kind != Kind::ClockSkew,
            Action::Activity(activity) if hosts::is_server(step.host) => {
                let replies =
                    activity.messages.iter().filter(|(to, data)| *to >= CHECKER && !data.is_empty());
                replies.for_each(|(_, data)| self.note(data));
            }
            Action::Activity(activity) if step.host >= CHECKER => {
                for (_, data) in activity.messages {
                    self.note_request(data);
                }
            }
            _ => {}
        }
    }

    /// Call this when a command has passed during the time for faults.
    pub(crate) fn note_pass(&mut self) {
        self.has_whole_request |= self.has_any();
    }

    /// Whether a server has ever replied to a command. Some protocols have no replies.
    pub(crate) fn has_any(&self) -> bool {
        !self.healthy_kinds.is_empty()
    }

    /// Begins to collect the replies for an [`Answer`], which comes after the faults.
    pub(crate) fn listen(&mut self) {
        (self.kinds, self.latest) = (Some(SortedSet::new()), [None, None]);
    }

    pub(crate) fn answer(&mut self) -> Answer {
        let kinds = self.kinds.take().expect("the caller has listened");
        let Some(last) = &self.latest[1] else { return Answer::Silence };
        if let Some(refusal) = self.refusal() {
            Answer::Refusal(words(refusal).collect::<Vec<_>>().join(" "))
        } else if kinds.iter().any(|it| self.healthy_kinds.contains(it)) {
            Answer::Service
        } else {
            Answer::Unfamiliar(kinds, words(last).collect::<Vec<_>>().join(" "))
        }
    }

    fn note_request(&mut self, data: &[u8]) {
        if self.echoed_words.len() < WORDS_MAX {
            let label = Label::new("send", data, 0);
            self.echoed_words.extend(words(&label).filter(|it| means_refusal(it)).map(str::to_owned));
        }
    }

    fn note(&mut self, data: &[u8]) {
        let mut label = Label::new("send", data, 0);
        // A label has no numbers, and these replies begin with the same word as a success.
        if let [b'H', b'T', b'T', b'P', b'/', _, b'.', _, b' ', class @ (b'4' | b'5'), ..] = data {
            label.text += if *class == b'4' { " 4xx" } else { " 5xx" };
        }
        label.text = label.text.replace(" ok false", " ok=false").replace(" success false", " success=false");
        if let Some(kinds) = &mut self.kinds {
            kinds.insert(label.family().to_owned());
        } else if !(self.has_fault && self.has_whole_request) && self.healthy_words.len() < WORDS_MAX {
            self.healthy_kinds.insert(label.family().to_owned());
            self.healthy_words.extend(words(&label).map(str::to_owned));
        }
        self.latest = [self.latest[1].take(), Some(label)];
    }

    fn refusal(&self) -> Option<&Label> {
        let is_new_refusal = |word: &str| {
            means_refusal(word) && !self.healthy_words.contains(word) && !self.echoed_words.contains(word)
        };
        self.latest.iter().flatten().find(|label| words(label).any(is_new_refusal))
    }
}

/// Without the verb.
fn words(label: &Label) -> impl Iterator<Item = &str> {
    label.text.split(' ').skip(1)
}

/// Binary protocols put letters before their words, as in `SFATAL`.
fn means_refusal(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    ["4xx", "5xx", "err", "busy", "loading", "misconf", "readonly"].contains(&word.as_str())
        || ["=false", "denied", "error", "fail", "fatal", "refus", "reject", "unavail"]
            .iter()
            .any(|it| word.contains(it))
}

const WORDS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(before: &[&str], after: &[&str]) -> Answer {
        let mut replies = Replies::default();
        replies.note_request(b"set job rejected");
        for reply in before {
            replies.note(reply.as_bytes());
        }
        replies.listen();
        for reply in after {
            replies.note(reply.as_bytes());
        }
        replies.answer()
    }

    #[test]
    fn replies_are_compared_with_those_of_the_working_system() {
        assert_eq!(answer(&["7"], &[]), Answer::Silence);
        assert_eq!(answer(&["7"], &["1234"]), Answer::Service);
        assert_eq!(answer(&["value red"], &["value green"]), Answer::Service);
        assert_eq!(answer(&[r#"{"error": null}"#], &[r#"{"error": null}"#]), Answer::Service);
        assert!(matches!(answer(&["7"], &["no"]), Answer::Unfamiliar(_, text) if text == "no"));
    }

    #[test]
    fn an_error_is_a_refusal_if_the_command_ends_with_it() {
        let refusal = |text: &str| Answer::Refusal(text.to_owned());
        let http = answer(&["HTTP/1.1 200 OK", "7"], &["HTTP/1.1 503 Service Unavailable", "0"]);
        assert_eq!(http, refusal("HTTP Service Unavailable 5xx"));
        assert_eq!(answer(&["HTTP/1.1 200 OK"], &["HTTP/1.1 423 Locked"]), refusal("HTTP Locked 4xx"));
        assert_eq!(answer(&["HTTP/1.1 404"], &["HTTP/1.1 404"]), Answer::Service);
        assert_eq!(answer(&[r#"{"ok": true}"#], &[r#"{"ok": false}"#]), refusal("ok=false"));
        assert_eq!(answer(&["+OK"], &["+OK", "+rejected"]), Answer::Service);
        assert_eq!(answer(&["+OK"], &["+OK", "-LOADING wait"]), refusal("LOADING wait"));
        assert_eq!(answer(&["+OK"], &["-ERR exists", "+OK", "+OK"]), Answer::Service);
    }
}
