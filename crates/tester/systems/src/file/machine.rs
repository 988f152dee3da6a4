//! The table `machine`, which fixes sources of variation or leaves them to the seed.

use ovid_search::{Machine, Source};

use crate::file::document::{Mistake, Table};

/// The machines on which a system may run.
#[derive(Debug, Default)]
pub(crate) struct Machines {
    pub(crate) fixed: Machine,
    /// The sources that are `any`, which a seed chooses even where it otherwise would not.
    pub(crate) varied: Vec<Source>,
    /// Whether it chooses no others.
    pub(crate) is_graded: bool,
}

impl Machines {
    pub(super) fn read(top: &Table<'_>) -> Result<Self, Mistake> {
        let mut machines = Self::default();
        for item in top.entries("machine")? {
            let source = Source::named(item.key).map_err(|why| item.mistake(why))?;
            // TOML has numbers and times without quotes.
            match item.text().unwrap_or(item.spelling()) {
                "any" => machines.varied.push(source),
                text => {
                    let value = source.parse(text).map_err(|why| item.mistake(why))?;
                    machines.fixed = machines.fixed.with(source, value);
                }
            }
        }
        Ok(machines)
    }
}
