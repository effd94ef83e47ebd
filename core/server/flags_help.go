package server

// A Subject is a heading in `muster server --help` and the flags listed under it.
type Subject struct {
	Title string
	Flags []string
}

// Subjects returns the help headings, most important first. Each visible flag appears once.
func Subjects() []Subject {
	return []Subject{
		{"Member", []string{"name", "data-dir", "wal-dir", "config-file"}},
		{"Secure setup", []string{"init", "enroll-file", "admin-profile", "new-admin-profile"}},
		{"Addresses", []string{
			"listen-client-urls", "advertise-client-urls", "listen-peer-urls", "initial-advertise-peer-urls", "listen-metrics-urls", "listen-client-http-urls",
			"allow-insecure", "host-whitelist", "cors", "socket-reuse-port", "socket-reuse-address",
		}},
		{"Cluster", []string{
			"join", "join-token-file", "initial-cluster", "initial-cluster-state", "initial-cluster-token",
			"heartbeat-interval", "election-timeout", "max-learners", "strict-reconfig-check", "force-new-cluster", "max-feature-level",
		}},
		{"Client TLS", []string{
			"cert-file", "key-file", "trusted-ca-file", "client-cert-auth", "client-cert-optional", "client-cert-allowed-hostname", "client-crl-file", "auto-tls",
			"tls-min-version", "tls-max-version", "cipher-suites", "self-signed-cert-validity",
		}},
		{"Peer TLS", []string{
			"peer-cert-file", "peer-key-file", "peer-trusted-ca-file", "peer-client-cert-auth", "peer-client-cert-file", "peer-client-key-file",
			"peer-cert-allowed-cn", "peer-cert-allowed-hostname", "peer-skip-client-san-verification", "peer-crl-file", "peer-auto-tls",
		}},
		{"Authentication", []string{"initial-root-password-file", "auth-token", "auth-token-ttl", "bcrypt-cost"}},
		{"Storage and compaction", []string{"quota-backend-bytes", "auto-compaction-mode", "auto-compaction-retention", "initial-auto-compaction-retention", "snapshot-count", "memory-mlock", "unsafe-no-fsync"}},
		{"Requests", []string{
			"max-request-bytes", "max-txn-ops", "max-pending-requests", "max-concurrent-streams",
			"grpc-keepalive-min-time", "grpc-keepalive-interval", "grpc-keepalive-timeout", "watch-progress-notify-interval", "enable-grpc-gateway", "enable-v2",
		}},
		{"Logs, metrics and traces", []string{
			"log-level", "log-format", "log-outputs", "enable-log-rotation", "log-rotation-config-json", "warning-unary-request-duration", "metrics", "enable-pprof",
			"enable-distributed-tracing", "distributed-tracing-address", "distributed-tracing-service-name", "distributed-tracing-instance-id", "distributed-tracing-sampling-rate",
		}},
		{"Discovery of the initial members", []string{
			"discovery-srv", "discovery-srv-name", "discovery-token", "discovery-endpoints", "discovery-user", "discovery-password",
			"discovery-cacert", "discovery-cert", "discovery-key", "discovery-insecure-transport", "discovery-insecure-skip-tls-verify",
			"discovery-dial-timeout", "discovery-request-timeout",
		}},
	}
}
