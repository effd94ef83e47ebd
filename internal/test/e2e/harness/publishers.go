package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness/testdata/publisher/pubload"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// A PublishLoad is a program that publishes with package pubload. Its output has a line for each call.
type PublishLoad struct {
	Name string
	Out  *program.Output
	stop func()
}

// StartPublishLoad publishes from goroutines of this process until the test ends.
func StartPublishLoad(t *testing.T, name string, goroutines int, client *sdk.Client) *PublishLoad {
	l := &PublishLoad{Name: name, Out: program.NewOutput()}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { pubload.Run(ctx, client, name, goroutines, l.Out) })
	l.stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(l.stop)
	return l
}

// StartReleasedLoad publishes with binary, which is testdata/publisher built against the last
// release.
func StartReleasedLoad(t *testing.T, binary string, endpoints ...string) *PublishLoad {
	l := &PublishLoad{Name: "released", Out: program.NewOutput()}
	p := Start(t, l.Out, "", nil, binary, append([]string{l.Name}, endpoints...)...)
	l.stop = func() {
		p.Signal(t, syscall.SIGTERM)
		p.Wait(t, SettleTime)
	}
	return l
}

// AwaitPublications waits until each load has had more calls acknowledged.
func AwaitPublications(t *testing.T, loads []*PublishLoad) {
	t.Helper()
	AwaitResults(t, loads, pubload.Published)
}

// AwaitResults waits until five more calls of each load have had the given result.
func AwaitResults(t *testing.T, loads []*PublishLoad, result string) {
	t.Helper()
	var from []int
	for _, l := range loads {
		from = append(from, len(l.Out.String()))
	}
	for i, l := range loads {
		cluster.Eventually(t, SettleTime, 50*time.Millisecond, "calls of "+l.Name+" are "+result, func() bool {
			return strings.Count(l.Out.String()[from[i]:], "call "+result) >= 5
		})
	}
}

// A RestorePeriod lasts from a backup until the cluster runs from it. The restore undoes its writes.
type RestorePeriod struct{ From, To int64 }

// CheckPublications stops the loads, and compares the results of their calls with the topic: the
// messages of an acknowledged call appear once under their numbers, those of a failed call never, and
// those of an abandoned call together or not at all. It returns the number of calls with each result.
func CheckPublications(t *testing.T, c *sdk.Client, loads []*PublishLoad, restores []RestorePeriod) map[string]int {
	t.Helper()
	for _, l := range loads {
		l.stop()
	}

	found, prefix := map[string][]int64{}, pubload.Topic+"/log/"
	log := Must[sdk.GetResult](t)(c.Get(Within(t, SettleTime), prefix, sdk.WithPrefix()))
	for i, kv := range log.KVs {
		if !strings.HasPrefix(kv.Key, fmt.Sprintf("%s%016x-", prefix, i+1)) {
			t.Fatalf("message %d has the key %s", i+1, kv.Key)
		}
		found[string(kv.Value)] = append(found[string(kv.Value)], int64(i+1))
	}

	counts := map[string]int{}
	for _, l := range loads {
		for line := range strings.Lines(l.Out.String()) {
			var result, call string
			var messages, last, began, ended int64
			_, err := fmt.Sscanf(line, pubload.Format, &result, &call, &messages, &last, &began, &ended)
			if err != nil {
				continue // a line of the SDK's log
			}
			if slices.ContainsFunc(restores, func(r RestorePeriod) bool { return began < r.To && ended > r.From }) {
				continue
			}
			counts[result]++

			var got, want []int64
			for i := range messages {
				got = append(got, found[pubload.Value(call, i)]...)
			}
			if result == pubload.Unresolved {
				t.Fatalf("this call did not determine its outcome: %s", line)
			}
			if result == pubload.Abandoned && len(got) > 0 {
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

// appendRequests returns the number of requests that the members have received on append streams.
func appendRequests(t *testing.T, c *Cluster) float64 {
	return RequestsByMethod(t, c.Endpoints())["Append"]
}

// AwaitAppends waits until publishers use the append command, not only ask whether it exists.
func AwaitAppends(t *testing.T, c *Cluster) {
	t.Helper()
	before := appendRequests(t, c)
	Eventually(t, "the publishers use the append command", func() bool { return appendRequests(t, c) > before+100 })
}
