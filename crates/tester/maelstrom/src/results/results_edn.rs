//! Formats `results.edn`, with the keys that Maelstrom's tutorial and the Gossip Glomers tell readers to look
//! up.

use clojure_reader::edn::Edn;
use ovid_agent::sorted::SortedMap;
use ovid_checkers::history::{JepsenOperation, Outcome};
use ovid_checkers::jepsen::edn;
use serde_json::{Value, json};

/// `results` is the content of `results.json`.
pub(super) fn text(results: &Value, operations: &[JepsenOperation]) -> String {
    let mut by_f: SortedMap<&str, Vec<&JepsenOperation>> = SortedMap::new();
    for operation in operations {
        by_f.entry(&operation.call.f).or_default().push(operation);
    }
    let mut stats = counts(&operations.iter().collect::<Vec<_>>());
    stats["by-f"] = by_f.iter().map(|(f, operations)| (*f, counts(operations))).collect();
    let mut workload = results["workload"].as_object().cloned().unwrap_or_default();
    if let Some(latencies) = workload.remove("stable_latencies_ms") {
        workload.insert("stable-latencies".to_owned(), latencies);
    }
    let messages = &results["run"]["messages"];
    let net = |name: &str| json!({"msg-count": messages[name], "msgs-per-op": messages[format!("{name}_per_operation")]});
    let all = json!({
        "seed": results["seed"],
        "findings": results["findings"],
        "remarks": results["remarks"],
        "stats": stats,
        "availability": {"ok-fraction": results["run"]["availability"]},
        "net": {"all": net("all"), "servers": net("servers")},
        "workload": workload,
    });
    let valid = match results["valid"].as_str() {
        Some("valid") => Edn::Bool(true),
        Some("invalid") => Edn::Bool(false),
        _ => edn::keyword("unknown"),
    };
    let mut form = edn::of_json(&all, edn::keyword);
    if let Edn::Map(entries) = &mut form {
        entries.insert(edn::keyword("valid?"), valid);
    }
    format!("{form:#}\n")
}

fn counts(operations: &[&JepsenOperation]) -> Value {
    let ok = operations.iter().filter(|one| matches!(one.outcome, Outcome::Ok(_))).count();
    let failed = operations.iter().filter(|one| matches!(one.outcome, Outcome::Failed(_))).count();
    json!({"count": operations.len(), "ok-count": ok, "fail-count": failed, "info-count": operations.len() - ok - failed})
}
