package recipes

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// consumerEnv makes the test binary run as a replica that calls Consume.
const consumerEnv = "MUSTER_E2E_CONSUMER"

// handlingFormat is the line that a replica prints for each message; see handling.
const handlingFormat = "handled %d %q from %d to %d active %t\n"

// A handling is one call of a replica's handler.
type handling struct {
	seq      int64
	value    string
	from, to time.Duration
	active   bool // the handler's context had not ended by the time in the field to
	replica  int
}

func runConsumer() error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	c, err := openFromEnv()
	if err != nil {
		return err
	}
	defer c.Close()

	fmt.Println("started", os.Getpid())
	return topic.New(c, "orders").Consume(ctx, "billing", func(ctx context.Context, m topic.Message) error {
		from := clock()
		harness.Pause(rand.N(time.Millisecond))
		to := clock()
		_, err := fmt.Printf(handlingFormat, m.Seq, m.Value, from, to, ctx.Err() == nil)
		return err
	}, topic.WithSessionTTL(recipeTTL))
}

// A consumerReplica is a process that calls Consume. Its output spans its restarts.
type consumerReplica struct {
	*harness.Process
	out  *program.Output
	wire *cluster.Proxy
}

func (r *consumerReplica) start(t *testing.T) {
	env := []string{consumerEnv + "=1", "MUSTER_ENDPOINTS=" + strings.Join(r.wire.Endpoints, ",")}
	r.Process = harness.Start(t, r.out, "", env, harness.Must[string](t)(os.Executable()))
	started := fmt.Sprintln("started", r.Cmd.Process.Pid)
	harness.Eventually(t, "the replica handles signals", func() bool {
		return strings.Contains(r.out.String(), started)
	})
}

// latest returns the last message that the replica has handled, or a zero value.
func (r *consumerReplica) latest() handling {
	text := r.out.String()
	for _, line := range slices.Backward(strings.SplitAfter(text[max(len(text)-4096, 0):], "\n")) {
		if h, ok := parseHandling(line); ok {
			return h
		}
	}
	return handling{}
}

func parseHandling(line string) (h handling, ok bool) {
	_, err := fmt.Sscanf(line, handlingFormat, &h.seq, &h.value, &h.from, &h.to, &h.active)
	return h, err == nil
}

// awaitActive returns a replica that handles a message from now on.
func awaitActive(t *testing.T, replicas []*consumerReplica) *consumerReplica {
	t.Helper()
	now, i := clock(), -1
	cluster.Eventually(t, harness.SettleTime, 50*time.Millisecond, "a replica handles a message", func() bool {
		i = slices.IndexFunc(replicas, func(r *consumerReplica) bool { return r.latest().from > now })
		return i >= 0
	})
	return replicas[i]
}

// TestConsumersUnderFaults kills, freezes and cuts off the active one of three replicas that call
// Consume, each time until another has taken over.
func TestConsumersUnderFaults(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	admin := harness.Connect(t, c.Endpoints()...)
	var replicas []*consumerReplica
	for i := range 3 {
		r := &consumerReplica{out: program.NewOutput(), wire: cluster.StartProxy(t, c.Endpoints()...)}
		r.start(t)
		replicas = append(replicas, r)
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("last output of replica %d:\n%s", i, harness.Tail(r.out.String()))
			}
		})
	}
	stopPublishing := publishNumbers(t, c)
	cursor := followCursor(t, admin)

	faults := []func(*consumerReplica) (heal func()){
		func(r *consumerReplica) func() {
			r.Kill()
			return func() { r.start(t) }
		},
		func(r *consumerReplica) func() {
			r.Signal(t, syscall.SIGSTOP)
			return func() { r.Signal(t, syscall.SIGCONT) }
		},
		func(r *consumerReplica) func() {
			r.wire.Disconnect()
			return r.wire.Connect
		},
		func(r *consumerReplica) func() { // its saves arrive after the takeover
			r.wire.Stall(cluster.Requests)
			return r.wire.Resume
		},
	}
	injected := 0
	for until := time.Now().Add(*recipesFor); injected < len(faults) || time.Now().Before(until); injected++ {
		active := awaitActive(t, replicas)
		heal := faults[injected%len(faults)](active)
		if injected >= len(faults) && rand.IntN(3) == 0 {
			leader := c.Leader(t, admin)
			leader.Kill()
			leader.Start(t)
		}
		awaitActive(t, slices.DeleteFunc(slices.Clone(replicas), func(r *consumerReplica) bool { return r == active }))
		heal()
	}

	last := stopPublishing()
	harness.Eventually(t, "the cursor reaches the last message", func() bool { return cursor.seq.Load() == last })
	for _, r := range replicas {
		r.Signal(t, syscall.SIGTERM)
		if state := r.Wait(t, harness.SettleTime); !state.Success() {
			t.Errorf("a replica ended with %v", state)
		}
	}
	repeats := checkHandlings(t, replicas, last, cursor.stop())
	t.Logf("%d faults, %d messages, %d repeated", injected, last, repeats)
}

// publishNumbers publishes messages whose values are their sequence numbers. The function that it
// returns stops that, and returns the last number.
func publishNumbers(t *testing.T, c *harness.Cluster) (stop func() int64) {
	client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: c.Endpoints()}))
	var last int64
	var stopped atomic.Bool
	var publishing sync.WaitGroup
	publishing.Go(func() {
		defer client.Close()
		orders := topic.New(client, "orders")
		for !stopped.Load() {
			var values [][]byte
			for i := range 1 + rand.Int64N(4) {
				values = append(values, strconv.AppendInt(nil, last+1+i, 10))
			}
			ctx, cancel := context.WithTimeout(t.Context(), harness.SettleTime)
			seq, err := orders.Publish(ctx, values...)
			cancel()
			if err != nil {
				t.Errorf("publish after message %d: %v", last, err)
				return
			}
			last = seq
			harness.Pause(20 * time.Millisecond)
		}
	})
	stop = func() int64 {
		stopped.Store(true)
		publishing.Wait()
		return last
	}
	t.Cleanup(func() { stop() })
	return stop
}

// A cursorHistory follows the replicas' cursor.
type cursorHistory struct {
	seq atomic.Int64
	// stop returns the time by which each position had been saved.
	stop func() map[int64]time.Duration
}

// followCursor checks that every write of the cursor moves it forward.
func followCursor(t *testing.T, admin *clientv3.Client) *cursorHistory {
	ctx, cancel := context.WithCancel(t.Context())
	h, savedBy := &cursorHistory{}, map[int64]time.Duration{}
	h.seq.Store(-1)
	var watching sync.WaitGroup
	watching.Go(func() {
		for w := range admin.Watch(ctx, "orders/cursors/billing", clientv3.WithRev(1)) {
			for _, e := range w.Events {
				var seq int64
				if _, err := fmt.Sscan(string(e.Kv.Value), &seq); err != nil || seq <= h.seq.Load() {
					t.Errorf("revision %d moved the cursor from %d to %q", e.Kv.ModRevision, h.seq.Load(), e.Kv.Value)
				}
				savedBy[seq] = clock()
				h.seq.Store(seq)
			}
		}
	})
	h.stop = func() map[int64]time.Duration {
		cancel()
		watching.Wait()
		return savedBy
	}
	t.Cleanup(func() { h.stop() })
	return h
}

// checkHandlings checks that the replicas handled the messages up to last in order, one at a time
// and before each was saved. It returns the number of repeated messages.
func checkHandlings(t *testing.T, replicas []*consumerReplica, last int64, savedBy map[int64]time.Duration) int {
	t.Helper()
	var all []handling
	for i, r := range replicas {
		for line := range strings.Lines(r.out.String()) {
			if h, ok := parseHandling(line); ok {
				h.replica = i
				all = append(all, h)
			}
		}
	}
	slices.SortFunc(all, func(a, b handling) int { return cmp.Compare(a.to, b.to) })

	var reached int64
	var previous handling // the last one with an active context
	for _, h := range all {
		saved, wasSaved := savedBy[h.seq]
		switch {
		case h.value != strconv.FormatInt(h.seq, 10):
			t.Fatalf("a message has another's value: %+v", h)
		case h.seq > reached+1:
			t.Fatalf("the message after %d was left out: %+v", reached, h)
		case h.seq > reached && wasSaved && saved < h.to:
			t.Fatalf("a message was saved before it was handled: %+v", h)
		case h.active && h.from < previous.to:
			t.Fatalf("two replicas were active at once: %+v and %+v", previous, h)
		case h.active && h.seq <= reached-100:
			t.Fatalf("more than 100 messages up to %d were repeated: %+v", reached, h)
		}
		reached = max(reached, h.seq)
		if h.active {
			previous = h
		}
	}
	if reached != last {
		t.Errorf("the replicas handled %d of %d messages", reached, last)
	}
	return len(all) - int(reached)
}

func TestReleasedSubscribersReadNewCursors(t *testing.T) {
	if *recipesFor == 0 {
		t.Skip("run by make recipes-chaos")
	}
	slot.Parallel(t)
	old := prereq.LastReleaseBinary(t)
	endpoint := harness.StartCluster(t, 1).Endpoints()[0]
	client := harness.Must[*sdk.Client](t)(sdk.Open(t.Context(), sdk.Config{Endpoints: []string{endpoint}}))
	defer client.Close()

	// consume runs Consume until it has created the cursor and handled the given message.
	orders := topic.New(client, "orders")
	consume := func(cursor string, until int64) {
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() {
			done <- orders.Consume(ctx, cursor, func(ctx context.Context, m topic.Message) error {
				if m.Seq > until {
					<-ctx.Done()
				}
				return ctx.Err()
			}, topic.WithGracePeriod(0), topic.WithErrorHandler(func(error) {}))
		}()
		harness.Eventually(t, "the cursor is saved", func() bool {
			return strings.Contains(harness.MustCtl(t, endpoint, "get", "orders/cursors/"+cursor),
				fmt.Sprintf("\n%d ", until))
		})
		cancel()
		if err := <-done; err != nil {
			t.Fatal(err)
		}
	}
	expect := func(cursor, want, warning string) {
		t.Helper()
		r := harness.RunProgram(t, nil, "", old,
			"ctl", "--endpoints", endpoint, "topic", "subscribe", "orders", "--cursor", cursor, "--count=1")
		warned := strings.Contains(r.Stderr, warning) && (warning != "" || r.Stderr == "")
		if r.Code != 0 || r.Stdout != want+"\n" || !warned {
			t.Errorf("cursor %s: got %+v, want %q and the warning %q", cursor, r, want, warning)
		}
	}

	consume("empty", 0)
	consume("overtaken", 0)
	harness.MustCtl(t, endpoint, "topic", "publish", "orders", "a", "b", "c", "d")
	expect("empty", "a", "")
	consume("moved", 3)
	expect("moved", "d", "")

	harness.MustCtl(t, endpoint, "topic", "trim", "orders", "--keep=2")
	consume("trimmed", 2)
	consume("compacted", 2)
	expect("trimmed", "c", "")
	written := harness.Must[sdk.PutResult](t)(client.Put(t.Context(), "x", nil))
	harness.MustCtl(t, endpoint, "compaction", fmt.Sprint(written.Header.Revision))
	expect("compacted", "c", "")
	expect("overtaken", "c", "2 messages")
}
