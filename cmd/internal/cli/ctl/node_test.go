package ctl

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestHostsAreListedShownAndForgotten(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4")
	ctx, c := t.Context(), cluster.Client()
	expect := func(args string, wantCode int, want ...string) string {
		t.Helper()
		var out strings.Builder
		code := execute(ctx, append([]string{"--endpoints", cluster.Endpoints()[0]}, strings.Fields(args)...), strings.NewReader(""), &out, &out)
		for _, w := range append(want, "") {
			if code != wantCode || !strings.Contains(out.String(), w) {
				t.Errorf("%s: exit code %d and %q, want %d and %q", args, code, out.String(), wantCode, w)
			}
		}
		return out.String()
	}
	grant := func() int64 {
		lease, err := c.Grant(ctx, time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		return lease.ID
	}
	put := func(key string, value []byte, opts ...sdk.Option) {
		if _, err := c.Put(ctx, key, value, opts...); err != nil {
			t.Fatal(err)
		}
	}
	lease, then := grant(), time.Now()
	for node, svc := range map[string]string{"old": "db", "busy": "web"} {
		in := registry.Instance{
			NS: "default", Svc: svc, ID: node, Node: node, Owner: node,
			Endpoints: []registry.Endpoint{{Addr: "127.0.0.9", Port: 80}},
		}
		put(in.Ref().InstanceKey(), in.Encode(), sdk.WithLease(lease))
	}
	for name, h := range map[string]hostrecord.Host{
		"busy": {Lease: lease, Addr: "127.0.0.1", Release: "v1", Problems: []hostrecord.Problem{{Part: "dns", Text: "in\x1b[2J\nuse"}}},
		"idle": {Lease: grant(), Addr: "127.0.0.2", Release: "v2"},
		"dead": {Lost: then, Addr: "127.0.0.3", Release: "v3", Services: []string{"mail.shop"}},
		"pod":  {Left: then},
	} {
		put(hostrecord.HostKey(name), hostrecord.Encode(h))
	}
	put(hostrecord.HostKey("junk"), []byte("{"))
	put(hostrecord.VanishedKey("shop", "mail"), hostrecord.Encode(hostrecord.Vanished{Since: then, Node: "dead"}))
	put(hostrecord.VanishedKey("shop", "cart"), hostrecord.Encode(hostrecord.Vanished{Since: then}))

	const list = "old, 1, 1\nbusy, 1, 1\ndead, 0, 0, lost, 127.0.0.3, v3\nidle, 0, 0, up, 127.0.0.2, v2\njunk, 0, 0, unknown, , \n"
	if got := expect("node list", 0); got != list {
		t.Errorf("node list: got %q, want %q", got, list)
	}
	expect("node list --all", 0, list+"pod, 0, 0, left")
	expect("node list -w json", 0, `{"name":"old","serving":1,"instances":1,"state":"up","address":"127.0.0.9","recorded":false}`)
	expect("node list -w fields", 0, "\"Instances\" : 0\n\"State\" : \"lost\"")
	expect("node list -w table", 0, "RELEASE", "v3")

	expect("node drain busy --reason kernel", 0)
	if out := expect("node show busy", 0, "State:         up\n", "Last contact:", "kernel", "Problem:       dns: in", "web/busy DRAINING"); strings.Contains(out, "\x1b") || strings.Contains(out, "\nuse") {
		t.Errorf("control characters are not escaped: %q", out)
	}
	expect("node drain bsuy --wait", exitError, `there is no host "bsuy"`, "node resume bsuy")
	expect("node resume bsuy --wait", 0, "resumed")
	expect("node drain future", 0, "nothing runs there now")
	expect("node drain idle --wait", 0, "nothing runs there now")
	expect("node show old -w table", 0, "known only through its instances")
	expect("node show dead -w json", 0, `"state":"lost"`, `"services":["mail.shop"]`)
	expect("node show idle -w fields", 0, `"Release" : "v2"`, `"LastContact" : "`)
	expect("node show junk", 0, "malformed record")
	expect("node show none", exitError, `there is no host "none"`)
	expect("node show", exitArgs, "needs one argument")
	expect("member releases -w json", 0, `"release":"`)

	for _, name := range []string{"busy", "idle", "old"} {
		expect("node forget "+name, exitError, "host is up", "stop the host's agent")
	}
	expect("node forget dead", 0, "dead: forgotten\nmail.shop: vanished service forgotten\n")
	expect("node forget dead", exitError, "no record")
	expect("node forget junk -w json", 0, `"change":"forgotten"`)
	expect("service forget cart --namespace shop", 0, "cart.shop: vanished service forgotten\n")
	expect("service forget cart.shop", exitError, "no record")

	for _, args := range []string{
		"user add root:root", "user grant-role root root", "user add ann:ann", "role add ann", "user grant-role ann ann",
		"role grant-permission ann read /muster/v1/ --prefix", "auth enable",
	} {
		expect(args, 0)
	}
	if got := expect("--user ann:ann node list", 0); got != "old, 1, 1\nbusy, 0, 1\n" {
		t.Errorf("node list without access to the records: %q", got)
	}
	expect("--user ann:ann node show busy", 0, "web/busy", "you may not read the host records")
	expect("--user ann:ann node show idle", exitError, "cannot tell")
	expect("--user root:root role grant-permission ann readwrite "+registry.NodeOverrideKey("")+" --prefix", 0)
	expect("--user ann:ann node drain bsuy --wait", exitError, "cannot tell")
	expect("--user ann:ann node forget pod", exitError, "permission denied", hostrecord.HostPrefix)

	for _, args := range []string{
		"revoke-permission ann /muster/v1/", "grant-permission ann read /muster/v1/inst/", "grant-permission ann read /muster/hosts/",
	} {
		expect("--user root:root role "+args+" --prefix", 0)
	}
	expect("--user ann:ann node show busy", 0, "health and overrides needs read permission for the whole prefix /muster/v1/\n")
}
