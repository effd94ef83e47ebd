package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/cmd/internal/bench"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/load/process"
	"github.com/musterhq/muster/internal/load/scrape"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

const (
	tableProducers  = 10
	tableWorkers    = 50
	tablePublishers = 50
	tableClients    = tableProducers + tableWorkers
	tableStall      = 2 * time.Second
	tableRow        = "%-58s %10s %14s %14s %12s %12s  %-28s %s\n"
)

// recipesTable implements `musterlab recipes`, which starts a member and measures the recipes against
// their goals.
type recipesTable struct {
	muster   string // path of the binary
	duration time.Duration
	parts    []string
	locks    lockComparison

	out     io.Writer
	member  *serverProcess
	metrics *scrape.Scraper
	clients []*sdk.Client
	value   []byte
}

func recipesCommand() *cobra.Command {
	var t recipesTable
	cmd := &cobra.Command{
		Use:   "recipes",
		Short: "Measure queues, topics and locks against their performance targets",
		Long: `Start a member in a temporary directory, and measure queues, topics and locks on it.

Queues have 10 producers and are consumed with queue.Work. Their baseline is plain puts by 60 goroutines. In the part "queue", each
producer and baseline goroutine has its own client, and the workers share 50 clients. In "shared", all use one client. "agent" is
like "queue", but all clients connect through an agent.

"lock" compares lock.Do and a mutex with etcd's concurrency package on etcd, in clusters of its own. It needs the two
programs that 'make bench-recipes' builds. --calls, --members and --contenders select its rows.

"replay" requeues 10,000 dead letters. "worker" takes ready items one at a time, over HTTP and with a new Go worker for
each, from queues with and without 10,000 delayed items.

"Txn calls" counts the clients' calls, including those that write nothing. "Revisions" counts all writes, including the transactions
in which the member batches the requests of a busy queue.`,
		Example: `  musterlab recipes --parts queue,topic --duration 5s
  make bench-recipes PARTS=lock ARGS='--calls do --members 3 --profiles /tmp/p'`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if err := checkMuster(t.muster); err != nil {
				return err
			}
			ctx, stop := bench.Interruptible(cmd)
			defer stop()
			t.out = cmd.OutOrStdout()
			return t.run(ctx)
		},
	}
	f := cmd.Flags()
	addMusterFlag(f, &t.muster)
	f.DurationVar(&t.duration, "duration", 3*time.Second, "how long to run each benchmark")
	f.StringSliceVar(&t.parts, "parts", []string{"queue", "shared", "topic"},
		"parts to run; there are also agent, lock, replay and worker")
	f.StringVar(&t.locks.program, "etcd-recipes", "", "lock: path of the program that generates the load")
	t.locks.addFlags(f)
	return cmd
}

func (t *recipesTable) run(ctx context.Context) error {
	parts := map[string]func(context.Context) error{
		"queue":  func(ctx context.Context) error { return t.queues(ctx, "separate clients", t.clients) },
		"shared": func(ctx context.Context) error { return t.queues(ctx, "one client", t.clients[:1]) },
		"agent":  t.behindAgent,
		"topic":  t.topic,
		"worker": t.workers,
		"replay": t.replay,
	}
	withLocks := slices.Contains(t.parts, "lock")
	t.parts = slices.DeleteFunc(t.parts, func(name string) bool { return name == "lock" })
	if t.duration <= 0 || slices.ContainsFunc(t.parts, func(name string) bool { return parts[name] == nil }) {
		return usagef("--duration must be positive, and --parts must be among " +
			"queue, shared, agent, topic, lock, replay and worker")
	}
	if err := t.locks.validate(); withLocks && err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "muster-bench-")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir) //nolint:errcheck // a temporary directory
	if len(t.parts) > 0 {
		err = t.runOnMember(ctx, parts, filepath.Join(dir, "member"))
	}
	if err != nil || !withLocks {
		return err
	}
	t.locks.duration = t.duration
	return t.locks.run(ctx, t.out, t.muster, dir)
}

// runOnMember runs the parts that share one member.
func (t *recipesTable) runOnMember(
	ctx context.Context, parts map[string]func(context.Context) error, dir string,
) (err error) {
	if t.member, err = newServer(kindMuster, t.muster, dir, -1); err != nil {
		return err
	}
	defer t.member.remove() //nolint:errcheck // the results are printed already
	if _, err := t.member.start(ctx); err != nil {
		return err
	}
	clients, closeAll, err := bench.OpenClients(ctx, tableClients, t.member.addr)
	if err != nil {
		return err
	}
	defer closeAll()
	t.clients, t.metrics, t.value = clients, scrape.New(t.member.addr), bench.RandomValue(256, 1)
	defer t.metrics.Close()
	fmt.Fprintf(t.out, tableRow, "load", "per second", "Txn calls each", "revisions each", "events each", "CPU µs each", "result", "goal")
	for _, name := range t.parts {
		if err := parts[name](ctx); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
	}
	return nil
}

// A loadGroup holds the goroutines of one load.
type loadGroup struct {
	ctx  context.Context
	stop context.CancelCauseFunc
	wg   sync.WaitGroup
	done atomic.Int64 // completed operations
}

func newLoadGroup(ctx context.Context) *loadGroup {
	c := &loadGroup{}
	c.ctx, c.stop = context.WithCancelCause(ctx)
	return c
}

// repeat calls op in a new goroutine until the load ends. An error ends the load.
func (c *loadGroup) repeat(op func(context.Context) error) {
	c.wg.Go(func() {
		for c.ctx.Err() == nil {
			if err := op(c.ctx); err != nil {
				c.stop(err)
			}
		}
	})
}

func (c *loadGroup) close() {
	c.stop(nil)
	c.wg.Wait()
}

// run lets the load run for the duration d. If the load ends earlier, run returns the error that
// ended it.
func (c *loadGroup) run(d time.Duration) error {
	retry.Sleep(c.ctx, d)
	return context.Cause(c.ctx)
}

// rates holds the results of a benchmark. perSecond is the number of operations per second. The
// other fields are per operation:
//
//   - txns counts the clients' Txn calls.
//   - revisions counts new revisions, including those that the member writes for queue clients.
//   - events counts watch events.
//   - cpu is the combined CPU time of the member and the clients, in microseconds.
type rates struct{ perSecond, txns, revisions, events, cpu float64 }

// sample measures a running load after a warm-up.
func (t *recipesTable) sample(ctx context.Context, c *loadGroup) (rates, error) {
	const txns, events = `grpc_server_started_total{grpc_method="Txn"`, "etcd_debugging_mvcc_events_total"
	const revision = "etcd_debugging_mvcc_current_revision"
	var total [2]struct{ done, txns, revisions, events, cpu float64 }
	var at [2]time.Time
	for i, d := range []time.Duration{t.duration / 3, t.duration} {
		if err := c.run(d); err != nil {
			return rates{}, err
		}
		m, err := t.metrics.Read(ctx, txns, events, revision)
		if err != nil {
			return rates{}, err
		}
		at[i], total[i].done, total[i].events = time.Now(), float64(c.done.Load()), m[events]
		for _, pid := range []int{t.member.pid(), os.Getpid()} {
			used, _ := process.CPU(pid) // 0 if unavailable
			total[i].cpu += float64(used.Microseconds())
		}
		total[i].revisions = m[revision]
		delete(m, events)
		delete(m, revision)
		for _, n := range m {
			total[i].txns += n
		}
	}
	done := total[1].done - total[0].done
	return rates{
		perSecond: done / at[1].Sub(at[0]).Seconds(),
		txns:      (total[1].txns - total[0].txns) / done,
		revisions: (total[1].revisions - total[0].revisions) / done,
		events:    (total[1].events - total[0].events) / done,
		cpu:       (total[1].cpu - total[0].cpu) / done,
	}, nil
}

func (t *recipesTable) print(load string, r rates, result, goal string) {
	fmt.Fprintf(t.out, tableRow, load, fmt.Sprintf("%.0f", r.perSecond), fmt.Sprintf("%.2f", r.txns), fmt.Sprintf("%.2f", r.revisions),
		fmt.Sprintf("%.2f", r.events), fmt.Sprintf("%.0f", r.cpu), result, goal)
}

func (t *recipesTable) puts(ctx context.Context, clients []*sdk.Client) (rates, error) {
	c := newLoadGroup(ctx)
	defer c.close()
	for i := range tableClients {
		key := fmt.Sprint("bench/put/", i)
		c.repeat(func(ctx context.Context) error {
			defer c.done.Add(1)
			_, err := clients[i%len(clients)].Put(ctx, key, t.value)
			return err
		})
	}
	return t.sample(ctx, c)
}

func (t *recipesTable) queues(ctx context.Context, label string, clients []*sdk.Client) error {
	puts, err := t.puts(ctx, clients)
	if err != nil {
		return err
	}
	t.print("puts, "+label, puts, "", "")
	var few rates
	for _, workers := range []int{tableWorkers, 500, 2000} {
		steady, stalled, err := t.queue(ctx, clients, workers)
		if err != nil {
			return err
		}
		load := fmt.Sprintf("queue, %d workers, %s", workers, label)
		if workers == tableWorkers {
			few = steady
			t.print(load, few, fmt.Sprintf("%.2f × the put rate", few.perSecond/puts.perSecond), "≥ 0.25")
			continue
		}
		const ratio = "%.2f × the 50-worker rate"
		t.print(load, steady, fmt.Sprintf(ratio, steady.perSecond/few.perSecond), "≥ 0.8")
		t.print(fmt.Sprintf("%s, after a %v stall", load, tableStall), stalled, fmt.Sprintf(ratio, stalled.perSecond/few.perSecond), "≥ 0.8")
	}
	return nil
}

// behindAgent measures queues whose clients connect to an agent. The CPU figures omit the agent.
func (t *recipesTable) behindAgent(ctx context.Context) error {
	addrs, err := freeAddrs(1)
	if err != nil {
		return err
	}
	agent := &serverProcess{kind: "agent", addr: addrs[0], dir: filepath.Join(t.member.dir, "agent"), core: -1}
	agent.args = []string{t.member.args[0], "agent", "--endpoints", t.member.addr, "--data-dir", agent.dir, "--etcd-listen", agent.addr}
	if err := os.Mkdir(agent.dir, 0o700); err != nil {
		return err
	}
	defer agent.remove() //nolint:errcheck // the results are printed already
	if _, err := agent.start(ctx); err != nil {
		return err
	}
	clients, closeAll, err := bench.OpenClients(ctx, tableClients, agent.addr)
	if err != nil {
		return err
	}
	defer closeAll()
	return t.queues(ctx, "behind an agent", clients)
}

// queue measures one queue. If there are more than tableWorkers workers, it then pauses the
// member's process for a while, and measures the queue again afterwards.
func (t *recipesTable) queue(ctx context.Context, clients []*sdk.Client, workers int) (steady, stalled rates, err error) {
	c := newLoadGroup(ctx)
	defer c.close()
	name := fmt.Sprintf("bench/queue-%x", time.Now().UnixMilli())
	var queues []*queue.Queue
	for _, client := range clients {
		queues = append(queues, queue.New(client, name))
	}
	for i := range tableProducers {
		c.repeat(func(ctx context.Context) error {
			_, err := queues[(tableWorkers+i)%len(queues)].Put(ctx, queue.Message{Value: t.value})
			return err
		})
	}
	pools := queues[:min(len(queues), tableWorkers)]
	for _, q := range pools {
		c.repeat(func(ctx context.Context) error {
			return queue.Work(ctx, q, workers/len(pools), func(context.Context, *queue.Item) error {
				c.done.Add(1)
				return nil
			}, queue.WithErrorHandler(c.stop))
		})
	}
	if steady, err = t.sample(ctx, c); err != nil || workers == tableWorkers {
		return steady, stalled, err
	}
	if err = freeze(t.member.cmd.Process); err != nil {
		return steady, stalled, err
	}
	time.Sleep(tableStall)
	if err = thaw(t.member.cmd.Process); err == nil {
		stalled, err = t.sample(ctx, c)
	}
	return steady, stalled, err
}

func (t *recipesTable) topic(ctx context.Context) error {
	c := newLoadGroup(ctx)
	defer c.close()
	for _, client := range t.clients[:tablePublishers] {
		to := topic.New(client, "bench/topic", topic.WithMaxCount(10_000))
		c.repeat(func(ctx context.Context) error {
			defer c.done.Add(1)
			_, err := to.Publish(ctx, t.value)
			return err
		})
	}
	r, err := t.sample(ctx, c)
	if err == nil {
		// The member starts no transactions of its own for a topic. Counting the clients' Txn calls
		// therefore counts all transactions, including read-only and failed ones.
		t.print("topic, 50 publishers, separate clients", r, fmt.Sprintf("%.2f Txn calls per message", r.txns), "≤ 2")
	}
	return err
}
