package balance

import (
	"net/url"
	"strings"
	"testing"

	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

func TestGRPCPrefersThePortNamedGRPC(t *testing.T) {
	for _, test := range []struct{ query, ports, want string }{
		{"", "admin grpc", "grpc"},
		{"", "grpc metrics", "grpc"},
		{"", "api metrics", "api"},
		{"", "api http", "api"},
		{"", "metrics rpc", "rpc"},
		{"", "grpc/udp rpc", "rpc"},
		{"port=admin", "admin grpc", "admin"},
		{"port=api", "grpc", "none"},
	} {
		target, err := parseURL(resolver.Target{URL: url.URL{Path: "/cart", RawQuery: test.query}})
		if err != nil {
			t.Fatal(err)
		}
		var view catalog.InstanceView
		for port := range strings.FieldsSeq(test.ports) {
			name, proto, _ := strings.Cut(port, "/")
			view.Instance.Endpoints = append(view.Instance.Endpoints, registry.Endpoint{Name: name, Proto: proto})
		}

		got := "none"
		if e := target.listener(&view); e != nil {
			got = e.Name
		}
		if got != test.want {
			t.Errorf("%+v: got %s", test, got)
		}
	}
}
