package topic_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// A publication is a call of Publish that runs in the background.
type publication struct {
	values [][]byte
	cancel context.CancelFunc
	done   chan struct{}
	seq    int64
	err    error
}

func begin(ctx context.Context, to *topic.Topic, values ...string) *publication {
	p := &publication{done: make(chan struct{})}
	for _, v := range values {
		p.values = append(p.values, []byte(v))
	}
	ctx, p.cancel = context.WithCancel(ctx)
	go func() {
		defer close(p.done)
		p.seq, p.err = to.Publish(ctx, p.values...)
	}()
	return p
}

// results waits for the calls, and returns their numbers or the kinds of their errors.
func results(calls ...*publication) string {
	var all []string
	for _, p := range calls {
		<-p.done
		switch {
		case p.err == nil:
			all = append(all, fmt.Sprint(p.seq))
		case errors.Is(p.err, sdk.ErrUnknownOutcome):
			all = append(all, "unknown")
		case errors.Is(p.err, context.Canceled):
			all = append(all, "canceled")
		case errors.Is(p.err, sdk.ErrPermissionDenied):
			all = append(all, "denied")
		case outcome.TooLarge(p.err):
			all = append(all, "large")
		default:
			all = append(all, p.err.Error())
		}
	}
	return strings.Join(all, " ")
}

// delayed returns a fault that applies f after a second.
func delayed(f recipetest.Fault) recipetest.Fault {
	return func(send func() error) error {
		<-time.After(time.Second)
		return f(send)
	}
}

// queue publishes the message "0", whose transaction takes a second. Meanwhile it begins one call for
// each word, with one message for each letter.
func (r *rig) queue(words string) (calls []*publication) {
	r.At(writes, delayed(recipetest.Pass))
	begin(r.Context(), r.mine, "0")
	synctest.Wait()
	for word := range strings.FieldsSeq(words) {
		calls = append(calls, begin(r.Context(), r.mine, strings.Split(word, "")...))
		synctest.Wait()
	}
	return calls
}

func TestConcurrentCallsAreCombined(t *testing.T) {
	runBoth(t, "in one transaction", func(r *rig) {
		r.equal(results(r.queue("ab c def")...), "3 4 7")
		r.equal(r.Count(writes), 2)
		r.expect(topic.FromOldest(), "1:0 2:a 3:b 4:c 5:d 6:e 7:f")
	})
	runBoth(t, "up to 100 messages, and no call is split", func(r *rig) {
		r.equal(results(r.queue(strings.Repeat(strings.Repeat("x", 40)+" ", 3))...), "41 81 121")
		all, _ := r.collect(topic.FromOldest())
		r.equal(all[1].Revision, all[80].Revision)
		r.equal(all[81].Revision, all[80].Revision+1)
		r.equal(all[120].Revision, all[81].Revision)
	})
	for name, limit := range map[string]topic.Option{"count": topic.WithMaxCount(3), "size": topic.WithMaxBytes(3)} {
		runBoth(t, "within the limit on "+name, func(r *rig) {
			r.equal(results(r.queue("a b c d e f")...), "2 3 4 5 6 7")
			r.equal(r.Count(writes), 3)
			r.expect(topic.FromOldest(), "5:d 6:e 7:f")
		}, limit)
	}
	runBoth(t, "in smaller groups if a member has lower limits", func(r *rig) {
		calls := r.queue("a b")
		r.At(writes, func(func() error) error { return rpctypes.ErrGRPCTooManyOps })
		r.equal(results(calls...), "2 3")
		r.Count("")
		results(r.queue(strings.Repeat("x ", 100))...)
		r.equal(r.Count(writes), 3)
	})
}

func TestFailuresOfCombinedCalls(t *testing.T) {
	runBoth(t, "after a definite error, each call is tried alone", func(r *rig) {
		calls := r.queue("a b c")
		r.At(writes, recipetest.Deny, recipetest.Pass, recipetest.Deny)
		r.equal(results(calls...), "2 denied 3")
		r.expect(topic.FromOldest(), "1:0 2:a 3:c")
	})
	runBoth(t, "a lost response is resolved for all", func(r *rig) {
		calls := r.queue("a bc")
		r.At(writes, recipetest.LoseResponse)
		r.equal(results(calls...), "2 4")
		r.expect(topic.FromOldest(), "1:0 2:a 3:b 4:c")
	})
	runBoth(t, "an unknown outcome reaches all", func(r *rig) {
		calls := r.queue("a b")
		r.At(writes, recipetest.LoseResponse)
		r.At("Resolve|Txn", recipetest.Deny)
		r.equal(results(calls...), "unknown unknown")
		r.expect(topic.FromOldest(), "1:0 2:a 3:b")
	})
	runBoth(t, "an oversized message fails at once, and alone", func(r *rig) {
		began := time.Now()
		for _, size := range []int{1600 << 10, 3 << 20, 5 << 20} {
			large := begin(r.Context(), r.other, strings.Repeat("x", size))
			small := begin(r.Context(), r.other, "a")
			r.equal(results(large), "large")
			<-small.done
			r.is(small.err, nil)
		}
		r.equal(time.Since(began), time.Duration(0))
		r.expect(topic.FromOldest(), "1:a 2:a 3:a")
	})
}

func TestCanceledCallAmongOthers(t *testing.T) {
	const duringSecondWrite = 1500 * time.Millisecond
	runBoth(t, "does not block an idle Topic", func(r *rig) {
		ctx, cancel := context.WithCancel(r.Context())
		cancel()
		r.equal(results(begin(ctx, r.mine, "a")), "canceled")
		ctx, cancel = context.WithTimeout(r.Context(), time.Second)
		defer cancel()
		r.equal(results(begin(ctx, r.mine, "b")), "1")
	})
	runBoth(t, "leaves the queue at once", func(r *rig) {
		calls, began := r.queue("a b c"), time.Now()
		calls[1].cancel()
		r.equal(results(calls[1]), "canceled")
		r.equal(time.Since(began), time.Duration(0))
		r.equal(results(calls...), "2 canceled 3")
	})
	runBoth(t, "gets its number if the write ends soon", func(r *rig) {
		calls := r.queue("a b")
		r.At(writes, recipetest.Before(calls[0].cancel))
		r.equal(results(calls...), "2 3")
	})
	runHeld(t, "joins no later attempt", func(r *rig) {
		calls := r.queue("a b c")
		r.At(writes, recipetest.Before(func() {
			calls[0].cancel()
			r.publish("x")
		}))
		r.equal(results(calls...), "canceled 3 4")
		r.expect(topic.FromOldest(), "1:0 2:x 3:b 4:c")
	})
	runHeld(t, "does not end the write for the others, and may reuse its values", func(r *rig) {
		calls := r.queue("a b c")
		r.At(writes, delayed(recipetest.LoseRequest), delayed(recipetest.LoseRequest))
		pass(duringSecondWrite)
		calls[0].cancel()
		r.equal(results(calls[0]), "unknown")
		r.is(calls[0].err, context.Canceled)
		calls[0].values[0][0] = '!'
		r.equal(results(calls...), "unknown 3 4")
		r.expect(topic.FromOldest(), "1:0 2:a 3:b 4:c")
	})
	runBoth(t, "learns that a rejected write was not executed", func(r *rig) {
		calls := r.queue("a b")
		for range 10 {
			r.At(writes, recipetest.Busy)
		}
		pass(time.Second)
		calls[0].cancel()
		r.equal(results(calls[0]), "canceled")
		r.ClearFaults()
		r.equal(results(calls[1]), "2")
	})
	run(t, "is fenced off without the others", func(r *rig) {
		calls := r.queue("a b")
		r.At(writes, delayed(recipetest.Pass))
		pass(duringSecondWrite)
		calls[0].cancel()
		r.equal(results(calls...), "canceled 2")
		r.expect(topic.FromOldest(), "1:0 2:b")
	})
	run(t, "leaves the others to finish a slow resolution, and may reuse its values", func(r *rig) {
		calls := r.queue("a b")
		r.At(writes, recipetest.After(recipetest.Pass, func() {
			calls[0].cancel()
			<-time.After(time.Second)
		}))
		r.At("Resolve", delayed(recipetest.LoseRequest), delayed(recipetest.Pass))
		r.equal(results(calls[0]), "unknown")
		r.is(calls[0].err, context.Canceled)
		calls[0].values[0][0] = '!'
		r.equal(results(calls[1]), "3")
		r.expect(topic.FromOldest(), "1:0 2:a 3:b")
	})
}

// contextTokens is a token source that reads the token from the context.
type contextTokens struct{}

func (k contextTokens) Token(ctx context.Context) (string, error) {
	token, _ := ctx.Value(k).(string)
	return token, nil
}

func (contextTokens) Refused(context.Context, string) bool { return false }

func TestCallsOfDifferentUsersAreNotCombined(t *testing.T) { onBothRoutes(t, checkUsers) }

func checkUsers(t *testing.T, held bool) {
	withMetadata := func(ctx context.Context, token string) context.Context {
		return metadata.AppendToOutgoingContext(ctx, "token", token)
	}
	for name, tc := range map[string]struct {
		tokens sdk.TokenSource
		with   func(ctx context.Context, token string) context.Context
	}{
		"metadata": {nil, withMetadata},
		"token source": {contextTokens{}, func(ctx context.Context, token string) context.Context {
			return context.WithValue(ctx, contextTokens{}, token)
		}},
		"named callers": {nil, func(ctx context.Context, token string) context.Context {
			return clientinfo.WithCaller(withMetadata(ctx, token), token)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := openMember(t, held)
				r := &rig{T: t, store: m.EnableAuth(t, "writer", "reader")}
				membertest.Grant(t, r.store, "writer", authpb.READWRITE, "t/")
				membertest.Grant(t, r.store, "reader", authpb.READ, "t/")
				as := func(user string) context.Context {
					request := &pb.AuthenticateRequest{Name: user, Password: membertest.Password}
					login, err := pb.NewAuthClient(r.store.Conn()).Authenticate(t.Context(), request)
					r.is(err, nil)
					return tc.with(t.Context(), login.GetToken())
				}
				cfg := sdk.Config{Endpoints: []string{"member:1"}, Dial: m.Dial, Tokens: tc.tokens}
				c, err := sdk.Open(t.Context(), cfg)
				r.is(err, nil)
				defer c.Close()

				to, writer, reader := topic.New(c, "t"), as("writer"), as("reader")
				var puts, reads []*publication
				for range 50 {
					puts, reads = append(puts, begin(writer, to, "w")), append(reads, begin(reader, to, "r"))
				}
				r.equal(strings.Count(results(reads...), "denied"), 50)
				results(puts...)
				r.equal(r.count("t/log/"), int64(50))
			})
		})
	}
}
