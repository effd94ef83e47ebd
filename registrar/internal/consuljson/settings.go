package consuljson

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

// known lists the top-level settings in Consul's agent configuration reference, and the internal
// settings that Consul also accepts.
const known = `
	ae_interval check_deregister_interval_min check_reap_interval segment_* sync_coordinate_* acl acl_* addresses
	advertise_* alt_domain audit auto_* autopilot bind_addr bootstrap bootstrap_expect ca_file ca_path cache
	cert_file check_output_max_size check_update_interval client_addr cloud config_entries connect data_dir
	datacenter default_* disable_* discard_check_output discovery_max_stale dns_config domain enable_* encrypt
	encrypt_* experiments gossip_* http_config key_file leave_on_terminate license_* limits locality log_*
	max_query_time node_* non_voting_server partition peering performance pid_file ports primary_* protocol raft_*
	read_replica reconnect_* recursors rejoin_after_leave reporting retry_* rpc segment segments serf_* server
	server_* session_ttl_min skip_leave_on_interrupt start_join start_join_wan syslog_facility telemetry tls tls_*
	translate_wan_addrs ui ui_* unix_sockets use_streaming_backend verify_* watches xds`

// harmless lists the settings that concern only how Consul itself runs, or that Muster refuses with
// an error where they would matter.
const harmless = `
	acl.down_policy acl.enable_token_* acl.policy_ttl acl.role_ttl acl.token_ttl acl.tokens acl.default_policy
	acl_agent_* acl_master_token acl_replication_token acl_token acl_ttl ae_interval auto_encrypt auto_reload_config
	autopilot bootstrap bootstrap_expect ca_file ca_path cache cert_file check_reap_interval check_update_interval
	cloud data_dir disable_anonymous_signature disable_coordinates disable_host_node_id disable_keyring_file
	disable_remote_exec disable_update_check dns_config.cache_max_age dns_config.disable_compression
	dns_config.use_cache enable_debug enable_local_script_checks enable_script_checks enable_syslog encrypt
	encrypt_* gossip_* http_config.use_cache key_file leave_on_terminate license_* log_* node_id non_voting_server
	performance pid_file ports.serf_* ports.server primary_datacenter protocol raft_* read_replica reconnect_*
	rejoin_after_leave reporting retry_interval* retry_join retry_max* rpc serf_* server server_*
	skip_leave_on_interrupt start_join sync_coordinate_* syslog_facility telemetry tls tls_* ui ui_*
	use_streaming_backend verify_* xds`

// mixed lists the blocks whose settings are judged one by one.
const mixed = "acl dns_config http_config ports"

// defaults holds those of Consul's default values that are not empty.
var defaults = map[string]string{
	"bind_addr":              "0.0.0.0",
	"client_addr":            "127.0.0.1",
	"dns_config.allow_stale": "true",
	"dns_config.enable_additional_node_meta_txt": "true",
	"ports.dns":   "8600",
	"ports.grpc":  "-1",
	"ports.http":  "8500",
	"ports.https": "-1",
}

// isListed reports whether name is among the patterns, each of which may end in an asterisk.
func isListed(patterns, name string) bool {
	for pattern := range strings.FieldsSeq(patterns) {
		prefix, open := strings.CutSuffix(pattern, "*")
		if name == pattern || (open && strings.HasPrefix(name, prefix)) {
			return true
		}
	}
	return false
}

// significant returns the parts of a setting that are neither harmless nor Consul's default.
func significant(name string, value any) (settings []consuldef.Setting) {
	text := ""
	switch value := value.(type) {
	case []any:
	case map[string]any:
		if isListed(mixed, name) {
			for _, key := range slices.Sorted(maps.Keys(value)) {
				settings = append(settings, significant(name+"."+strings.ToLower(key), value[key])...)
			}
			return settings
		}
	default:
		text = fmt.Sprint(value)
	}

	isDefault := isEmpty(value)
	if usual, ok := defaults[name]; ok {
		isDefault = text == usual
	}
	if isDefault || isListed(harmless, name) {
		return nil
	}
	return []consuldef.Setting{{Name: name, Value: text}}
}
