//! The commands in a system file.

use ovid_agent::sorted::SortedMap;
use ovid_cluster::Server;
use ovid_shell::{Command, unknown};

use crate::file::document::{Item, Mistake};
use crate::file::template::{self, Variables};

/// The placeholders and the environment of one server's commands.
#[derive(Clone)]
pub(super) struct Scope {
    pub(super) variables: Variables,
    pub(super) env: SortedMap<String, String>,
    pub(super) service: Option<u32>,
}

impl Scope {
    /// Makes the commands run in a server's container, on top of its variables.
    pub(super) fn inside(self, server: &Server) -> Self {
        let mut env = server.container.as_ref().map_or_default(|it| it.env.clone());
        env.extend(self.env);
        Self { variables: self.variables, env, service: Some(server.id) }
    }

    /// Adds the entries of an `env` table. Unless it `is_strict`, an unknown placeholder stays as it is.
    pub(super) fn with_env(mut self, items: Vec<Item<'_>>, is_strict: bool) -> Result<Self, Mistake> {
        for item in items {
            if item.key.is_empty() || item.key.contains(['=', '\0']) {
                return Err(item.mistake("this is not the name of a variable"));
            }
            let (word, mut variables) = (item.word()?, self.variables.clone());
            let value = loop {
                match template::expand(&word, &variables) {
                    Ok(value) => break value,
                    Err(_) if is_strict => break expand(item, &variables)?,
                    Err(name) => variables.insert(name.to_owned(), format!("{{{name}}}")),
                };
            };
            self.env.insert(item.key.to_owned(), value);
        }
        Ok(self)
    }

    pub(super) fn command(&self, text: String, line: usize) -> Command {
        Command { text, line, env: self.env.clone(), service: self.service }
    }

    pub(super) fn script(&self, item: Item<'_>) -> Result<Command, Mistake> {
        if item.is_list() {
            return Err(
                item.mistake(format!("`{}` must be one string, as you would type it in a shell", item.key))
            );
        }
        Ok(self.command(expand(item, &self.variables)?, item.line()))
    }

    /// One command, which may continue over several lines.
    pub(super) fn line(&self, item: Item<'_>) -> Result<Command, Mistake> {
        let script = self.script(item)?;
        Ok(Command { text: script.text.replace("\\\n", "").replace('\n', " ").trim().to_owned(), ..script })
    }

    /// One command, or a list of them.
    pub(super) fn lines(&self, item: Item<'_>) -> Result<Vec<Command>, Mistake> {
        let commands = item.list().into_iter().map(|it| self.line(it)).collect::<Result<Vec<_>, _>>()?;
        let texts: Vec<_> = commands.iter().map(|command| command.text.as_str()).collect();
        if texts.is_empty() || texts.contains(&"") {
            return Err(item.mistake(format!("`{}` must be a command, or a list of commands", item.key)));
        } else if are_words(&texts) {
            let (key, line) = (item.key, texts.join(" "));
            return Err(item.mistake(format!(
                "each entry of `{key}` is a whole command, but these look like the words of one: write \
                 {key} = {line:?}"
            )));
        }
        Ok(commands)
    }
}

pub(super) fn expand(item: Item<'_>, variables: &Variables) -> Result<String, Mistake> {
    template::expand(item.text()?, variables).map_err(|name| {
        let what = unknown("placeholder", name, &variables.keys().collect::<Vec<_>>());
        item.mistake_at(&format!("{{{name}}}"), format!("{what} (`{{{{{name}}}}}` keeps the braces)"))
    })
}

/// Whether a list of commands has an entry that only makes sense as an argument, or begins with a program
/// that needs one.
fn are_words(texts: &[&str]) -> bool {
    let [first, rest @ ..] = texts else { return false };
    let is_argument = |word: &&str| {
        word.starts_with('-')
            || word.trim_start_matches('n').chars().all(|it| it.is_ascii_digit() || ".:".contains(it))
            || !word.contains(' ') && word.rsplit_once('.').is_some_and(|(_, end)| SETTINGS.contains(&end))
    };
    let is_runner = RUNNERS.contains(first) || first.starts_with("python3.") && !first.contains(' ');
    rest.iter().any(is_argument) || !rest.is_empty() && is_runner
}

const SETTINGS: [&str; 8] = ["cfg", "conf", "ini", "json", "properties", "toml", "yaml", "yml"];
const RUNNERS: [&str; 11] =
    ["bash", "cargo", "go", "java", "node", "npm", "perl", "python", "python3", "ruby", "sh"];
