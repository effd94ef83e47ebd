package registry

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/registry/consuldef"
)

func TestDefaultEndpoint(t *testing.T) {
	withDefault := consuldef.Service{Ports: []consuldef.Port{{Name: "metrics", Default: true}}}.Encode()
	for _, test := range []struct{ ports, proto, consul, want string }{
		{"metrics http shop", "", withDefault, "metrics"},
		{"grpc http https shop", "", "", "shop"},
		{"api grpc https http", "", "", "http"},
		{"api grpc https", "", "", "https"},
		{"api grpc", "", "", "grpc"},
		{"admin metrics pg repl", "", "", "pg"},
		{"admin metrics", "", "", "admin"},
		{"dns/udp metrics", "", "", "dns/udp"},
		{"dns/udp xfr", "", "", "dns/udp"},
		{"http quic/udp", "udp", "", "quic/udp"},
		{"shop/udp web", "tcp", "", "web"},
		{"metrics stats", "udp", "", "stats"},
		{"sip/udp sip/tcp", "", "", "sip/tcp"},
		{"sip/tcp sip/udp", "udp", "", "sip/udp"},
		{"", "", "", ""},
	} {
		in := Instance{Svc: "shop", Consul: test.consul}
		for port := range strings.FieldsSeq(test.ports) {
			name, proto, _ := strings.Cut(port, "/")
			in.Endpoints = append(in.Endpoints, Endpoint{Name: name, Proto: proto})
		}

		got := ""
		if e := in.DefaultEndpoint(test.proto); e != nil {
			got = strings.TrimSuffix(e.Name+"/"+e.Proto, "/")
		}
		if got != test.want {
			t.Errorf("%+v: got %q", test, got)
		}
	}
}
