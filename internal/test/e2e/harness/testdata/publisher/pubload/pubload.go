// Package pubload publishes messages and reports the result of each call. It uses only names that
// the previous release has.
package pubload

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

// Topic is the name of the topic.
const Topic = "events"

// Format is the line for a call: its result, its name, how many messages it has, the number that it
// returned, and the Unix times in nanoseconds at which it began and ended.
const Format = "call %s %s %d %d %d %d\n"

// The results of a call.
const (
	Published  = "published"
	Abandoned  = "abandoned"  // the outcome is unknown, and the caller has given up
	Unresolved = "unresolved" // the outcome is unknown, although the caller would have waited
	Refused    = "refused"    // by a quota
	Failed     = "failed"
)

// Value returns the value of a call's message with the given index.
func Value(call string, i int64) string { return fmt.Sprint(call, "/", i) }

// Run publishes from goroutines that share one Topic, until ctx ends. One call in ten has a timeout
// of a few milliseconds.
func Run(ctx context.Context, c *sdk.Client, name string, goroutines int, out io.Writer) {
	to := topic.New(c, Topic)
	var all sync.WaitGroup
	for g := range goroutines {
		all.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				publish(ctx, to, fmt.Sprintf("%s-%d-%d", name, g, n), out)
				<-time.After(rand.N(20 * time.Millisecond))
			}
		})
	}
	all.Wait()
}

func publish(ctx context.Context, to *topic.Topic, call string, out io.Writer) {
	timeout := time.Minute
	if rand.IntN(10) == 0 {
		timeout = rand.N(10 * time.Millisecond)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	var values [][]byte
	for i := range 1 + rand.Int64N(3) {
		values = append(values, []byte(Value(call, i)))
	}

	began, result := time.Now(), Published
	seq, err := to.Publish(ctx, values...)
	deadline, _ := ctx.Deadline()
	switch unknown := errors.Is(err, sdk.ErrUnknownOutcome); {
	case unknown && ctx.Err() == nil && time.Now().Before(deadline):
		result = Unresolved
	case unknown:
		result = Abandoned
	case errors.Is(err, sdk.ErrQuotaExceeded):
		result = Refused
	case err != nil:
		result = Failed
	}
	fmt.Fprintf(out, Format, result, call, len(values), seq, began.UnixNano(), time.Now().UnixNano())
}
