//! `ovid maelstrom check`: checks a history that Jepsen, Maelstrom or another program recorded.

use std::fs::File;
use std::io::{self, Read};
use std::path::PathBuf;

use anyhow::{Context, anyhow, ensure};
use clap::{Args, ValueEnum};
use ovid_agent::text::{plural, print_result, printable};
use ovid_checkers::history::{Finding, Model, TransactionKind, Validity, Verdict};
use ovid_checkers::jepsen::check::{Check, Checker, NO_KAFKA};
use ovid_checkers::jepsen::events::{self, History};
use ovid_checkers::workloads::SEARCH_LIMIT;
use ovid_search::{describe_findings, figure_rows, table, verdict_word};
use serde_json::{Value, json};

use crate::options::WorkloadName;

#[derive(Debug, Args)]
pub struct CheckArgs {
    /// A Jepsen history in EDN or JSON, such as store/latest/history.edn; - reads standard input
    file: PathBuf,
    /// The workload of the history [default: inferred from its operations]
    #[arg(short, long, value_name = "NAME")]
    workload: Option<WorkloadName>,
    /// The consistency model that transactions must satisfy
    #[arg(long, alias = "consistency-model", value_name = "MODEL", default_value = "strict-serializable")]
    consistency_models: Model,
    /// The number of steps after which the search for a valid order gives up, for lin-kv (per key) and
    /// txn-rw-register
    #[arg(long, value_name = "STEPS", default_value_t = SEARCH_LIMIT)]
    search_limit: u64,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) fn run(args: &CheckArgs) -> anyhow::Result<Validity> {
    let name = args.file.display();
    let in_file = |why: String| anyhow!("{name}: {}", printable(&why, ""));
    let history =
        events::parse(&args.read().with_context(|| format!("cannot read {name}"))?).map_err(in_file)?;
    let checker = args.workload.map_or_else(|| Checker::of(&history), checker_of).map_err(in_file)?;
    let mut check = Check::new(&history);
    let verdict = check.run(checker, args.consistency_models, args.search_limit).map_err(in_file)?;
    if args.json {
        print_result(&format!("{:#}", as_json(&verdict, &history, &check.remarks)))?;
        return Ok(verdict.validity);
    }
    let count = plural(history.operations.len(), "operation");
    let mut lines =
        vec![format!("{}: {count}, checked for {}", verdict_word(verdict.validity), args.property(checker))];
    lines.extend(describe_findings(&verdict.findings, |operation| check.describe(operation)));
    lines.extend(check.remarks.iter().map(|remark| format!("\nNote: {remark}")));
    lines.push(String::new());
    lines.extend(table(&figure_rows(&verdict.figures)));
    print_result(&printable(&lines.join("\n"), "\n"))?;
    Ok(verdict.validity)
}

impl CheckArgs {
    fn read(&self) -> anyhow::Result<String> {
        let source: Box<dyn Read> = if self.file.as_os_str() == "-" {
            Box::new(io::stdin())
        } else {
            Box::new(File::open(&self.file)?)
        };
        let mut bytes = Vec::new();
        source.take(BYTES_MAX + 1).read_to_end(&mut bytes)?;
        ensure!(bytes.len() as u64 <= BYTES_MAX, "it is larger than {} MiB", BYTES_MAX >> 20);
        String::from_utf8(bytes)
            .ok()
            .context("it is not UTF-8 text; save the history as EDN or JSON in UTF-8")
    }

    /// Names the property that a valid history satisfies.
    fn property(&self, checker: Checker) -> String {
        let model = self.consistency_models.to_possible_value().expect("no model is hidden");
        match checker {
            Checker::Echo => "correct echoes".to_owned(),
            Checker::UniqueIds => "unique ids".to_owned(),
            Checker::Set => "complete final reads of a set".to_owned(),
            Checker::Counter => "correct final reads of a counter".to_owned(),
            Checker::Registers => "linearizable registers".to_owned(),
            Checker::Transactions(TransactionKind::Register) => {
                format!("{} register transactions", model.get_name())
            }
            Checker::Transactions(TransactionKind::ListAppend) => {
                format!("{} list transactions", model.get_name())
            }
        }
    }
}

/// The format is documented in `docs/lab/maelstrom.md`.
fn as_json(verdict: &Verdict, history: &History, notes: &[String]) -> Value {
    let operation = |&index: &usize| {
        let call = &history.operations[index].call;
        json!({"line": history.lines[index], "f": call.f, "value": call.value})
    };
    let finding = |finding: &Finding| {
        let operations: Vec<_> = finding.operations.iter().map(operation).collect();
        json!({"message": finding.what, "operations": operations})
    };
    let findings: Vec<_> = verdict.findings.iter().map(finding).collect();
    json!({"valid": verdict.validity, "findings": findings, "notes": notes, "figures": verdict.figures})
}

fn checker_of(workload: WorkloadName) -> Result<Checker, String> {
    Ok(match workload {
        WorkloadName::Echo => Checker::Echo,
        WorkloadName::UniqueIds => Checker::UniqueIds,
        WorkloadName::Broadcast | WorkloadName::GSet => Checker::Set,
        WorkloadName::GCounter | WorkloadName::PnCounter => Checker::Counter,
        WorkloadName::Kafka => return Err(NO_KAFKA.to_owned()),
        WorkloadName::TxnRwRegister => Checker::Transactions(TransactionKind::Register),
        WorkloadName::TxnListAppend => Checker::Transactions(TransactionKind::ListAppend),
        WorkloadName::LinKv => Checker::Registers,
    })
}

/// The whole history is held in memory.
const BYTES_MAX: u64 = 512 << 20;
