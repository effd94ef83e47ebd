package ctl

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

func testChecks(t *testing.T, client *sdk.Client, endpoint string) {
	for _, c := range []struct {
		name string
		run  func(*check, *invocation) error
		says []string
	}{
		{"perf", func(c *check, v *invocation) error {
			return c.perf(t.Context(), v, client, perfLoad{perSecond: 100, writers: 4, time: 300 * time.Millisecond})
		}, []string{"writes/s\n", "lowest request took", "tddev", "Compacted with revision", "Defragmented"}},
		{
			"datascale", func(c *check, v *invocation) error {
				return c.datascale(t.Context(), v, client, scaleLoad{keys: 300, writers: 4})
			},
			[]string{"work load [300 key-value pairs", "PASS: Approximate system memory used : "},
		},
	} {
		var out bytes.Buffer
		check := &check{prefix: "check/", autoCompact: c.name == "perf", autoDefrag: c.name == "perf"}
		v := &invocation{g: &globals{endpoints: []string{endpoint}, commandTimeout: testTimeout, insecureTransport: true}, out: &out, err: &out}
		// Accept both PASS and FAIL, because the result depends on the machine's speed.
		if err := c.run(check, v); err != nil && !strings.Contains(out.String(), "\nFAIL\n") {
			t.Errorf("%s: %v", c.name, err)
		}
		for _, s := range c.says {
			if !strings.Contains(out.String(), s) {
				t.Errorf("%s doesn't say %q:\n%s", c.name, s, out.String())
			}
		}
		if left, err := client.Get(t.Context(), "check/", sdk.WithPrefix(), sdk.WithCountOnly()); err != nil || left.Count > 0 {
			t.Errorf("%s leaves %d keys (%v)", c.name, left.Count, err)
		}
	}
	if _, err := client.Put(t.Context(), "mine/1", nil); err != nil {
		t.Fatal(err)
	}
	if o := runToEnd(t, "", "--endpoints", endpoint, "check", "perf", "--prefix", "mine/"); o.code != exitInput || !strings.Contains(o.stderr, `prefix "mine/" has keys`) {
		t.Errorf("a prefix in use: %+v", o)
	}
}

func testMirror(t *testing.T, client *sdk.Client, endpoint string) {
	write := func(ops ...sdk.Op) {
		t.Helper()
		if _, err := client.Txn(t.Context(), sdk.Txn{Then: ops}); err != nil {
			t.Fatal(err)
		}
	}
	write(sdk.OpPut("from/a", []byte("1")), sdk.OpPut("from/b", []byte("2")), sdk.OpPut("from/c", []byte("3")), sdk.OpPut("fromage", nil))
	copied := t.Context()
	seen := make(chan sdk.WatchBatch, 10)
	standing := make(chan struct{})
	go func() {
		for batch, err := range client.Watch(copied, "to/", sdk.WithPrefix(), sdk.WithCreatedNotify()) {
			if err != nil {
				return
			}
			if batch.Created {
				close(standing)
				continue
			}
			seen <- batch
		}
	}()
	<-standing
	// A revision is mirrored atomically unless --max-txn-ops splits it.
	await := func(want ...string) {
		t.Helper()
		var got []string
		for len(got) < len(want) {
			select {
			case batch := <-seen:
				for _, ev := range batch.Events {
					got = append(got, ev.Type.String()+" "+ev.KV.Key+"="+string(ev.KV.Value))
				}
			case <-time.After(testTimeout):
				t.Fatalf("the destination has %q; want %q", got, want)
			}
		}
		if strings.Join(got, ",") != strings.Join(want, ",") {
			t.Errorf("the destination has %q; want %q", got, want)
		}
	}
	r := start(t, endpoint, strings.NewReader(""), "make-mirror", endpoint, "--prefix", "from/", "--dest-prefix", "to/", "--max-txn-ops", "2")
	await("PUT to/a=1", "PUT to/b=2", "PUT to/c=3")
	write(sdk.OpPut("from/a", []byte("4")), sdk.OpDelete("from/b"))
	write(sdk.OpPut("from/a", []byte("5")))
	await("PUT to/a=4", "DELETE to/b=", "PUT to/a=5")
	r.interrupt()
	if code := r.wait(); code != exitError {
		t.Errorf("after an interrupt, the command exited with %d: %s", code, r.err)
	}

	if strings.Contains(r.err.String(), "lease") {
		t.Errorf("a warning without leased keys: %s", r.err)
	}

	// Leased keys cause one warning, whether the initial copy or a later change has them.
	lease, err := client.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	leased := sdk.WithLease(lease.ID)
	write(sdk.OpPut("early/a", nil, leased), sdk.OpPut("late/a", nil))
	for prefix, first := range map[string]string{"early/": "early/a", "late/": "late/b"} {
		r = start(t, endpoint, strings.NewReader(""), "make-mirror", endpoint, "--prefix", prefix, "--dest-prefix=to/")
		await("PUT to/a=")
		write(sdk.OpPut(prefix+"b", nil, leased), sdk.OpPut(prefix+"c", nil, leased))
		await("PUT to/b=", "PUT to/c=")
		r.interrupt()
		r.wait()
		if got := r.err.String(); strings.Count(got, "leased keys") != 1 || !strings.Contains(got, first) {
			t.Errorf("got %q; want one warning that names %s", got, first)
		}
	}
	if err := client.Revoke(t.Context(), lease.ID); err != nil {
		t.Fatal(err)
	}

	// make-mirror does not copy the keys under keyspace.WaiterMarks, either in the initial copy or
	// in later changes.
	write(sdk.OpPut(keyspace.WaiterMarks+"2/job/a/m", nil), sdk.OpPut("_muster/x", []byte("1")))
	r = start(t, endpoint, strings.NewReader(""), "make-mirror", endpoint, "--prefix", "_muster/", "--dest-prefix", "to/")
	await("PUT to/x=1")
	write(sdk.OpPut(keyspace.WaiterMarks+"2/job/b/m", nil), sdk.OpPut("_muster/x", []byte("2")))
	await("PUT to/x=2")
	r.interrupt()
	r.wait()
	write(sdk.OpDelete("_muster/", sdk.WithPrefix()))
}
