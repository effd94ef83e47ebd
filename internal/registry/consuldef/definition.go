package consuldef

import "time"

// A Definition says how a monitor should run the check of an external service or node. Muster only
// stores it, without credentials. It has the JSON form of Consul's API, in which most durations
// are strings.
type Definition struct {
	HTTP, Method, Body                    string              `json:",omitempty" yaml:",omitempty"`
	Header                                map[string][]string `json:",omitempty" yaml:",omitempty"`
	TCP, UDP, GRPC, H2PING, TLSServerName string              `json:",omitempty" yaml:",omitempty"`
	TLSSkipVerify, DisableRedirects       bool                `json:",omitempty" yaml:",omitempty"`
	TCPUseTLS, GRPCUseTLS, H2PingUseTLS   bool                `json:",omitempty" yaml:",omitempty"`

	ScriptArgs                           []string `json:",omitempty" yaml:",omitempty"`
	DockerContainerID, Shell, OSService  string   `json:",omitempty" yaml:",omitempty"`
	AliasNode, AliasService, SessionName string   `json:",omitempty" yaml:",omitempty"`

	Interval, Timeout              string        `json:",omitempty" yaml:",omitempty"`
	DeregisterCriticalServiceAfter string        `json:",omitempty" yaml:",omitempty"`
	TTL                            time.Duration `json:",omitempty" yaml:",omitempty"`
	OutputMaxSize                  uint          `json:",omitempty" yaml:",omitempty"`
}
