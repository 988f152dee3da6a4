//! `ovid gossip tags` and `ovid gossip aggregate`.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::{Context as _, bail, ensure};
use clap::{Args, ValueEnum};
use ovid_agent::sorted::SortedMap;
use ovid_agent::text::print_note;
use serde::Deserialize;
use serde_json::Value;

use super::client::{DaemonArgs, Target};
use super::commands::{print, print_json, warn_of_problems};
use crate::daemon::model::MemberState;

#[derive(Debug, Args)]
pub struct TagsArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// Add or change a tag; can be repeated
    #[arg(long, value_name = "NAME=VALUE", value_parser = tag)]
    set: Vec<(String, String)>,
    /// Delete a tag; can be repeated
    #[arg(long, value_name = "NAME")]
    delete: Vec<String>,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub struct AggregateArgs {
    #[command(flatten)]
    daemon: DaemonArgs,
    /// What to compute; `count` is the number of live members that have the tag
    #[arg(value_enum)]
    function: Function,
    /// The name of the tag; its values must be numbers, except for `count`
    tag: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Function {
    Sum,
    Min,
    Max,
    Mean,
    Count,
}

#[derive(Debug, Deserialize)]
struct Member {
    name: String,
    state: MemberState,
    #[serde(default)]
    tags: BTreeMap<String, String>,
}

pub(super) fn tag(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE")?;
    Ok((name.to_owned(), value.to_owned()))
}

pub(super) fn tags(args: &TagsArgs) -> anyhow::Result<()> {
    let mut changes: SortedMap<&str, Option<&str>> = args.delete.iter().map(|name| (&**name, None)).collect();
    for (name, value) in &args.set {
        ensure!(changes.insert(name, Some(value)).is_none(), "the tag {name:?} is given twice");
    }
    if !changes.is_empty() {
        args.daemon.send("POST", Target::new(&["api", "tags"]), serde_json::to_vec(&changes)?.into())?;
    }
    let own: Value = args.daemon.get(Target::new(&["v1", "agent", "self"]))?;
    let members: Vec<Member> = args.daemon.get(Target::new(&["api", "members"]))?;
    let own = members.iter().find(|member| own["Config"]["NodeName"] == member.name);
    let tags = &own.context("the daemon does not list itself as a member")?.tags;
    if args.json {
        return print_json(tags);
    }
    tags.iter().try_for_each(|(name, value)| print(&format!("{name}={value}\n")))
}

pub(super) fn aggregate(args: &AggregateArgs) -> anyhow::Result<ExitCode> {
    let members: Vec<Member> = args.daemon.get(Target::new(&["api", "members"]))?;
    warn_of_problems(&args.daemon);
    let live = members.iter().filter(|member| member.state.is_alive());
    let values: Vec<(&str, &str)> =
        live.filter_map(|member| Some((&*member.name, &**member.tags.get(&args.tag)?))).collect();
    if values.is_empty() && args.function != Function::Count {
        print_note(&format!("ovid: no live member has the tag {:?}; see `ovid gossip members`", args.tag));
        return Ok(ExitCode::FAILURE);
    }
    print(&format!("{}\n", compute(args.function, &values)?))?;
    Ok(ExitCode::SUCCESS)
}

/// Aggregates the values, each of which comes with its member's name. Whole numbers stay exact.
#[expect(clippy::cast_precision_loss, reason = "the number of members is far below 2^52")]
fn compute(function: Function, values: &[(&str, &str)]) -> anyhow::Result<String> {
    let whole: Option<Vec<i128>> = values.iter().map(|(_, text)| text.trim().parse().ok()).collect();
    let exact = whole.and_then(|whole| match function {
        Function::Sum => whole.into_iter().try_fold(0, i128::checked_add),
        Function::Min => whole.into_iter().min(),
        Function::Max => whole.into_iter().max(),
        Function::Mean | Function::Count => None,
    });
    if let Some(exact) = exact {
        return Ok(exact.to_string());
    }
    let number = |(member, text): &(&str, &str)| match text.trim().parse::<f64>() {
        Ok(number) if number.is_finite() => Ok(number),
        _ => bail!("the member {member} has the value {text:?}, which is not a number"),
    };
    let numbers = || values.iter().map(number).collect::<anyhow::Result<Vec<f64>>>().map(Vec::into_iter);
    let result = match function {
        Function::Count => return Ok(values.len().to_string()),
        Function::Sum => numbers()?.sum(),
        Function::Min => numbers()?.fold(f64::INFINITY, f64::min),
        Function::Max => numbers()?.fold(f64::NEG_INFINITY, f64::max),
        Function::Mean => numbers()?.sum::<f64>() / values.len() as f64,
    };
    ensure!(result.is_finite(), "the result is too large for a floating-point number");
    // Rounding to 15 digits hides the error of binary fractions, so that 0.1 + 0.2 is 0.3.
    Ok(format!("{result:.14e}").parse::<f64>()?.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aggregates_are_exact_and_reject_what_is_no_number() {
        let of = |function, values: &[&str]| {
            let values: Vec<_> = values.iter().map(|value| ("anna", *value)).collect();
            compute(function, &values).unwrap_or_else(|error| error.to_string())
        };
        assert_eq!(of(Function::Sum, &["9007199254740993", " 2"]), "9007199254740995");
        assert_eq!(of(Function::Sum, &["0.1", "0.2"]), "0.3");
        assert_eq!(of(Function::Min, &["10", "9", "-1.5"]), "-1.5");
        assert_eq!(of(Function::Max, &["10", "9"]), "10");
        assert_eq!(of(Function::Mean, &["1", "2"]), "1.5");
        assert_eq!(of(Function::Count, &["blue", "1"]), "2");
        for text in ["NaN", "inf", "", "4 GiB", "1,5"] {
            assert!(of(Function::Max, &["1", text]).starts_with("the member anna has the value"), "{text}");
        }
        assert!(of(Function::Sum, &["1e308", "1e308"]).contains("too large"));
    }
}
