package registry

import (
	"testing"
	"time"
)

func TestAFingerprintCoversOnlyTheRequest(t *testing.T) {
	ports := []Endpoint{{Name: "http", Port: 80}, {Name: "admin", Port: 90}}
	in := &Instance{NS: "default", Svc: "web", Endpoints: ports}
	http := func(target string, o *CheckOptions) Check { return Check{Kind: CheckHTTP, Target: target, Options: o} }
	const target, stored = "http://10.0.0.1:80/health", "http-dedf8afac5f"

	for name, c := range map[string]struct {
		check Check
		same  bool
	}{
		"the same":     {http(target, nil), true},
		"another host": {http("http://h2:80/health", nil), true},
		"timing":       {Check{ID: "x", Kind: CheckHTTP, Target: target, Interval: time.Second, Fall: 9}, true},
		"expectations": {http(target, &CheckOptions{Method: "GET", Status: []string{"200"}, Body: "ok"}), true},
		"a path":       {http("http://10.0.0.1:80/helth", nil), false},
		"a port":       {http("http://10.0.0.1:90/health", nil), false},
		"a query":      {http(target+"?token=x", nil), false},
		"a header":     {http(target, &CheckOptions{Headers: map[string]string{"Authorization": "x"}}), false},
		"a method":     {http(target, &CheckOptions{Method: "POST"}), false},
	} {
		if got := c.check.Fingerprint(in); (got == stored) != c.same {
			t.Errorf("%s: got %s, which must equal %s: %t", name, got, stored, c.same)
		}
	}

	moved := &Instance{NS: "default", Svc: "web", Endpoints: []Endpoint{{Name: "http", Port: 31000}}}
	if got := new(http("http://10.0.0.2:31000/health", nil)).Fingerprint(moved); got != stored {
		t.Errorf("a dynamic port: got %s, want %s", got, stored)
	}
	grpc := func(target string) string { return (&Check{Kind: CheckGRPC, Target: target}).Fingerprint(in) }
	if grpc("a:80/pay") != grpc("b:80/pay") || grpc("a:80/pay") == grpc("a:80/pai") {
		t.Error("a gRPC check's fingerprint must depend on its service, and not on its host")
	}
}
