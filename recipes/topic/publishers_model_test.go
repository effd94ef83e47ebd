package topic_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// publishers is the model of a topic's publishers: every call that they have made.
type publishers struct {
	*rig
	network  membertest.Network
	programs []*topic.Topic
	calls    []*publication
}

// begin starts a call, whose messages have the values "CALL/INDEX".
func (p *publishers) begin(h *modeltest.History, program, messages int) {
	ctx := p.Context()
	if program == 0 { // it keeps no stream, as in the HTTP API
		ctx = metadata.AppendToOutgoingContext(ctx, "k", "v")
	}
	var values []string
	for i := range messages {
		values = append(values, fmt.Sprint(len(p.calls), "/", i))
	}
	h.Logf("program %d begins call %d with %d messages", program, len(p.calls), messages)
	if len(p.calls)%16 == 15 { // its context has already ended
		var cancel context.CancelFunc
		ctx, cancel = context.WithCancel(ctx)
		cancel()
	}
	p.calls = append(p.calls, begin(ctx, p.programs[program], values...))
}

// reach makes all programs connect anew, or fail to.
func (p *publishers) reach(up bool) {
	for i := range p.programs {
		addr := fmt.Sprintf("p%d:1", i)
		if up {
			p.network.Set(addr, p.member)
		} else {
			p.network.Set(addr, nil)
		}
	}
}

func (p *publishers) step(h *modeltest.History, s modeltest.Step) {
	switch op := s[0] % 32; {
	case op < 16:
		for i := range 1 + int(s[1]%8) {
			p.begin(h, (int(s[2])+i)%len(p.programs), 1+int(s[3]%3)+int(s[3]/250)*30)
		}
	case op < 20 && len(p.calls) > 0:
		i := max(len(p.calls)-1-int(s[1]%8), 0)
		h.Logf("call %d is canceled", i)
		p.calls[i].cancel()
	case op < 27:
		faults := []recipetest.Fault{
			recipetest.Pass, recipetest.LoseRequest, recipetest.LoseResponse, recipetest.Busy, recipetest.Deny,
		}
		i, delay := int(s[1])%len(faults), time.Duration(s[2])*2*time.Millisecond
		h.Logf("a write of program 2 gets fault %d and takes %v", i, 2*delay)
		p.At(writes+"|Resolve", func(send func() error) error {
			<-time.After(delay)
			defer func() { <-time.After(delay) }()
			return faults[i](send)
		})
	case op < 30:
		i := int(s[1]) % len(p.programs)
		h.Logf("the connection of program %d breaks", i)
		p.network.Set(fmt.Sprintf("p%d:1", i), p.member)
	case op == 30 && s[1] < 100:
		h.Logf("the member restarts")
		p.reach(false)
		p.member.Restart(p.T)
		p.reach(true)
	case op == 31 && s[1] < 100:
		h.Logf("the cluster is restored from a backup that has every acknowledged message")
		p.reach(false)
		p.member.Replace(p.T, p.member.View(), restore.Options{AdvanceRevision: s[2]%2 == 0})
		p.reach(true)
	}
}

// check compares the results of the calls with the log.
func (p *publishers) check() error {
	r, err := p.store.Get(p.Context(), "t/log/", sdk.WithPrefix())
	if err != nil {
		return err
	}
	found := map[string][]int64{} // the numbers of each value
	for i, kv := range r.KVs {
		number, _, _ := strings.Cut(strings.TrimPrefix(kv.Key, "t/log/"), "-")
		if seq, _ := strconv.ParseInt(number, 16, 64); seq != int64(i+1) {
			return fmt.Errorf("message %d has the key %s", i+1, kv.Key)
		}
		found[string(kv.Value)] = append(found[string(kv.Value)], int64(i+1))
	}

	for i, c := range p.calls {
		var got, want []int64
		for _, v := range c.values {
			got = append(got, found[string(v)]...)
		}
		last := c.seq
		if errors.Is(c.err, sdk.ErrUnknownOutcome) && len(got) > 0 {
			last = got[len(got)-1]
		}
		for seq := last - int64(len(c.values)) + 1; last > 0 && seq <= last; seq++ {
			want = append(want, seq)
		}
		if !slices.Equal(got, want) {
			return fmt.Errorf("call %d returned %d and %w, but its messages have the numbers %v", i, c.seq, c.err, got)
		}
		if c.err != nil && !errors.Is(c.err, context.Canceled) && !sdk.IsTransient(c.err) &&
			!errors.Is(c.err, sdk.ErrPermissionDenied) {
			return fmt.Errorf("call %d failed: %w", i, c.err)
		}
	}
	return nil
}

// connect opens the programs. The requests of program 2 get faults, and program 3 makes only conditional
// writes, as it does behind an older agent.
func (p *publishers) connect() {
	for i := range 4 {
		addr := fmt.Sprintf("p%d:1", i)
		p.network.Set(addr, p.member)
		var c *sdk.Client
		if i < 2 {
			c = must.Get(sdk.Open(p.Context(), sdk.Config{Endpoints: []string{addr}, Dial: p.network.Dial}))
			p.Cleanup(func() { c.Close() })
		} else {
			var wire *recipetest.Wire
			c, wire = recipetest.Wired(p.T, func(ctx context.Context, _ string) (net.Conn, error) {
				return p.network.Dial(ctx, addr)
			})
			wire.NoAppend.Store(i == 3)
			p.Wire = cmp.Or(p.Wire, wire)
		}
		p.programs = append(p.programs, topic.New(c, "t"))
	}
}

func playPublishers(t *testing.T, h *modeltest.History, held bool) (err error) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		m := openMember(t, held)
		p := &publishers{rig: &rig{T: t, member: m, store: m.Client(t)}}
		p.connect()
		for s, ok := h.Next(); ok; s, ok = h.Next() {
			p.step(h, s)
			pass(time.Duration(s[3]%64) * time.Millisecond)
		}
		results(p.calls...)
		p.ClearFaults()
		pass(20 * time.Second)
		err = p.check()
	})
	return err
}

func TestPublishersMatchTheModel(t *testing.T) {
	onBothRoutes(t, func(t *testing.T, held bool) {
		play := func(t *testing.T, h *modeltest.History) error { return playPublishers(t, h, held) }
		modeltest.Check(t, modeltest.Size{Steps: 60, Runs: 15}, play)
	})
}
