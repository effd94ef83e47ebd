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

	"github.com/musterhq/muster/internal/bench/h2load"
	"github.com/musterhq/muster/internal/bench/histogram"
	"github.com/musterhq/muster/sdk"
)

// recipeLoad is a load that goes through the SDK, as a program's would. So the generator costs more than the server here,
// and the comparison is with others who do the same.
type recipeLoad struct {
	o       options
	clients []*sdk.Client
	base    time.Time

	mu      sync.Mutex
	done    int
	latency histogram.Histogram
	errors  map[string]uint64
	end     context.CancelFunc // once all is done
}

// open makes a client for each connection.
func (l *recipeLoad) open(ctx context.Context) (closeAll func(), err error) {
	l.clients = nil
	closeAll = func() {
		for _, c := range l.clients {
			c.Close()
		}
	}
	for i := range l.o.conns {
		c, err := sdk.Open(ctx, sdk.Config{Endpoints: []string{l.o.addrs[i%len(l.o.addrs)]}, DialTimeout: 5 * time.Second})
		if err != nil {
			closeAll()
			return nil, err
		}
		l.clients = append(l.clients, c)
	}
	return closeAll, nil
}

func (l *recipeLoad) client(i int) *sdk.Client { return l.clients[i%len(l.clients)] }

// stamped is a value that begins with the time.
func (l *recipeLoad) stamped(value []byte) []byte {
	out := append([]byte(nil), value...)
	binary.BigEndian.PutUint64(out, uint64(time.Since(l.base)))
	return out
}

// took counts an operation by its stamp.
func (l *recipeLoad) took(value []byte) {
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

// measure runs work, which ends when its context does, and makes a result of what was counted.
func (l *recipeLoad) measure(ctx context.Context, name string, prepare func(context.Context) error, work func(context.Context)) (*result, error) {
	m, err := newMeter(&l.o)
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
	m.begin()
	began := time.Now()
	work(ctx)
	elapsed := time.Since(began)
	m.end()
	r := &h2load.Report{Done: uint64(l.done), Errors: l.errors, Elapsed: elapsed, Latency: l.latency} //nolint:gosec // a count
	return m.result(name, r), nil
}

// beside runs another program's load of the same kind on the same servers; it prints its result as JSON.
func (l *recipeLoad) beside(ctx context.Context, name, program string, args ...string) (*result, error) {
	m, err := newMeter(&l.o)
	if err != nil {
		return nil, err
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Stderr = os.Stderr
	m.begin()
	out, err := cmd.Output()
	m.end()
	if err != nil {
		return nil, fmt.Errorf("%s: %w", program, err)
	}
	r := &result{}
	if err := json.Unmarshal(out, r); err != nil {
		return nil, fmt.Errorf("%s printed %q: %w", program, out, err)
	}
	r.Load = name
	m.costs(r)
	r.GeneratorMicros = perOperation(cmd.ProcessState.UserTime()+cmd.ProcessState.SystemTime(), r.Operations)
	return r, nil
}

// compare prints two results and how they relate.
func (l *recipeLoad) compare(ctx context.Context, cmd *cobra.Command, ours, theirs *result) error {
	err := errors.Join(l.o.print(ctx, cmd, ours), l.o.print(ctx, cmd, theirs))
	if err == nil && l.o.output == "simple" && theirs.PerSecond > 0 && theirs.ServerMicros > 0 {
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "%s has %.2f × the rate of %s, and costs the server %.2f × the processor time an operation\n",
			ours.Load, ours.PerSecond/theirs.PerSecond, theirs.Load, ours.ServerMicros/theirs.ServerMicros)
	}
	return err
}
