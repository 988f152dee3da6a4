//! Fills in placeholders such as `{address}`.
//!
//! Commands and configuration files are full of other braces. Only a name in braces is a placeholder, and not
//! after `$` or `%`, as in the shell's `${HOME}` and curl's `%{http_code}`. `{{name}}` stands for `{name}`.

use ovid_agent::sorted::SortedMap;

pub(crate) type Variables = SortedMap<String, String>;

/// The error is the name of an unknown variable.
pub(crate) fn expand<'a>(text: &'a str, variables: &Variables) -> Result<String, &'a str> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('{') {
        expanded += before;
        let name = &after[..after.find(|it| !is_in_name(it)).unwrap_or(after.len())];
        let is_name = name.starts_with(|it: char| it.is_ascii_alphabetic()) && !name.contains("..");
        match after[name.len()..].strip_prefix('}').filter(|_| is_name && !before.ends_with(['$', '%'])) {
            Some(tail) if before.is_empty() && expanded.ends_with('{') && tail.starts_with('}') => {
                expanded += name;
                rest = tail;
            }
            Some(tail) => {
                expanded += variables.get(name).ok_or(name)?;
                rest = tail;
            }
            None => {
                expanded.push('{');
                rest = after;
            }
        }
    }
    Ok(expanded + rest)
}

pub(crate) fn is_in_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || "_-.".contains(character)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_in_braces_are_replaced() {
        let variables = Variables::from([("name".to_owned(), "{n1}".to_owned())]);
        let expanded = |text| expand(text, &variables);
        assert_eq!(expanded(r#"{"a": {name}} {name}{name}"#).unwrap(), r#"{"a": {n1}} {n1}{n1}"#);
        assert_eq!(expanded("{{name}} {{print}}").unwrap(), "{name} {print}");
        for unchanged in ["${HOME} %{http_code}", "{ a } {} {1} {a..c} {a,b} {é} {", "}{name"] {
            assert_eq!(expanded(unchanged).unwrap(), unchanged);
        }
        assert_eq!(expanded("a {nmae}"), Err("nmae"));
    }
}
