package ctl

import (
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// distantMember returns the address of a relay to endpoint, which delays what the member sends. It
// passes on only the first limit bytes from each client.
func distantMember(t *testing.T, endpoint string, delay time.Duration, limit int64) string {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must.Do(t, err)
	var running sync.WaitGroup
	t.Cleanup(func() {
		listener.Close()
		running.Wait()
	})

	relay := func(client net.Conn) {
		defer client.Close()
		member, err := net.Dial("tcp", strings.TrimPrefix(endpoint, "http://"))
		if err != nil {
			return
		}
		defer member.Close()
		running.Go(func() {
			buf := make([]byte, 1<<20)
			for n, err := member.Read(buf); err == nil; n, err = member.Read(buf) {
				<-time.After(delay)
				client.Write(buf[:n])
			}
		})
		io.CopyN(member, client, limit)
		io.Copy(io.Discard, client)
	}
	running.Go(func() {
		for client, err := listener.Accept(); err == nil; client, err = listener.Accept() {
			running.Go(func() { relay(client) })
		}
	})
	return listener.Addr().String()
}

func numbered(format string, n int) (words []string) {
	for i := range n {
		words = append(words, fmt.Sprintf(format, i))
	}
	return words
}

func TestCommandTimeoutLimitsEachRequest(t *testing.T) {
	slot.Parallel(t)
	cluster := mustertest.Start(t, 1, "--unsafe-no-fsync")
	endpoint, client := cluster.Endpoints()[0], cluster.Client()
	run := func(through, command string, args []string) *running {
		words := slices.Concat([]string{"--command-timeout=2s"}, strings.Fields(command), args)
		return start(t, through, strings.NewReader(""), words...)
	}

	// At least 50 requests of 50 ms each outlast the timeout.
	const requests, perRequest = 50, 30
	slow := distantMember(t, endpoint, 50*time.Millisecond, 1<<30)
	put := run(slow, "queue put far", numbered("%d", requests*perRequest))
	// The drain of an unknown instance takes over five requests.
	drain := run(slow, "service drain", numbered("web/web-%d", requests*parallelChanges/5))

	// Waiting once for each instance, or repeating a request forever, would exceed testTimeout.
	hangs := distantMember(t, endpoint, 0, 4<<10)
	stopped := []*running{
		run(hangs, "queue put hung", numbered("%d", requests*perRequest)),
		run(hangs, "topic publish hung", numbered("%0500d", 20)),
		run(hangs, "service drain", numbered("web/web-%d", requests*parallelChanges)),
	}

	if code := put.wait(); code != 0 || len(strings.Fields(put.out.String())) != requests*perRequest {
		t.Errorf("queue put exits %d with %q", code, put.err)
	}
	items, err := client.Get(t.Context(), "far/items/", sdk.WithPrefix())
	must.Do(t, err)
	writes := map[int64]bool{}
	for _, kv := range items.KVs {
		writes[kv.CreateRevision] = true
	}
	if items.Count != requests*perRequest || len(writes) > requests {
		t.Errorf("got %d items in %d writes, want %d in %d", items.Count, len(writes), requests*perRequest, requests)
	}
	drain.wait()
	if strings.Contains(drain.err.String(), "deadline") {
		t.Errorf("service drain timed out: %s", drain.err)
	}
	for _, r := range stopped {
		if code := r.wait(); code == 0 || !strings.Contains(r.err.String(), "deadline exceeded") {
			t.Errorf("with a member that hangs, got the exit code %d and %q", code, r.err)
		}
	}
}
