package server

import (
	"math"

	"github.com/spf13/pflag"
)

// addListenerFlags defines the flags for addresses and client connections.
func (c *Config) addListenerFlags(fs *pflag.FlagSet) {
	fs.Var(List(&c.ListenClientURLs, "urls"), "listen-client-urls", "URLs to listen on for client traffic")
	fs.Var(List(&c.ListenClientHTTPURLs, "urls"), "listen-client-http-urls", "URLs to listen on for HTTP/1 clients; --listen-client-urls then serves only gRPC")
	fs.Var(List(&c.AdvertiseClientURLs, "urls"), "advertise-client-urls", "URLs to advertise to clients (default: --listen-client-urls)")
	fs.Var(List(&c.ListenPeerURLs, "urls"), "listen-peer-urls", "URLs to listen on for peer traffic")
	fs.Var(List(&c.ListenMetricsURLs, "urls"), "listen-metrics-urls", "additional URLs on which to serve /metrics and /health")
	fs.Var(List(&c.CORS, "origins"), "cors", "origins, such as https://example.com, allowed to make cross-origin requests (*: any; default: none)")
	fs.Var(rangeValue[uint32]{&c.MaxConcurrentStreams, 1, 1, math.MaxUint32, "uint32"}, "max-concurrent-streams", "maximum number of concurrent calls on one client connection")
	fs.DurationVar(&c.KeepaliveMinTime, "grpc-keepalive-min-time", c.KeepaliveMinTime, "minimum time that a client must wait between pings")
	fs.DurationVar(&c.KeepaliveInterval, "grpc-keepalive-interval", c.KeepaliveInterval, "idle time after which the member pings a client (0: never)")
	fs.DurationVar(&c.KeepaliveTimeout, "grpc-keepalive-timeout", c.KeepaliveTimeout, "time to wait for a ping reply before closing the connection (0: no limit)")
	fs.BoolVar(&c.SocketReusePort, "socket-reuse-port", c.SocketReusePort, "set SO_REUSEPORT on listeners, to share the port with other processes")
	fs.BoolVar(&c.SocketReuseAddress, "socket-reuse-address", c.SocketReuseAddress, "set SO_REUSEADDR on listeners, to bind a port whose old connections are still closing (always set on Unix)")
}
