//! Tells the user about the keys that nothing has read. One that is not listed here stops the test, so a key
//! of a later Compose cannot go unnoticed.

use anyhow::bail;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::listed;
use serde_json::Value;

/// For each key, the services and other entries that have it, each with its value in brackets.
type Uses = SortedMap<String, SortedSet<(String, String)>>;

/// `failures` are the services that could not be read. One message names all that must be left out.
pub(super) fn report(
    document: &Value,
    ignored: &[&str],
    failures: Vec<(String, anyhow::Error)>,
    inactive: &[String],
) -> anyhow::Result<()> {
    let mut uses = Uses::new();
    for (section, value) in document.as_object().into_iter().flatten().filter(|it| !it.0.starts_with("x-")) {
        match value.as_object() {
            Some(entries) if section == "services" => {
                entries.iter().for_each(|(name, entry)| collect("", entry, name, &mut uses));
            }
            Some(entries) => {
                for (name, entry) in entries {
                    collect(section, entry, &format!("{section}.{name}"), &mut uses);
                }
            }
            None => collect(section, value, "the project", &mut uses),
        }
    }
    uses.retain(|key, _| !ignored.iter().any(|it| key == it || key.starts_with(&format!("{it}."))));
    for (keys, why) in WITHOUT_EFFECT {
        let found = uses.iter().filter(|(key, _)| has(keys, key));
        let found: Vec<_> =
            found.map(|(key, all)| format!("`{key}` of {}", listed(all.iter().map(|it| &it.0)))).collect();
        if !found.is_empty() {
            super::note(&format!("{why}, so this has no effect: {}.", found.join("; ")));
        }
        uses.retain(|key, _| !has(keys, key));
    }
    let mut refusals = SortedMap::<_, Vec<_>>::new();
    for (key, (owner, value)) in uses.iter().flat_map(|(key, all)| all.iter().map(move |it| (key, it))) {
        let text = match key.as_str() {
            "volumes.source" => format!("a bind of the machine's kernel or daemons{value}"),
            "devices.source" => format!("`devices`{value}"),
            "devices.target" | "devices.permissions" if uses.contains_key("devices.source") => continue,
            _ => format!("`{key}`{value}"),
        };
        refusals.entry(owner.clone()).or_default().push(text);
    }
    let mut lines: SortedMap<_, _> = refusals
        .into_iter()
        .map(|(owner, keys)| (owner, format!("ovid does not support {}", listed(keys))))
        .collect();
    lines
        .extend(failures.into_iter().map(|(name, error)| (name, format!("{error:#}").replace('\n', "\n  "))));
    if lines.is_empty() {
        return Ok(());
    }
    let services: Vec<_> = lines.keys().filter(|&name| document["services"].get(name).is_some()).collect();
    let mut text: Vec<_> = lines.iter().map(|(owner, why)| format!("  {owner}: {why}")).collect();
    let count = document["services"].as_object().map_or(0, serde_json::Map::len) - inactive.len();
    if (1..count).contains(&services.len()) {
        let flag = services.iter().map(|name| name.as_str()).collect::<Vec<_>>().join(",");
        text.push(format!(
            "To test the rest, pass --omit {flag}, or add omit = {services:?} to the system file."
        ));
    }
    if !uses.is_empty() {
        let keys = uses.keys().map(|it| if it.starts_with("devices.") { "devices" } else { it });
        let keys: Vec<_> = keys.collect::<SortedSet<_>>().into_iter().collect();
        text.push(format!(
            "To run without those keys, add ignore = {keys:?} to the system file, which `ovid test --init` writes."
        ));
    }
    bail!("a part of the project cannot run:\n{}", text.join("\n"))
}

fn collect(key: &str, value: &Value, owner: &str, uses: &mut Uses) {
    let is_noted = WITHOUT_EFFECT.iter().any(|(keys, _)| has(keys, key));
    let text = match value {
        _ if has(HARMLESS, key) => return,
        Value::Null | Value::Bool(false) => return,
        Value::String(text) if text.is_empty() => return,
        Value::Array(all) => return all.iter().for_each(|it| collect(key, it, owner, uses)),
        Value::Object(all) if !is_noted || all.is_empty() => {
            for (name, inner) in all.iter().filter(|(name, _)| !name.starts_with("x-")) {
                collect(format!("{key}.{name}").trim_start_matches('.'), inner, owner, uses);
            }
            return;
        }
        Value::String(text) if !is_noted => format!(" ({text})"),
        _ => String::new(),
    };
    uses.entry(key.to_owned()).or_default().insert((owner.to_owned(), text));
}

fn has(keys: &str, key: &str) -> bool {
    keys.split(' ').any(|it| it == key)
}

/// These concern building, pulling, Swarm, or what Docker shows. A container cannot notice them.
const HARMLESS: &str = "version build develop pull_policy pull_refresh_after attach logging labels \
    label_file annotations deploy.labels deploy.mode deploy.placement deploy.update_config \
    deploy.rollback_config deploy.endpoint_mode deploy.restart_policy.delay deploy.restart_policy.window \
    ports.mode ports.name ports.host_ip ports.app_protocol networks.labels networks.attachable \
    networks.enable_ipv4 volumes.labels volumes.name volumes.consistency volumes.bind.selinux \
    volumes.bind.propagation volumes.volume.labels secrets.name secrets.labels configs.name configs.labels";
const WITHOUT_EFFECT: [(&str, &str); 6] = [
    (
        "cpus cpuset cpu_count cpu_percent cpu_period cpu_quota cpu_shares cpu_rt_period cpu_rt_runtime",
        "All hosts share one virtual CPU",
    ),
    (
        "deploy.resources mem_limit mem_reservation mem_swappiness memswap_limit oom_kill_disable \
         oom_score_adj sysctls cgroup_parent pids_limit shm_size ulimits blkio_config storage_opt volumes.tmpfs.size tmpfs_options",
        "A service has only the limits of the system file",
    ),
    ("tty stdin_open", "A service has neither a terminal nor input"),
    (
        "dns dns_opt dns_search external_links networks.external host-gateway",
        "Nothing outside the project can be reached",
    ),
    (
        "networks.enable_ipv6 ipv6_address mac_address networks.driver_opts",
        "A network is a plain bridge for IPv4",
    ),
    ("volumes.external volumes.driver_opts", "Every volume is new"),
];
