//! Tells the user about the keys that nothing has read. One that is not listed here stops the test, so a key
//! of a later Compose cannot go unnoticed.

use anyhow::ensure;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::text::listed;
use serde_json::Value;

/// For each key, the services and other entries that have it, with their values.
type Uses = SortedMap<String, SortedSet<String>>;

pub(super) fn report(document: &Value, ignored: &[&str]) -> anyhow::Result<()> {
    let mut uses = Uses::new();
    for (section, value) in document.as_object().into_iter().flatten().filter(|it| !it.0.starts_with("x-")) {
        match value.as_object() {
            Some(entries) => {
                for (name, entry) in entries {
                    collect(if section == "services" { "" } else { section }, entry, name, &mut uses);
                }
            }
            None => collect(section, value, "the project", &mut uses),
        }
    }
    uses.retain(|key, _| !ignored.iter().any(|it| key == it || key.starts_with(&format!("{it}."))));
    let describe = |(key, owners): (&String, &SortedSet<String>)| format!("`{key}` of {}", listed(owners));
    for (keys, why) in WITHOUT_EFFECT {
        let found: Vec<_> = uses.iter().filter(|(key, _)| has(keys, key)).map(describe).collect();
        if !found.is_empty() {
            super::note(&format!("{why}, so this has no effect: {}.", found.join("; ")));
        }
        uses.retain(|key, _| !has(keys, key));
    }
    ensure!(
        uses.is_empty(),
        "ovid does not support these keys:\n  {}\nTo run without them, add ignore = {:?}. To leave out a \
         whole service, list it in `omit`.",
        uses.iter().map(describe).collect::<Vec<_>>().join("\n  "),
        uses.keys().collect::<Vec<_>>()
    );
    Ok(())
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
        Value::String(text) if !is_noted => format!("{owner} ({text})"),
        _ => owner.to_owned(),
    };
    uses.entry(key.to_owned()).or_default().insert(text);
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
         oom_score_adj pids_limit shm_size ulimits blkio_config storage_opt volumes.tmpfs.size tmpfs_options",
        "A service has only the limits of the system file",
    ),
    ("tty stdin_open", "A service has neither a terminal nor input"),
    ("dns dns_opt dns_search external_links networks.external", "Nothing outside the project can be reached"),
    (
        "networks.enable_ipv6 ipv6_address mac_address networks.driver_opts",
        "A network is a plain bridge for IPv4",
    ),
    ("volumes.external", "Every volume is new"),
];
