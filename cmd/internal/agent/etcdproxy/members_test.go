package etcdproxy

import (
	"net"
	"net/http"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/identity/historyid"
)

func TestCalledURLIsTheOneThatTheClientDialed(t *testing.T) {
	from := clientAddr{called: &net.TCPAddr{IP: net.IPv4(172, 17, 0, 2), Port: 23790}}
	for authority, want := range map[string]string{
		"proxy.test:12379":            "http://proxy.test:12379",
		"[fd00::1]:12379":             "http://[fd00::1]:12379",
		"proxy.test":                  "http://proxy.test:23790",
		":12379":                      "http://172.17.0.2:12379",
		"":                            "http://172.17.0.2:23790",
		"#initially=[proxy.test:1]":   "http://172.17.0.2:23790", // etcd 3.5.0
		"%23initially=[proxy.test:1]": "http://172.17.0.2:23790",
		"a.test:1,b.test:x":           "http://172.17.0.2:23790",
		"user@proxy.test:1/path":      "http://172.17.0.2:23790",
	} {
		if got := from.calledURL(authority, ""); got != want {
			t.Errorf("%q: got %s, want %s", authority, got, want)
		}
	}

	if got, want := from.requestedURL(&http.Request{Host: "proxy.test"}), "http://proxy.test:80"; got != want {
		t.Errorf("HTTP without a port: got %s, want %s", got, want)
	}
	from.local = true
	if got, want := from.calledURL("placeholder", ""), "http://172.17.0.2:23790"; got != want {
		t.Errorf("a local client without a port: got %s, want %s", got, want)
	}
	from.called = &net.UnixAddr{Net: "unix", Name: "/run/etcd.sock"}
	if got, want := from.calledURL("localhost", ""), "unix:///run/etcd.sock"; got != want {
		t.Errorf("a Unix socket: got %s, want %s", got, want)
	}
}

func TestGRPCProxyListsTheMembersOnlyToMustersClients(t *testing.T) {
	r := newRig(t)
	r.proxy.cfg.ListSelf = true
	for name, c := range map[string]struct {
		metadata []string
		want     bool
	}{
		"the SDK":  {[]string{historyid.Key, historyid.Query}, false},
		"etcd 3.7": {[]string{rpctypes.MetadataClientAPIVersionKey, "3.7"}, true},
		"etcd 3.3": {nil, true},
	} {
		md := metadata.Pairs(c.metadata...)
		ctx := peer.NewContext(metadata.NewIncomingContext(r.ctx, md), &peer.Peer{Addr: clientAddr{}})
		if got := r.proxy.listsItself(ctx, r.proxy.callerOf(ctx), nil); got != c.want {
			t.Errorf("%s: the proxy lists itself = %v, want %v", name, got, c.want)
		}
	}
}
