package ctl

import (
	"context"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// This test is not parallel, because it signals its own process.
func TestInterruptedCommandsPrintWhatTheyStored(t *testing.T) {
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	client := cluster.Client()
	slow := distantMember(t, cluster.Endpoints()[0], 50*time.Millisecond, 1<<30)
	// This catches a signal that arrives after its command has ended.
	caught := make(chan os.Signal, 1)
	signal.Notify(caught, syscall.SIGTERM)
	defer signal.Stop(caught)
	// The signal is sent once a key has been written, while the response is still on its way.
	interrupt := func(prefix string, args ...string) (*running, int) {
		ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
		defer cancel()
		r := start(t, slow, strings.NewReader(""), args...)
		for w, err := range client.Watch(ctx, prefix, sdk.WithPrefix(), sdk.WithRev(1)) {
			must.Do(t, err)
			if len(w.Events) > 0 {
				must.Do(t, syscall.Kill(os.Getpid(), syscall.SIGTERM))
				<-caught
				break
			}
		}
		return r, r.wait()
	}

	put, code := interrupt("q/items/", append([]string{"queue", "put", "q"}, numbered("%d", 6000)...)...)
	items, err := client.Get(t.Context(), "q/items/", sdk.WithPrefix())
	must.Do(t, err)
	var stored []string
	for _, kv := range items.KVs {
		stored = append(stored, strings.TrimPrefix(kv.Key, "q/items/"))
	}
	if printed := strings.Fields(put.out.String()); code != 128+int(syscall.SIGTERM) || !slices.Equal(printed, stored) {
		t.Errorf("queue put exits %d with %q, and prints %d of %d IDs", code, put.err, len(printed), len(stored))
	}
	if !strings.Contains(put.err.String(), "of 6000 values") {
		t.Errorf("queue put does not say where it stopped: %q", put.err)
	}

	publish, code := interrupt("t/tail", "topic", "publish", "t", "a", "b")
	if code != 0 || publish.out.String() != "2\n" {
		t.Errorf("topic publish exits %d with %q and %q, want the sequence number", code, publish.out, publish.err)
	}
}
