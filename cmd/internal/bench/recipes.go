package bench

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/load/h2load"
	"github.com/musterhq/muster/internal/load/histogram"
	"github.com/musterhq/muster/sdk"
)

// A recipeLoad generates load through the SDK, as an application would. It uses more CPU than the
// server does, so its results are comparable only with those of similar clients.
type recipeLoad struct {
	o       options
	clients []*sdk.Client
	base    time.Time

	mu      sync.Mutex
	done    int
	latency histogram.Histogram
	errors  map[string]uint64
	end     context.CancelFunc // ends the measurement
}

// open creates one SDK client per connection.
func (l *recipeLoad) open(ctx context.Context) (closeAll func(), err error) {
	l.clients, closeAll, err = OpenClients(ctx, l.o.conns, l.o.addrs...)
	return closeAll, err
}

// OpenClients opens n SDK clients, each of which connects to one of addrs, in turn.
func OpenClients(ctx context.Context, n int, addrs ...string) (_ []*sdk.Client, closeAll func(), err error) {
	var clients []*sdk.Client
	closeAll = func() {
		for _, c := range clients {
			c.Close()
		}
	}
	for i := range n {
		c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{addrs[i%len(addrs)]}, DialTimeout: 5 * time.Second})
		if err != nil {
			closeAll()
			return nil, nil, err
		}
		clients = append(clients, c)
	}
	return clients, closeAll, nil
}

func (l *recipeLoad) client(i int) *sdk.Client { return l.clients[i%len(l.clients)] }

// stamped returns a copy of value whose first 8 bytes are overwritten with the time since l.base.
func (l *recipeLoad) stamped(value []byte) []byte {
	out := append([]byte(nil), value...)
	binary.BigEndian.PutUint64(out, uint64(time.Since(l.base)))
	return out
}

// recordStamp counts an operation, taking its start time from the stamp in value.
func (l *recipeLoad) recordStamp(value []byte) {
	l.add(time.Since(l.base) - time.Duration(binary.BigEndian.Uint64(value)))
}

func (l *recipeLoad) add(d time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.latency.Add(d)
	if l.done++; l.done == l.o.total {
		l.end()
	}
}

func (l *recipeLoad) fail(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.errors[err.Error()]++
	l.end()
}

// measure calls the prepare function and then the work function. It returns the statistics of the
// operations recorded during that time. The work function must return when its context is done.
func (l *recipeLoad) measure(
	ctx context.Context, name string, prepare func(context.Context) error, work func(context.Context),
) (*Result, error) {
	m, err := l.o.meter()
	if err != nil {
		return nil, err
	}
	l.base, l.done, l.latency, l.errors = time.Now(), 0, histogram.Histogram{}, map[string]uint64{}
	ctx, l.end = context.WithCancel(ctx)
	defer l.end()
	if err := prepare(ctx); err != nil {
		return nil, err
	}
	if l.o.duration > 0 {
		defer time.AfterFunc(l.o.duration, l.end).Stop()
	}
	m.Begin()
	began := time.Now()
	work(ctx)
	elapsed := time.Since(began)
	m.End()
	r := &h2load.Report{Done: uint64(l.done), Errors: l.errors, Elapsed: elapsed, Latency: l.latency} //nolint:gosec // a count
	return m.Result(name, r), nil
}

// measureProgram runs another program's load against the same servers. The program must print its
// result as JSON.
func (l *recipeLoad) measureProgram(ctx context.Context, name, program string, args ...string) (*Result, error) {
	m, err := l.o.meter()
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = os.Stderr
	m.Begin()
	out, err := cmd.Output()
	m.End()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	r := &Result{}
	if err := json.Unmarshal(out, r); err != nil {
		return nil, fmt.Errorf("%s printed %q: %w", program, out, err)
	}
	r.Load = name
	m.costs(r)
	r.GeneratorMicros = perOperation(cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime(), r.Operations)
	return r, nil
}

// compare prints two results and their ratios.
func (l *recipeLoad) compare(ctx context.Context, cmd *cobra.Command, ours, theirs *Result) error {
	err := errors.Join(l.o.print(ctx, cmd, ours), l.o.print(ctx, cmd, theirs))
	if err == nil && l.o.output == "simple" && theirs.PerSecond > 0 && theirs.ServerMicros > 0 {
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s has %.2f × the rate of %s, and uses %.2f × the server CPU per operation\n",
			ours.Load, ours.PerSecond/theirs.PerSecond, theirs.Load, ours.ServerMicros/theirs.ServerMicros)
	}
	return err
}
