use super::*;

#[test]
fn thresholds_hold_back_results_until_enough_agree() {
    let check = serde_json::json!({
        "Name": "c", "Args": ["x"], "Interval": "1s",
        "SuccessBeforePassing": 2, "FailuresBeforeWarning": 2, "FailuresBeforeCritical": 3,
    });
    let check = crate::daemon::consul::definition::check("", &check).expect("valid");
    let mut host = Host::new();
    host.checks.register(host.now, check).expect("valid");
    let statuses = "02022202200".chars().map(|exit| {
        host.begin_run();
        host.end_command(CommandExit::Status(if exit == '0' { 0 } else { 2 }), "");
        format!("{:?}", host.state().0).remove(0)
    });
    assert_eq!(statuses.collect::<String>(), "PPPPWCCCCCP");
}
