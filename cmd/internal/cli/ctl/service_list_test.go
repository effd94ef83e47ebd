package ctl

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestServiceListRevealsSuspectAndVanishedEntries(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--bcrypt-cost=4")
	ctx, c := t.Context(), cluster.Client()
	run := func(args string) string {
		t.Helper()
		var out, diagnostics strings.Builder
		if code := execute(ctx, append([]string{"--endpoints", cluster.Endpoints()[0]}, strings.Fields(args)...), strings.NewReader(""), &out, &diagnostics); code != 0 {
			t.Fatalf("%s: exit code %d: %s", args, code, &diagnostics)
		}
		return out.String()
	}
	lease, err := c.Grant(ctx, time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	in := registry.Instance{
		NS: "default", Svc: "web", ID: "w1", Endpoints: []registry.Endpoint{{Addr: "127.0.0.9", Port: 80}},
	}
	since := hostrecord.Time(time.Now())
	if _, err := c.Txn(ctx, sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(in.Ref().InstanceKey(), in.Encode(), sdk.WithLease(lease.ID)),
		sdk.OpPut(fmt.Sprintf("%s%016x", registry.SuspectMark, lease.ID), nil, sdk.WithLease(lease.ID)),
		sdk.OpPut(hostrecord.VanishedKey("shop", "cart"), hostrecord.Encode(hostrecord.Vanished{Since: since})),
		sdk.OpPut(hostrecord.VanishedKey("shop", "junk"), []byte("{")),
	}}); err != nil {
		t.Fatal(err)
	}
	for _, args := range []string{
		"user add root:root", "user grant-role root root", "user add ann:ann", "role add ann", "user grant-role ann ann",
		"role grant-permission ann read /muster/v1/ --prefix", "auth enable",
	} {
		run(args)
	}
	web, cart := "default, web, 1, 1, 1 suspect\n", "shop, cart, 0, 0, vanished at "+since.Format(time.RFC3339)+"\n"
	for args, want := range map[string]string{
		"--user root:root service list":                     web + cart,
		"--user root:root service list --namespace default": web,
		"--user ann:ann service list":                       web,
	} {
		if got := run(args); got != want {
			t.Errorf("%s: got %q, want %q", args, got, want)
		}
	}
	if got := run("--user root:root service list -w json"); !strings.Contains(got, `"suspect":1`) || !strings.Contains(got, `"vanished_since":"`) {
		t.Errorf("the JSON output lacks a field: %s", got)
	}
}

func TestServiceListAppliesOutagesAndMinimums(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	expect := func(args, want string) {
		t.Helper()
		var out strings.Builder
		execute(t.Context(), strings.Fields("--endpoints "+cluster.Endpoints()[0]+" "+args), nil, &out, &out)
		if !strings.Contains(out.String(), want) {
			t.Errorf("%s: no %q in %s", args, want, &out)
		}
	}
	put := func(key string, value []byte) {
		if _, err := cluster.Client().Put(t.Context(), key, value); err != nil {
			t.Fatal(err)
		}
	}

	expect("service set mail --min-healthy 1", "mail: set")
	expect("service list -w json", `"verdict":"down"`)
	expect("service forget mail", "--min-healthy 0")

	worker := registry.Instance{NS: "default", Svc: "mail", ID: "a", Worker: true}
	put(worker.Ref().InstanceKey(), worker.Encode())
	expect("service list -w json", `"verdict":"healthy"`)

	drain := registry.Override{Admin: registry.AdminDrain}
	put(worker.Ref().OverrideKey(), drain.Encode())
	expect("service list -w json", `"verdict":"withdrawn"`)

	outage := hostrecord.Vanished{Since: time.Now(), Instance: "a", Outage: true}
	put(hostrecord.VanishedKey("default", "mail"), hostrecord.Encode(outage))
	expect("service list -w json", `"verdict":"down"`)
}
