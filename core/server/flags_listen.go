package server

import (
	"github.com/spf13/pflag"
)

// addListenerFlags puts on where the member is reached, and how it treats connections.
func (c *Config) addListenerFlags(fs *pflag.FlagSet) {
	fs.Var(List(&c.ListenClientURLs, "urls"), "listen-client-urls", "where clients are served")
	fs.Var(List(&c.ListenClientHTTPURLs, "urls"), "listen-client-http-urls", "where HTTP/1 is served to clients, which --listen-client-urls then doesn't do")
	fs.Var(List(&c.AdvertiseClientURLs, "urls"), "advertise-client-urls", "where clients find this member (default: the listening URLs)")
	fs.Var(List(&c.ListenPeerURLs, "urls"), "listen-peer-urls", "where other members are heard")
	fs.Var(List(&c.ListenMetricsURLs, "urls"), "listen-metrics-urls", "where /metrics and /health are served beside --listen-client-urls")
	fs.Var(List(&c.CORS, "origins"), "cors", "web sites, such as https://example.com, whose pages may talk to this member (*: any; default: none)")
	fs.Var(streamCount{&c.MaxConcurrentStreams}, "max-concurrent-streams", "calls a client connection may have open at a time")
	fs.DurationVar(&c.KeepaliveMinTime, "grpc-keepalive-min-time", c.KeepaliveMinTime, "how long a client has to wait between two pings")
	fs.DurationVar(&c.KeepaliveInterval, "grpc-keepalive-interval", c.KeepaliveInterval, "how long a client may be silent before it is asked whether it is there (0: for ever)")
	fs.DurationVar(&c.KeepaliveTimeout, "grpc-keepalive-timeout", c.KeepaliveTimeout, "how long a client may take to answer that it is there (0: for ever)")
	fs.BoolVar(&c.SocketReusePort, "socket-reuse-port", c.SocketReusePort, "listen beside another process that does so too (SO_REUSEPORT)")
	fs.BoolVar(&c.SocketReuseAddress, "socket-reuse-address", c.SocketReuseAddress, "listen where connections of a former process are still closing (SO_REUSEADDR), which Unix allows anyway")
}
