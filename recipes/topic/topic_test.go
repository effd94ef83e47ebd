package topic_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestTopic(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		for _, tc := range []struct {
			name string
			test func(*testing.T, *sdk.Client)
		}{
			{"all subscribers see the same messages in the same order", totalOrder},
			{"a cursor resumes where it was saved, within a batch too", cursors},
			{"trimming leaves the last by count and by bytes", trimming},
			{"a subscriber behind trimming and compaction gets a gap", gaps},
			{"compaction alone loses nothing", compaction},
			{"a topic that was deleted restarts for its subscribers", recreated},
			{"a cursor ahead of the store is rejected", ahead},
		} {
			t.Run(tc.name, func(t *testing.T) { tc.test(t, c) })
		}
		t.Run("only Muster is asked to append", func(t *testing.T) { askedToAppend(t, cluster) })
		t.Run("a lost response changes neither the log nor the sequence number", func(t *testing.T) { lostAnswers(t, cluster) })
	})
}

func publish(t *testing.T, to *topic.Topic, values ...string) int64 {
	t.Helper()
	var out [][]byte
	for _, v := range values {
		out = append(out, []byte(v))
	}
	seq, err := to.Publish(t.Context(), out...)
	if err != nil {
		t.Fatal(err)
	}
	return seq
}

// read returns the first n results of a subscription.
func read(t *testing.T, from *topic.Topic, start topic.Start, n int) string {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var out []topic.Message
	for m, err := range from.Subscribe(ctx, start) {
		if err != nil {
			t.Fatalf("after %s: %v", show(out), err)
		}
		if out = append(out, m); len(out) == n {
			break
		}
	}
	return show(out)
}

// show writes messages as "SEQ:VALUE", and gaps as "SEQ:-MISSED".
func show(all []topic.Message) string {
	var out []string
	for _, m := range all {
		if m.Missed != 0 {
			out = append(out, fmt.Sprintf("%d:-%d", m.Seq, m.Missed))
		} else {
			out = append(out, fmt.Sprintf("%d:%s", m.Seq, m.Value))
		}
	}
	return strings.Join(out, " ")
}

func revision(t *testing.T, c *sdk.Client) int64 {
	t.Helper()
	r, err := c.Get(t.Context(), "x")
	if err != nil {
		t.Fatal(err)
	}
	return r.Header.Revision
}

func totalOrder(t *testing.T, c *sdk.Client) {
	const publishers, each, subscribers = 3, 20, 5
	start := topic.FromRevision(revision(t, c))
	seen := make([]string, subscribers)
	var wg sync.WaitGroup
	for i := range subscribers {
		wg.Go(func() { seen[i] = read(t, topic.New(c, "order"), start, publishers*each) })
	}
	for p := range publishers {
		to := topic.New(c, "order")
		wg.Go(func() {
			for i := 0; i < each; i += 2 {
				publish(t, to, fmt.Sprintf("%d.%d", p, i), fmt.Sprintf("%d.%d", p, i+1))
			}
		})
	}
	wg.Wait()
	for i, s := range seen {
		if s != seen[0] {
			t.Errorf("subscriber %d saw\n%s\nand the first\n%s", i, s, seen[0])
		}
	}
	for p := range publishers {
		rest := seen[0]
		for i := range each {
			_, after, ok := strings.Cut(rest, fmt.Sprintf(":%d.%d", p, i))
			if !ok {
				t.Fatalf("message %d.%d is missing or out of order in %s", p, i, seen[0])
			}
			rest = after
		}
	}
	if !strings.HasPrefix(seen[0], "1:") || !strings.Contains(seen[0], fmt.Sprintf(" %d:", publishers*each)) {
		t.Errorf("sequence numbers have gaps: %s", seen[0])
	}
}

func cursors(t *testing.T, c *sdk.Client) {
	to := topic.New(c, "cursors")
	publish(t, to, "a", "b", "c")
	for m, err := range to.Subscribe(t.Context(), topic.FromCursor("me")) {
		if err != nil {
			t.Fatal(err)
		}
		if err := to.Save(t.Context(), "me", m); err != nil {
			t.Fatal(err)
		}
		if m.Seq == 2 {
			break
		}
	}
	publish(t, to, "d")
	if got := read(t, topic.New(c, "cursors/"), topic.FromCursor("me"), 2); got != "3:c 4:d" {
		t.Errorf("went on with %s", got)
	}
}

func trimming(t *testing.T, c *sdk.Client) {
	kept := func(name string) int64 {
		r, err := c.Get(t.Context(), name+"/log/", sdk.WithPrefix(), sdk.WithCountOnly())
		if err != nil {
			t.Fatal(err)
		}
		return r.Count
	}
	count := topic.New(c, "count", topic.WithMaxCount(5))
	size := topic.New(c, "size", topic.WithMaxBytes(800))
	for i := range 40 {
		publish(t, count, fmt.Sprint(i))
		publish(t, size, strings.Repeat("x", 20))
		if n := kept("count"); n != min(int64(i)+1, 5) {
			t.Fatalf("%d messages are retained after %d were published; want at most 5", n, i+1)
		}
	}
	for range 50 {
		publish(t, size, strings.Repeat("x", 20))
		if n := kept("size") * 20; n > 800 || n < 700 {
			t.Fatalf("%d bytes are retained; want at most 800", n)
		}
	}
	if got := read(t, count, topic.FromOldest(), 2); got != "36:35 37:36" {
		t.Errorf("the oldest are %s", got)
	}
}

func gaps(t *testing.T, c *sdk.Client) {
	to := topic.New(c, "gaps", topic.WithMaxCount(2))
	publish(t, to, "a", "b")
	m := topic.Message{Seq: 1, Revision: revision(t, c)}
	if err := to.Save(t.Context(), "slow", m); err != nil {
		t.Fatal(err)
	}
	for i := range 8 {
		publish(t, to, fmt.Sprint(i+3))
	}
	// The trimmed messages are still available from uncompacted revisions.
	if got := read(t, to, topic.FromCursor("slow"), 9); !strings.HasPrefix(got, "2:b 3:3 4:4") {
		t.Errorf("before compaction: %s", got)
	}
	if err := c.Compact(t.Context(), revision(t, c)); err != nil {
		t.Fatal(err)
	}
	if got := read(t, to, topic.FromCursor("slow"), 3); got != "8:-7 9:9 10:10" {
		t.Errorf("from a cursor: %s", got)
	}
	if got := read(t, to, topic.FromRevision(m.Revision), 2); got != "8:--1 9:9" {
		t.Errorf("from a revision: %s", got)
	}
	if _, err := c.Delete(t.Context(), "gaps/log/", sdk.WithPrefix()); err != nil {
		t.Fatal(err)
	}
	if got := read(t, to, topic.FromCursor("slow"), 1); got != "10:-9" {
		t.Errorf("with nothing left: %s", got)
	}
}

func compaction(t *testing.T, c *sdk.Client) {
	to := topic.New(c, "compaction")
	before := revision(t, c)
	var want []string
	for i := range 70 {
		publish(t, to, fmt.Sprint(i))
		want = append(want, fmt.Sprintf("%d:%d", i+1, i))
	}
	middle := revision(t, c)
	publish(t, to, "70")
	if err := c.Compact(t.Context(), revision(t, c)); err != nil {
		t.Fatal(err)
	}
	want = append(want, "71:70")
	if got := read(t, to, topic.FromRevision(before), 71); got != strings.Join(want, " ") {
		t.Errorf("got %s", got)
	}
	if got := read(t, to, topic.FromRevision(middle), 1); got != "71:70" {
		t.Errorf("from the middle: %s", got)
	}
}

func recreated(t *testing.T, c *sdk.Client) {
	to := topic.New(c, "recreated")
	publish(t, to, "a", "b", "c")
	if err := to.Save(t.Context(), "me", topic.Message{Seq: 3, Revision: revision(t, c)}); err != nil {
		t.Fatal(err)
	}
	for _, what := range []string{"recreated/log/", "recreated/tail"} {
		if _, err := c.Delete(t.Context(), what, sdk.WithPrefix()); err != nil {
			t.Fatal(err)
		}
	}
	publish(t, to, "d")
	for _, when := range []string{"by the history", "by what is kept"} {
		if got := read(t, to, topic.FromCursor("me"), 1); got != "1:d" {
			t.Errorf("%s: %s", when, got)
		}
		if err := c.Compact(t.Context(), revision(t, c)); err != nil && !errors.Is(err, sdk.ErrCompacted) {
			t.Fatal(err)
		}
	}
}

func ahead(t *testing.T, c *sdk.Client) {
	to := topic.New(c, "ahead")
	if err := to.Save(t.Context(), "me", topic.Message{Seq: 3, Revision: 1 << 40}); err != nil {
		t.Fatal(err)
	}
	for _, err := range to.Subscribe(t.Context(), topic.FromCursor("me")) {
		if !errors.Is(err, topic.ErrAhead) {
			t.Errorf("got %v; want ErrAhead", err)
		}
	}
}

func lostAnswers(t *testing.T, cluster *mustertest.Cluster) {
	faulty, lose := recipetest.Lossy(cluster)
	mine, other := topic.New(faulty, "lost answers"), topic.New(cluster.Client(), "lost answers")
	var last int64
	for i := range 12 {
		lose.Store(int32(i % 2))
		if got := publish(t, mine, "a", "b"); got != last+2 {
			t.Fatalf("publishing two messages after number %d returned number %d", last, got)
		}
		last += 2
		if i%3 == 2 {
			if last++; publish(t, other, "c") != last {
				t.Fatalf("another publisher's message is not number %d", last)
			}
		}
	}
}

func askedToAppend(t *testing.T, cluster *mustertest.Cluster) {
	asked := false
	note := grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer,
		opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		asked = true
		return open(ctx, desc, cc, method, opts...)
	})
	c := cluster.Open(sdk.Config{Internal: clientinfo.Options{Dial: []grpc.DialOption{note}}})
	revision(t, c) // the client learns which server it has
	publish(t, topic.New(c, "asked"), "a")
	if isMuster := c.History() != ""; asked != isMuster {
		t.Errorf("a stream was opened: %v, want %v", asked, isMuster)
	}
}
