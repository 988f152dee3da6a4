//! What becomes of the settings of a Consul agent that this daemon does not have.
//!
//! **Invariant.** A setting is ignored only if it is listed here as one that restricts nobody's access. An
//! unknown setting is an error, as in Consul, because it may be a misspelt or newer restriction.

use serde_json::Value;

use super::agent::NotApplied;

/// The restrictions that cannot be obeyed, each with what to do instead. They are errors if they are on.
const RESTRICTIONS: [(&str, &str); 7] = [
    (
        "verify_incoming verify_incoming_https",
        "clients' certificates are not verified, and members prove themselves with the cluster key: guard \
         the API with ACLs or --token",
    ),
    (
        "verify_incoming_rpc verify_outgoing verify_server_hostname tls.internal_rpc.verify_incoming \
         tls.internal_rpc.verify_outgoing tls.internal_rpc.verify_server_hostname",
        "members have no certificates, and the cluster key alone admits them: keep that key secret",
    ),
    (
        "tls_min_version tls_cipher_suites",
        "HTTPS always offers TLS 1.2 and 1.3, with forward secrecy and authenticated encryption: put a \
         proxy in front to offer less",
    ),
    ("serf_lan_allowed_cidrs", "the gossip port accepts any host that has the cluster key: use a firewall"),
    ("disable_keyring_file", "the cluster key is always saved in the data folder: encrypt that disk"),
    ("partition segment segments", "a cluster is not divided: run separate clusters"),
    ("auto_config.enabled audit.enabled", "ovid has no equivalent: keep all settings and logs on this host"),
];

/// The settings that restrict nobody's access, with the reason why they have no effect. A name also stands
/// for the fields inside it.
const IGNORED: [(&str, &str); 6] = [
    ("watches", "watches are not supported; run `consul watch`, or use --event-handler"),
    ("skip_leave_on_interrupt", "leave_on_terminate applies to SIGINT too"),
    ("recursors recursor", "DNS queries are never forwarded"),
    ("encrypt_verify_incoming encrypt_verify_outgoing", "gossip is always encrypted"),
    (
        "acl.down_policy acl.policy_ttl acl.role_ttl acl.token_ttl acl.disabled_ttl \
         acl.enable_token_replication acl.enable_token_persistence acl.msp_disable_bootstrap \
         acl.tokens.agent acl.tokens.replication acl.tokens.config_file_service_registration \
         acl.tokens.managed_service_provider acl_down_policy acl_ttl acl_agent_token acl_replication_token \
         enable_acl_replication acl_disabled_ttl acl_enforce_version_8",
        "each daemon checks all requests against the tokens in its own files",
    ),
    (
        "addresses.grpc addresses.grpc_tls advertise_addr_ipv4 advertise_addr_ipv6 advertise_addr_wan \
         advertise_addr_wan_ipv4 advertise_addr_wan_ipv6 advertise_reconnect_timeout alt_domain audit \
         auto_config auto_encrypt auto_reload_config autopilot ca_path cache check_output_max_size \
         check_update_interval cloud config_entries connect default_intention_policy default_query_time \
         disable_anonymous_signature disable_coordinates disable_host_node_id \
         disable_http_unprintable_char_filter disable_kv_key_validation disable_remote_exec \
         disable_update_check discard_check_output discovery_max_stale dns_config \
         enable_agent_tls_for_checks enable_central_service_config enable_debug enable_syslog \
         enable_xds_load_balancing experiments gossip_lan gossip_wan http_config.max_header_bytes \
         http_config.response_headers http_config.use_cache license_path limits locality log_file log_json \
         log_rotate_bytes log_rotate_duration log_rotate_max_files max_query_time node_id non_voting_server \
         peering performance pid_file ports.expose_max_port ports.expose_min_port ports.grpc ports.grpc_tls \
         ports.proxy_max_port ports.proxy_min_port ports.serf_wan ports.server ports.sidecar_max_port \
         ports.sidecar_min_port primary_datacenter primary_gateways primary_gateways_interval protocol \
         raft_boltdb raft_logstore raft_prevote_disabled raft_protocol raft_snapshot_interval \
         raft_snapshot_threshold raft_trailing_logs read_replica reconnect_timeout reconnect_timeout_wan \
         rejoin_after_leave reporting retry_interval retry_interval_wan retry_join_wan retry_max \
         retry_max_wan rpc serf_wan serf_wan_allowed_cidrs server_name server_rejoin_age_max \
         session_ttl_min snapshot_agent start_join_wan syslog_facility tagged_addresses telemetry tls.grpc \
         tls.internal_rpc.ca_file tls.internal_rpc.ca_path tls.internal_rpc.cert_file \
         tls.internal_rpc.key_file tls.internal_rpc.tls_cipher_suites tls.internal_rpc.tls_min_version \
         tls_prefer_server_cipher_suites translate_wan_addrs ui_config.content_path \
         ui_config.dashboard_url_templates ui_config.dir ui_config.hcp_enabled ui_config.metrics_provider \
         ui_config.metrics_provider_files ui_config.metrics_provider_options_json ui_config.metrics_proxy \
         ui_content_path ui_dir unix_sockets use_streaming_backend xds",
        "ovid has no equivalent",
    ),
];

/// The supported settings that an error suggests for a misspelt name.
const SUGGESTED: &str = "service services check checks node_name node_meta datacenter retry_join encrypt \
    bind_addr client_addr advertise_addr ports acl acl.enabled acl.default_policy http_config \
    http_config.block_endpoints http_config.allow_write_http_from";

/// The values of restrictions that ask for no more than this daemon does anyway.
const MET: [&str; 9] =
    ["", "default", "tls10", "tls11", "tls12", "TLS_AUTO", "TLSv1_0", "TLSv1_1", "TLSv1_2"];

pub(super) fn judge(name: &str, value: &Value) -> NotApplied {
    if let Some((_, why)) = RESTRICTIONS.iter().find(|(names, _)| names.split(' ').any(|it| it == name)) {
        let is_off = *value == false
            || MET.iter().any(|text| value == text)
            || value.as_array().is_some_and(Vec::is_empty);
        if is_off {
            return NotApplied::Ignored("ignored, because this value restricts nothing further".to_owned());
        }
        return NotApplied::Invalid(format!(
            "this restriction cannot be obeyed; {why}, and remove the setting"
        ));
    }
    let covers =
        |known: &str| name.strip_prefix(known).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'));
    if let Some((_, why)) = IGNORED.iter().find(|(names, _)| names.split(' ').any(covers)) {
        return NotApplied::Ignored(format!("ignored, because {why}"));
    }
    let distance = |known: &&str| strsim::damerau_levenshtein(known, name);
    NotApplied::Invalid(match SUGGESTED.split(' ').min_by_key(distance).filter(|near| distance(near) <= 2) {
        _ if matches!(name, "name" | "id" | "port" | "tags") => {
            "unknown; a service's fields belong inside `service`".to_owned()
        }
        Some(near) => format!("unknown; do you mean `{near}`?"),
        None => "unknown; correct the name, or remove the setting if it restricts nobody's access".to_owned(),
    })
}
