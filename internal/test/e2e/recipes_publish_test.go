package e2e

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/test/e2e/testdata/publisher/pubload"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// A publishLoad is a program that publishes with package pubload. Its output has a line for each call.
type publishLoad struct {
	name string
	out  *program.Output
	stop func()
}

func startPublishLoad(t *testing.T, name string, goroutines int, endpoints ...string) *publishLoad {
	l, client := &publishLoad{name: name, out: program.NewOutput()}, sdkClient(t, nil, endpoints...)
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { pubload.Run(ctx, client, name, goroutines, l.out) })
	l.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(l.stop)
	return l
}

func startReleasedLoad(t *testing.T, binary, name string, endpoints ...string) *publishLoad {
	l := &publishLoad{name: name, out: program.NewOutput()}
	p := start(t, l.out, "", nil, binary, append([]string{name}, endpoints...)...)
	l.stop = func() {
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, settleTime)
	}
	return l
}

// awaitPublications waits until each load has had more calls acknowledged.
func awaitPublications(t *testing.T, loads []*publishLoad) {
	t.Helper()
	for _, l := range loads {
		from := len(l.out.String())
		cluster.Eventually(t, settleTime, 50*time.Millisecond, l.name+" publishes", func() bool {
			return strings.Count(l.out.String()[from:], pubload.Published) >= 5
		})
	}
}

// A restorePeriod lasts from a backup until the cluster runs from it. The restore undoes its
// writes, so it also brings back the inbox entries that were published or withdrawn meanwhile.
type restorePeriod struct{ from, to int64 }

// checkPublications stops the loads, and compares the results of their calls with the topic. It
// returns the number of calls with each result.
func checkPublications(t *testing.T, c *sdk.Client, loads []*publishLoad, restores []restorePeriod) map[string]int {
	t.Helper()
	for _, l := range loads {
		l.stop()
	}

	found, prefix := map[string][]int64{}, pubload.Topic+"/log/"
	log := must[sdk.GetResult](t)(c.Get(within(t, settleTime), prefix, sdk.WithPrefix()))
	for i, kv := range log.KVs {
		if !strings.HasPrefix(kv.Key, fmt.Sprintf("%s%016x-", prefix, i+1)) {
			t.Fatalf("message %d has the key %s", i+1, kv.Key)
		}
		found[string(kv.Value)] = append(found[string(kv.Value)], int64(i+1))
	}

	counts := map[string]int{}
	for _, l := range loads {
		for line := range strings.Lines(l.out.String()) {
			var result, call string
			var messages, last, began, ended int64
			_, err := fmt.Sscanf(line, pubload.Format, &result, &call, &messages, &last, &began, &ended)
			if err != nil {
				continue // a line of the SDK's log
			}
			if slices.ContainsFunc(restores, func(r restorePeriod) bool { return began < r.to && ended > r.from }) {
				continue
			}
			counts[result]++

			var got, want []int64
			for i := range messages {
				got = append(got, found[pubload.Value(call, i)]...)
			}
			if result == pubload.Unknown && len(got) > 0 {
				last = got[len(got)-1]
			}
			for seq := last - messages + 1; last > 0 && seq <= last; seq++ {
				want = append(want, seq)
			}
			if !slices.Equal(got, want) {
				t.Fatalf("the messages of this call have the numbers %v: %s", got, line)
			}
		}
	}
	return counts
}

// TestPublishersUnderFaults runs competing programs, each with several callers of which some give up.
// With -recipes, members and publishers of the last release take part.
func TestPublishersUnderFaults(t *testing.T) {
	t.Parallel()
	released := ""
	if *recipesFor > 0 {
		released = buildAgainstRelease(t, "publisher")
	}
	c := startCluster(t, 3)
	agent, balancer := startClientAgent(t, c), cluster.StartProxy(t, c.Endpoints()[0])
	loads := []*publishLoad{
		startPublishLoad(t, "shared", 8, c.Endpoints()...), startPublishLoad(t, "single", 1, c.Endpoints()...),
		startPublishLoad(t, "relayed", 2, agent.etcd), startPublishLoad(t, "proxied", 2, balancer.Endpoints...),
	}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("last output of the agent:\n%s", tail(agent.Log()))
			for _, l := range loads {
				t.Logf("last calls of %s:\n%s", l.name, tail(l.out.String()))
			}
		}
	})
	delegated := func() (n float64) { return requestsByMethod(t, c.Endpoints())["Publish"] }
	eventually(t, "members publish for their clients", func() bool { return delegated() > 100 })

	kill := func(m *Member) {
		m.Kill()
		if m != c.Members[0] {
			awaitPublications(t, loads)
		}
		m.Start(t)
	}
	var restores []restorePeriod
	faults := []func(){
		func() { kill(c.Members[0]) }, func() { kill(c.Members[1]) }, func() { kill(c.Members[2]) },
		func() {
			agent.Kill()
			agent.start(t)
		},
		balancer.Cut,
		func() {
			from := time.Now().UnixNano()
			restoreCluster(t, c)
			restores = append(restores, restorePeriod{from, time.Now().UnixNano()})
		},
	}
	if released != "" {
		loads = append(loads, startReleasedLoad(t, released, "released", c.Endpoints()...))
		faults = slices.Insert(faults, 0, func() {
			m := c.Members[rand.IntN(len(c.Members))]
			m.Pause(t)
			pause(3 * time.Second)
			m.Resume(t)
		}, func() {
			m := c.Members[rand.IntN(len(c.Members))]
			m.Program = either(m.Program == muster, prereq.LastReleaseBinary(t), muster)
			kill(m)
		})
	}

	injected := 0
	for until := time.Now().Add(*recipesFor); injected < len(faults) || time.Now().Before(until); injected++ {
		faults[injected%len(faults)]()
		awaitPublications(t, loads)
	}
	results := checkPublications(t, sdkClient(t, nil, c.Endpoints()...), loads, restores)
	t.Logf("%d faults; calls: %v", injected, results)
}

// publisherGreeting returns the first message of a stream for a topic without limits.
func publisherGreeting(prefix string) *wrapperspb.BytesValue {
	return wrapperspb.Bytes(fmt.Appendf(nil, "\x00\x00\x00%c%s", len(prefix), prefix))
}

// openPublisher opens a stream for the topic shop/t. It returns a function that asks the member to
// publish a message, and reports whether that was executed.
func openPublisher(t *testing.T, c *sdk.Client) func(value string) bool {
	lease := must[sdk.Lease](t)(c.Grant(t.Context(), time.Hour))
	s := must[musterpb.Publisher_PublishClient](t)(musterpb.NewPublisherClient(c.Conn()).Publish(t.Context()))
	_ = s.Send(publisherGreeting("shop/t/")) // Recv reports a failure
	must[*wrapperspb.BytesValue](t)(s.Recv())

	var seq byte
	return func(value string) bool {
		seq++
		id, request := fmt.Sprintf("%016x", lease.ID), binary.AppendUvarint([]byte{seq, 4, 0}, uint64(lease.ID))
		_ = s.Send(wrapperspb.Bytes(fmt.Appendf(request, "\x00\x10%s\x00%c%c%s", id, len(value)+1, len(value), value)))
		reply, err := s.Recv()
		return err == nil && reply.Value[1] == 1
	}
}

func TestAMemberPublishesOnlyWhatItsCallerMay(t *testing.T) {
	t.Parallel()
	c, h := startShop(t)
	c.run(t, "user add ann:secret", "user grant-role ann shop", "role grant-permission shop readwrite shop/ --prefix",
		"user add bob:secret", "user grant-role bob conf")
	ann := openWatchClient(t, h.etcd, "ann", "secret")
	reader := openPublisher(t, openWatchClient(t, h.etcd, "bob", "secret"))
	if reader("forbidden") {
		t.Error("the member published for a reader that had the topic's only stream")
	}

	var writer func(string) bool
	for range 4 { // the member serves only a user with four fifths of the streams
		writer = openPublisher(t, ann)
	}

	var both sync.WaitGroup
	for value, publish := range map[string]func(string) bool{"written": writer, "forbidden": reader} {
		both.Go(func() {
			for range 50 {
				if got := publish(value); got != (value == "written") {
					t.Errorf("the message %q was executed: %v", value, got)
				}
			}
		})
	}
	both.Wait()
	wantText(t, c.Ctl(t, "explain", "key", "shop/t/tail"), "by ann")

	c.run(t, "quota set shop/t/ --keys 53") // the messages, the tail, a receipt and one more
	if !writer("written") || writer("forbidden") {
		t.Error("the member did not fill the quota exactly")
	}
	c.run(t, "quota set shop/t/ --keys 1000")
	if !writer("written") {
		t.Error("the member did not publish after the quota was raised")
	}
	c.run(t, "user revoke-role ann shop")
	if writer("forbidden") {
		t.Error("the member published for a user who had lost the permission")
	}

	log := c.Ctl(t, "get", "shop/t/log/", "--prefix")
	if strings.Count(log, "written") != 52 || strings.Contains(log, "forbidden") {
		t.Errorf("the topic holds:\n%s", log)
	}
}
